//! Clusters whose connections to the monitor are encrypted.

use anyhow::{Context as _, Result, ensure};
use net::authority::{CertificateAuthority, StoredAuthority};
use net::node::{self, NodeKey};
use serde_json::Value;
use std::fs;
use tests::harness::TestCluster;
use tests::harness::access::client;
use tests::harness::wait::{DEADLINE, eventually};
use tokio::net::TcpStream;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_by_https_alone() -> Result<()> {
    let cluster = TestCluster::builder().logging_everything().nodes(3).start().await?;
    let status = format!("{}/v1/formations/default/status", cluster.monitor().url());
    let plain =
        client()?.build()?.get(status.replace("https://", "http://")).send().await?.status();
    ensure!(plain == reqwest::StatusCode::FORBIDDEN, "plain HTTP gets {plain}");
    let workload = cluster.workload().await?;
    workload.acknowledges(20).await?;
    let old = cluster.primary().await?;
    old.kill_all()?;
    let name = old.name().to_owned();
    let is_replaced = |status: &shared::api::GroupStatus| {
        status.writable && status.primary.as_ref().is_some_and(|new| new.as_str() != name)
    };
    cluster.wait_until("another primary", is_replaced).await?;
    workload.acknowledges(20).await?;
    old.start_keeper()?;
    cluster.settled().await?;
    let switched = cluster.pgtandem(&["switchover"]).await?;
    ensure!(switched.code == 0, "{switched:?}");
    super::secrets::none_is_shown(&cluster).await?;
    cluster.verdict(workload).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_moves_without_an_interruption() -> Result<()> {
    let cluster = TestCluster::builder().plain().nodes(3).start().await?;
    let workload = cluster.workload().await?;
    workload.acknowledges(20).await?;
    let before = cluster.monitor().status().await?;
    let moved = cluster.pgtandem(&["tls", "require"]).await?;
    ensure!(moved.code == 0 && moved.json.get("required") == Some(&true.into()), "{moved:?}");
    let refused = cluster.pgtandem(&["status"]).await?;
    ensure!(refused.text("reason") == "https_required", "{refused:?}");
    cluster.monitor().access().set_secure(true);
    cluster.monitor().open_access().await?;
    workload.acknowledges(20).await?;

    // A keeper that starts again still knows how to reach the monitor.
    let standby = cluster.standbys().await?.first().copied().context("no standby")?;
    standby.kill_keeper()?;
    standby.start_keeper()?;
    cluster.settled().await?;
    cluster.monitor().stop().await?;
    cluster.monitor().start()?;
    cluster.monitor().ready().await?;
    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch, "the primary was replaced");
    cluster.verdict(workload).await?;
    Ok(())
}

