//! Plants each kind of secret, and looks for it wherever others can read.

use anyhow::{Context as _, Result, ensure};
use net::token::TokenText;
use net::trust::TrustedAuthorities;
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use tests::harness::process::command;
use tests::harness::{TestCluster, binaries};

/// The user `nobody`.
const STRANGER: u32 = 65534;
const OF_KEEPER: [&str; 8] =
    ["/", "/node", "/node?key=", "/cluster", "/metrics", "/liveness", "/patroni", "/peers/1"];
const OF_MONITOR: [&str; 8] = [
    "/readyz",
    "/metrics",
    "/dashboard/stream",
    "/v1/formations",
    "/v1/formations/default/status",
    "/v1/formations/default/events",
    "/v1/formations/default/postgres-settings",
    "/v1/formations/default/passwords",
];

/// The cluster logs everything.
pub async fn none_is_shown(cluster: &TestCluster) -> Result<()> {
    ensure!(cluster.primary().await?.keeper_log()?.contains("TRACE"), "not everything is logged");
    let generated = [of_cluster(cluster)?, saved_by_redirection(cluster)?].concat();
    // An operator may read these, and PostgreSQL logs a changed value.
    let value = format!("planted{:x}", rand::random::<u64>());
    let parameters = [format!("app.jwt={value}"), format!("ssl_passphrase_command=echo {value}")];
    cluster.perform(&["config", "set", &parameters[0], &parameters[1]]).await?;
    let all = [generated.clone(), vec![value]].concat();

    let mut open = on_open_ports(cluster).await?;
    for process in fs::read_dir("/proc")?.flatten() {
        // A process may have ended.
        let arguments = fs::read(process.path().join("cmdline")).unwrap_or_default();
        open.push(("a process".to_owned(), String::from_utf8_lossy(&arguments).into_owned()));
    }
    is_in_none(&all, &open)?;
    for arguments in
        [&["status"][..], &["events", "--count", "500"], &["explain"], &["config", "show"]]
    {
        is_in_none(
            &generated,
            &[(arguments.join(" "), cluster.pgtandem(arguments).await?.stdout)],
        )?;
    }

    is_in_none(&all, &[("the monitor's log".to_owned(), cluster.monitor().log()?)])?;

    let mut in_logs = grep(&generated);
    let output = in_logs.args(cluster.sandbox().logs()).output()?;
    ensure!(output.status.code() == Some(1), "{output:?}");
    // The harness has created the files of the logs.
    let mut as_stranger = grep(&all);
    as_stranger.args([
        "--recursive",
        "--devices=skip",
        "--exclude-dir=logs",
        "--exclude-dir=traces",
    ]);
    let output = as_stranger.arg(cluster.sandbox().root()).uid(STRANGER).gid(STRANGER).output()?;
    ensure!(
        output.stdout.is_empty(),
        "others can read {}",
        String::from_utf8_lossy(&output.stdout)
    );
    Ok(())
}

/// The tokens, and the secrets of the keepers' state.
fn of_cluster(cluster: &TestCluster) -> Result<Vec<String>> {
    let mut secrets = cluster.monitor().access().secrets();
    for node in cluster.nodes() {
        let state = fs::read_to_string(node.state_dir().join("keeper.json"))?;
        let state: Value = serde_json::from_str(&state)?;
        let passwords = state.get("passwords").and_then(Value::as_object);
        let secret = state.pointer("/identity/secret").context("no secret")?;
        let all = passwords.context("no passwords")?.values().chain([secret]);
        secrets.extend(all.filter_map(|secret| secret.as_str().map(ToOwned::to_owned)));
        let key = fs::read_to_string(node.state_dir().join("node.pem"))?;
        secrets.push(key.lines().nth(1).context("no key")?.to_owned());
    }
    ensure!(secrets.len() > 5, "too few secrets are known");
    Ok(secrets)
}

/// A token and the password of an application, each printed into a file that all may read.
fn saved_by_redirection(cluster: &TestCluster) -> Result<Vec<String>> {
    let dir = cluster.sandbox().dir("saved")?;
    fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let save = |(field, arguments): (&str, &[&str])| {
        let mut pgtandem = command(&binaries::ours("pgtandem")?);
        cluster.monitor().access().of_operator(&mut pgtandem);
        pgtandem.env("PGTANDEM_MONITOR", cluster.monitor().url()).arg("--json").args(arguments);
        ensure!(pgtandem.stdout(File::create(dir.join(field))?).status()?.success());
        let saved: Value = serde_json::from_slice(&fs::read(dir.join(field))?)?;
        Ok(saved.get(field).and_then(Value::as_str).context("no secret")?.to_owned())
    };
    [
        ("token", &["token", "create", "--role", "admin"][..]),
        ("password", &["app", "create", "shop"]),
    ]
    .into_iter()
    .map(save)
    .collect()
}

async fn on_open_ports(cluster: &TestCluster) -> Result<Vec<(String, String)>> {
    let mut answers = Vec::new();
    for node in cluster.nodes() {
        for path in OF_KEEPER {
            answers.push((format!("{}{path}", node.name()), node.ask_keeper(path).await?.1));
        }
    }
    let token: TokenText = cluster.monitor().access().admin_token().context("no token")?.parse()?;
    let client = TrustedAuthorities::from_iter([token.authority]).web_client()?.build()?;
    let viewer = cluster.pgtandem(&["token", "create", "--role", "viewer"]).await?;
    for path in OF_MONITOR {
        let request = || client.get(format!("{}{path}", cluster.monitor().url()));
        answers.push((path.to_owned(), request().send().await?.text().await?));
        if path.starts_with("/v1/") {
            let answer = request().bearer_auth(viewer.text("token")).send().await?;
            answers
                .push((format!("{path} for a viewer"), answer.error_for_status()?.text().await?));
        }
    }
    Ok(answers)
}

fn is_in_none(secrets: &[String], texts: &[(String, String)]) -> Result<()> {
    for (place, text) in texts {
        ensure!(!secrets.iter().any(|secret| text.contains(secret)), "{place} shows a secret");
    }
    Ok(())
}

/// The logs of all levels are large, so a program searches them.
fn grep(secrets: &[String]) -> std::process::Command {
    let mut grep = command("grep".as_ref());
    grep.args(["--files-with-matches", "--fixed-strings", "--no-messages", "-e"]);
    grep.arg(secrets.join("\n"));
    grep
}
