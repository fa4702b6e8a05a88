//! From a running cluster to a running application. `make test-first-day` types the README on hosts with systemd.

use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;
use tests::harness::process::command;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{NodeOptions, TestCluster, binaries};

fn succeeds(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn query(uri: &str, sql: &str) -> Result<String> {
    succeeds(command(&binaries::postgres("psql")?).args(["-XAtqw", uri, "-c", sql]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_logs_in_over_verified_tls() -> Result<()> {
    let arguments = ["--app-user=first", "--app-password=it's", "--app-from=192.0.2.1"]
        .map(str::to_owned)
        .to_vec();
    let options = NodeOptions { arguments, ..NodeOptions::default() };
    let cluster = TestCluster::builder().node(options.clone()).node(options).start().await?;
    let workload = cluster.workload().await?;
    cluster
        .wait_until("certificates", |status| status.nodes.iter().all(|node| node.certified))
        .await?;
    let dir = cluster.sandbox().dir("files")?.display().to_string();
    let create = ["app", "create", "shop", "--save-root", &format!("{dir}/root.crt")];
    let created = cluster.pgtandem(&create).await?;
    let uri = created.text("uri");
    ensure!(uri.contains("sslmode=verify-full"), "{created:?}");
    query(uri, "create table orders as select 1 as id")?;
    ensure!(query(&uri.replace(created.text("password"), "wrong"), "select").is_err());
    ensure!(cluster.refused(&create).await? == "not_created");
    ensure!(!cluster.pgtandem(&["events"]).await?.stdout.contains("SCRAM-SHA"));

    let switched = cluster.pgtandem_as_text(&["switchover"]).await?;
    ensure!(
        switched.stdout.contains("(cluster default)") && switched.stderr.lines().count() < 12,
        "{switched:?}"
    );
    cluster.settled().await?;
    ensure!(query(uri, "select id from orders")? == "1");
    let sql = cluster.primary().await?.sql().await?;
    let first = "select rolpassword from pg_authid r join pg_database on datdba = r.oid and datname = 'first' \
        join pg_hba_file_rules on type = 'hostssl' and address = '192.0.2.1' and rolname = any(user_name)";
    ensure!(postgres::scram::matches(&sql.value::<String>(first, &[]).await?, "it's"));
    sql.run("alter role shop valid until '2020-01-01'; create role readers").await?;
    cluster.refused(&["app", "create", "readers", "--new-password"]).await?;
    let renewed = cluster.pgtandem(&[&create[..], &["--new-password"]].concat()).await?;
    ensure!(query(uri, "select").is_err() && query(renewed.text("uri"), "select").is_ok());

    let primary = format!("--node={}", cluster.primary().await?.name());
    for (server, wanted) in [(primary.as_str(), "f|t"), ("--standby", "t|t")] {
        let role = "select pg_is_in_recovery(), ssl from pg_stat_ssl where pid = pg_backend_pid()";
        let session = cluster
            .pgtandem_as_text(&["psql", server, "-XAt", "-U", "postgres", "-c", role])
            .await?;
        ensure!(session.stdout.trim() == wanted, "{session:?}");
    }
    a_new_password_creates_nothing(&cluster).await?;
    certificates_have_the_balancer(&cluster, &dir).await?;
    prometheus_accepts_its_files(&cluster, &dir).await?;
    cluster.verdict(workload).await.map(drop)
}

async fn a_new_password_creates_nothing(cluster: &TestCluster) -> Result<()> {
    let create = ["app", "create", "reports", "--dbname=shop", "--from=192.0.2.0/28"];
    ensure!(cluster.pgtandem(&create).await?.code == 0);
    for (role, database) in [("reports", "shop"), ("first", "first")] {
        let renewed = cluster.pgtandem(&["app", "create", role, "--new-password"]).await?;
        let is_wider = renewed.text("reason").contains("samenet");
        ensure!(renewed.text("database") == database && !is_wider, "{renewed:?}");
    }
    ensure!(cluster.refused(&["app", "create", "shpo", "--new-password"]).await? == "not_created");
    let elsewhere = ["app", "create", "shop", "--new-password", "--dbname=shpo"];
    ensure!(cluster.refused(&elsewhere).await? == "not_created");
    Ok(())
}

async fn certificates_have_the_balancer(cluster: &TestCluster, dir: &str) -> Result<()> {
    let address = format!("db.example.org:{}", cluster.primary().await?.port());
    cluster.perform(&["set", "formation", "balancer", &address]).await?;
    ensure!(
        cluster
            .pgtandem(&["set", "formation", "balancer", "other"])
            .await?
            .text("message")
            .contains("--force")
    );
    let listens = format!("bind *:{}\n", cluster.primary().await?.port());
    ensure!(cluster.pgtandem(&["haproxy"]).await?.text("configuration").contains(&listens));
    let for_reads = format!("//db.example.org:{}/", cluster.primary().await?.port() + 1);
    ensure!(
        cluster.pgtandem(&["uri", "--role", "standby"]).await?.text("uri").contains(&for_reads)
    );
    let printed = cluster.pgtandem(&["uri", "--user", "postgres"]).await?;
    ensure!(printed.text("uri").contains(&format!("@{address}/")), "{printed:?}");
    ensure!(printed.text("uri").ends_with("&sslmode=require"), "{printed:?}");
    let uri = format!(
        "{}&hostaddr=127.0.0.1&sslmode=verify-full&sslrootcert={dir}/root.crt",
        printed.text("uri")
    );
    eventually("a new certificate", DEADLINE, async || {
        Ok(query(&uri, "select").map(drop).map_err(|error| error.to_string()))
    })
    .await
}

async fn prometheus_accepts_its_files(cluster: &TestCluster, dir: &str) -> Result<()> {
    let (file, token) = (format!("{dir}/prometheus.yml"), format!("{dir}/pgtandem-token"));
    fs::write(&file, cluster.pgtandem(&["prometheus", "--dir", dir]).await?.text("configuration"))?;
    ensure!(
        succeeds(Command::new("promtool").args(["check", "config", &file]))?
            .contains("rules found")
    );
    let before = fs::read(&token)?;
    cluster.pgtandem(&["prometheus", "--dir", dir]).await?;
    ensure!(fs::read(&token)? == before, "a second token");
    Ok(())
}

#[test]
fn one_file_configures_a_host_and_replaces_nothing_unasked() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let run = |line: &str| {
        let (program, arguments) = line.split_once(' ').context("no arguments")?;
        succeeds(command(&binaries::ours(program)?).current_dir(&dir).args(arguments.split(' ')))
    };
    let new = "pgtandem setup new cluster.toml --hosts 192.0.2.1,127.0.0.1,192.0.2.3 --balancer db --pgbackrest repo1-path=/b";
    ensure!(run(&new.replace("repo1-path", "repo1-paht")).is_err());
    run(new)?;
    ensure!(run(new).is_err() && dir.path().join("cluster.toml").metadata()?.mode() % 0o100 == 0);
    let etc = dir.path().join("etc/pgtandem");
    fs::create_dir_all(&etc)?;
    fs::write(etc.join("monitor.toml"), include_str!("../../../../deploy/etc/monitor.toml"))?;
    fs::write(etc.join("keeper.toml"), "pgdata = '/production'")?;
    let apply = "pgtandem setup apply cluster.toml --root .";
    ensure!(run(apply).is_err() && fs::read_dir(&etc)?.count() == 2);
    let applied = run(&format!("{apply} --replace"))?;
    ensure!(applied.contains("files as ./etc/pgtandem/keeper.toml.2"), "{applied}");
    ensure!(run(apply)? == "this host is node2\nits files are up to date");
    let file = fs::read_to_string(dir.path().join("cluster.toml"))?;
    let swapped = file.replace(r#""192.0.2.1", "127.0.0.1""#, r#""127.0.0.1", "192.0.2.1""#);
    fs::write(dir.path().join("swapped.toml"), swapped)?;
    let refused = run("pgtandem setup apply swapped.toml --root . --replace");
    ensure!(refused.is_err_and(|error| error.to_string().contains("keep the order of hosts")));
    run(&new.replace("cluster.toml", "other.toml"))?;
    ensure!(run("pgtandem setup apply other.toml --root . --replace").is_err());
    run(
        "pgtandem-keeper systemd --config etc/pgtandem/keeper.toml --pgbackrest-config etc/pgtandem/pgbackrest.conf",
    )?;
    run(
        "pgtandem-monitor systemd --config etc/pgtandem/monitor.toml --secrets etc/pgtandem/monitor-secrets",
    )?;
    succeeds(Command::new("/usr/sbin/haproxy").current_dir(&dir).args([
        "-c",
        "-f",
        "etc/haproxy/haproxy.cfg",
    ]))
    .map(drop)
}