/// An operator on another host needs only the token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_logs_in() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let home = cluster.sandbox().dir("home")?;
    let url = cluster.monitor().url();
    let created = cluster.pgtandem(&["token", "create", "--role", "viewer"]).await?;
    let token = created.text("token").to_owned();
    let pgtandem = async |arguments: &[&str]| {
        let program = tests::harness::binaries::ours("pgtandem")?;
        let mut command = tokio::process::Command::new(program);
        command.env_clear().env("HOME", &home).args(arguments).kill_on_drop(true);
        let output = command.output().await?;
        let text = [output.stdout, output.stderr].concat();
        Ok::<_, anyhow::Error>((output.status.code(), String::from_utf8_lossy(&text).into_owned()))
    };
    let (code, said) = pgtandem(&["login", &url, "--token", &token[..token.len() - 1]]).await?;
    ensure!(code == Some(3) && said.contains("token"), "{said}");
    let address = url.trim_start_matches("https://");
    let (code, said) = pgtandem(&["login", address, "--token", &token]).await?;
    ensure!(code == Some(0) && said.contains(&url), "{said}");
    for arguments in [&["status"][..], &["--monitor", address, "status"]] {
        let (code, said) = pgtandem(arguments).await?;
        ensure!(code == Some(0) && said.contains("node1"), "{said}");
    }
    let (code, said) = pgtandem(&["pause"]).await?;
    ensure!(code == Some(3) && said.contains("needs operator"), "{said}");
    let revoked = cluster.pgtandem(&["token", "revoke", created.text("id")]).await?;
    ensure!(revoked.code == 0, "{revoked:?}");
    let (code, said) = pgtandem(&["status"]).await?;
    ensure!(code == Some(3) && said.contains("`pgtandem logout`"), "{said}");
    let (code, said) = pgtandem(&["logout"]).await?;
    ensure!(code == Some(0), "{said}");
    let (code, said) = pgtandem(&["--monitor", &url, "status"]).await?;
    ensure!(code == Some(4) && said.contains("CA that"), "{said}");
    // Root on the monitor's host needs no token, also beside a keeper.
    let state_dir = cluster.node("node1")?.state_dir();
    let (file, data_dir) = (home.join("monitor.toml"), cluster.monitor().data_dir());
    fs::write(
        &file,
        format!("data-dir = {data_dir:?}\nadvertise = {url:?}\nstate-dir = {state_dir:?}\n"),
    )?;
    let (code, said) =
        pgtandem(&["--config", &file.display().to_string(), "token", "create"]).await?;
    ensure!(code == Some(0) && said.starts_with("pgt1."), "{said}");
    let joined = home.join("keeper.toml");
    let mut create = tokio::process::Command::new("sh");
    let programs = tests::harness::binaries::ours("pgtandem")?;
    let path = format!("{}:/usr/bin:/bin", programs.parent().context("no path")?.display());
    create
        .arg("-euc")
        .arg(crate::installation::deploy::join_script(&home)?)
        .env_clear()
        .env("PATH", path);
    create.env("PGTANDEM_CONFIG", &file);
    for _ in 0..2 {
        ensure!(create.status().await?.success(), "the compose file cannot create a token");
    }
    let joined = fs::read_to_string(joined)?;
    ensure!(joined.starts_with("join-token = pgt1."), "{joined}");
    let paused = cluster.pgtandem(&["pause"]).await?;
    ensure!(paused.code == 0, "{paused:?}");
    let events = cluster.monitor().events(0).await?;
    let newest = events.last().context("no event")?;
    let via = newest.evidence.get("via").and_then(Value::as_str).unwrap_or_default();
    ensure!(via.starts_with("token "), "it does not say who requested it: {newest:?}");
    cluster.pass()
}

/// The number of standbys whose walreceiver has verified this primary.
async fn verified_standbys(cluster: &TestCluster) -> Result<i64> {
    let sql = cluster.primary().await?.sql().await?;
    let query = "select count(*) from pg_stat_replication join pg_stat_ssl using (pid) where ssl";
    let encrypted: i64 = sql.value(query, &[]).await?;
    let mut verified = 0;
    for standby in cluster.standbys().await? {
        let sql = standby.sql().await?;
        let target: String = sql.value("select current_setting('primary_conninfo')", &[]).await?;
        verified += i64::from(target.contains("sslmode='verify-full'"));
    }
    Ok(encrypted.min(verified))
}

async fn replication_is_verified(cluster: &TestCluster) -> Result<()> {
    eventually("verified connections", DEADLINE, async || {
        Ok(match verified_standbys(cluster).await? {
            2 => Ok(()),
            other => Err(format!("{other} of 2")),
        })
    })
    .await
}

/// Each node gets a certificate. With it, replication and copies verify the server, and clients can.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_servers_of_nodes_are_verified() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    cluster.settled().await?;
    replication_is_verified(&cluster).await?;
    let root = cluster.pgtandem(&["tls", "root"]).await?.text("certificate").to_owned();
    let path = cluster.sandbox().dir("client")?.join("root.crt");
    fs::write(&path, root)?;
    for node in cluster.nodes() {
        let target = format!(
            "host=localhost hostaddr=127.0.0.1 port={} user=pgtandem_monitor dbname=postgres sslmode=verify-full sslrootcert={}",
            node.port(),
            path.display()
        );
        let mut psql = tokio::process::Command::new("psql");
        let output = psql.args([&target, "-wc", "select 1"]).output().await?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        // A server asks for a password after the client has accepted its certificate.
        ensure!(output.status.success() || said.contains("password"), "{said}");
    }
    let workload = cluster.workload().await?;
    // The old primary is rewound, and follows the new one.
    let old = cluster.primary().await?;
    old.kill_all()?;
    let name = old.name().to_owned();
    cluster
        .wait_until("another primary", |status| {
            status.writable && status.primary.as_ref().is_some_and(|new| new.as_str() != name)
        })
        .await?;
    old.start_keeper()?;
    cluster.settled().await?;
    replication_is_verified(&cluster).await?;
    cluster.verdict(workload).await.map(drop)
}

