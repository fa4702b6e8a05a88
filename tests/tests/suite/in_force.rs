//! What pgtandem has set up stays in force when others change the host or the settings.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::process::Command;
use tests::harness::TestCluster;
use tests::harness::process::TestDaemon;
use tests::harness::wait::{DEADLINE, eventually};

/// The directory in which `make setup` installs this version.
const NEWER: &str = "/opt/pgtandem-test/18/bin";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_run_by_its_version_after_a_newer_one_is_installed() -> Result<()> {
    ensure!(std::fs::exists(NEWER)?, "{NEWER} is missing: `make setup` installs it");
    let cluster = TestCluster::start(1).await?;
    let (node, monitor) = (cluster.primary().await?, cluster.monitor());
    let version =
        async || -> Result<String> { node.sql().await?.value("show server_version", &[]).await };
    let before = version().await?;
    node.stop_keeper().await?;
    monitor.stop().await?;

    let path = format!("{NEWER}:{}", std::env::var("PATH")?);
    let start = |name: &str, mut command: Command| {
        command.env("PATH", &path);
        TestDaemon::start(name, command, &cluster.sandbox().log(name))
    };
    let second_monitor = start("monitor-again", monitor.command()?)?;
    monitor.ready().await?;
    let second_keeper = start("keeper-again", node.keeper_command()?)?;
    let after = eventually("a server that answers", DEADLINE, async || {
        Ok(version().await.map_err(|error| format!("{error:#}")))
    });
    ensure!(after.await? == before, "the version has changed");
    for mut program in [second_keeper, second_monitor] {
        program.signal(Signal::TERM)?;
        program.wait().await?;
    }
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tls_setting_applies_beside_the_certificate_of_the_node() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let sql = cluster.primary().await?.sql().await?;
    let settings = "select current_setting('ssl_min_protocol_version') \
        || ' ' || current_setting('ssl') || ' ' || current_setting('ssl_cert_file')";
    let becomes = async |begin: &str| {
        eventually(begin, DEADLINE, async || {
            let found: String = sql.value(settings, &[]).await?;
            Ok(found.strip_prefix(begin).map(str::to_owned).ok_or(found))
        })
        .await
    };
    let certificate = becomes("TLSv1.2 on ").await?;
    cluster.perform(&["config", "set", "ssl_min_protocol_version=TLSv1.3"]).await?;
    let after = becomes("TLSv1.3 ").await?;
    ensure!(after == format!("on {certificate}"), "ssl is {after}");
    cluster.perform(&["config", "set", "ssl=off"]).await?;
    becomes("TLSv1.3 off ").await?;
    cluster.checks().without_workload().await
}