/// Verifies the monitor by all rules of RFC 5280, as Python does.
async fn verifies_strictly(cluster: &TestCluster, root: &str, name: &str) -> Result<()> {
    let file = cluster.sandbox().dir("strict")?.join("root.crt");
    fs::write(&file, root)?;
    let mut client = tokio::process::Command::new("openssl");
    client.args(["s_client", "-x509_strict", "-verify_return_error", "-verify_hostname", name]);
    client.arg("-connect").arg(cluster.monitor().address().to_string()).arg("-CAfile").arg(file);
    let output = client.stdin(std::process::Stdio::null()).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_monitor_is_certified_for_the_name_of_a_balancer() -> Result<()> {
    const NAME: &str = "monitors.example.com";
    let cluster = TestCluster::start(1).await?;
    let root = cluster.pgtandem(&["tls", "root"]).await?.text("certificate").to_owned();
    ensure!(verifies_strictly(&cluster, &root, NAME).await.is_err());
    cluster.monitor().takes_only(&["--tls-name", &format!("10.0.0.9,{NAME}")]);
    cluster.monitor().stop().await?;
    cluster.monitor().start()?;
    cluster.monitor().ready().await?;
    verifies_strictly(&cluster, &root, NAME).await?;
    cluster.pass()
}

/// The authority is replaced while clients write, and nothing is interrupted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_authority_can_be_replaced() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    cluster.settled().await?;
    replication_is_verified(&cluster).await?;
    let workload = cluster.workload().await?;
    workload.acknowledges(20).await?;
    let before = cluster.monitor().status().await?;
    let root = async || {
        Ok::<_, anyhow::Error>(
            cluster.pgtandem(&["tls", "root"]).await?.text("certificate").to_owned(),
        )
    };
    let former = root().await?;
    let senders = async || {
        let sql = cluster.primary().await?.sql().await?;
        let query = "select string_agg(pid::text, ' ' order by pid) from pg_stat_replication";
        sql.value::<String>(query, &[]).await
    };
    let connected = senders().await?;
    let replaced = cluster.pgtandem(&["tls", "rotate-authority"]).await?;
    ensure!(replaced.code == 0 && replaced.json.get("done") == Some(&true.into()), "{replaced:?}");
    ensure!(root().await?.ends_with(&former) && root().await? != former, "both are trusted");
    verifies_strictly(&cluster, &former, "localhost").await?;
    let ended = cluster.pgtandem(&["tls", "rotate-authority", "--finish"]).await?;
    ensure!(ended.code == 0 && ended.json.get("done") == Some(&true.into()), "{ended:?}");
    ensure!(!root().await?.contains(&former), "the former authority is still trusted");
    ensure!(senders().await? == connected, "replication was interrupted");
    let standby = cluster.standbys().await?.first().copied().context("no standby")?;
    standby.kill_all()?;
    standby.start_keeper()?;
    cluster.settled().await?;
    workload.acknowledges(20).await?;
    let after = cluster.monitor().status().await?;
    ensure!(after.epoch == before.epoch, "the primary was replaced");
    cluster.verdict(workload).await?;
    Ok(())
}

/// Browsers and other programs verify the operator's certificate. The keepers do not need its authority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_the_operator_can_be_added() -> Result<()> {
    const NAME: &str = "monitor.example.com";
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    workload.acknowledges(20).await?;
    let before = cluster.settled().await?;
    let authority = StoredAuthority::create()?;
    let key = NodeKey::create()?;
    let signer = CertificateAuthority::open(&authority, None)?;
    let issued = signer.certify_node(&key.request, NAME, &["127.0.0.1"])?;
    let dir = cluster.sandbox().dir("certificate")?;
    let mut arguments = Vec::new();
    for (option, text) in [("--tls-cert", &issued.chain), ("--tls-key", &key.private_key)] {
        let file = dir.join(&option[2..]);
        fs::write(&file, text)?;
        arguments.extend([option.to_owned(), file.display().to_string()]);
    }
    cluster.monitor().takes(&arguments);
    cluster.monitor().stop().await?;
    cluster.monitor().start()?;
    cluster.monitor().ready().await?;
    let url = cluster.monitor().url();
    let address = url.strip_prefix("https://").context("no HTTPS")?;
    let client = node::client(&authority.certificate)?;
    node::connect(TcpStream::connect(address).await?, client, NAME.to_owned()).await?;
    // The monitor has read the files, and a new authority does not depend on them.
    fs::remove_dir_all(&dir)?;
    let replaced = cluster.pgtandem(&["tls", "rotate-authority"]).await?;
    ensure!(replaced.code == 0, "{replaced:?}");
    workload.acknowledges(20).await?;
    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch, "the primary was replaced");
    cluster.verdict(workload).await?;
    Ok(())
}
