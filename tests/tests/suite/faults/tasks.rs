//! A program is whole, or it ends.

use anyhow::{Result, ensure};
use program::tasks::FAULT_VARIABLE;
use std::collections::BTreeSet;
use std::process::Command;
use tests::harness::TestCluster;
use tests::harness::certificates::CertificateAuthority;
use tests::harness::process::{TestDaemon, command};
use tests::harness::repository::BackupRepository;
use tests::harness::sandbox::{Sandbox, give_to_postgres};
use tests::harness::wait::{DEADLINE, eventually};
use tests::network::{TestNetwork, VIRTUAL_IP};

/// The exit code of an internal error.
const INTERNAL: i32 = 8;

/// In a network of its own, since a keeper has a virtual IP.
#[test]
fn a_task_that_panics_or_ends_ends_its_program() -> Result<()> {
    TestNetwork::new()?.block_on(Box::pin(each_task_fails()))
}

async fn each_task_fails() -> Result<()> {
    let repository = BackupRepository::new()?;
    let dir = Sandbox::new()?;
    let own = CertificateAuthority::new(dir.dir("ca")?, "own")?
        .sign("rest", "subjectAltName=DNS:db.test")?;
    give_to_postgres(&own.key)?;
    let mut options = repository.options(2)?;
    options.arguments.extend([
        "--hook=on_fence=true".to_owned(),
        "--forward-postgres-log".to_owned(),
        format!("--virtual-ip={VIRTUAL_IP}"),
        format!("--rest-cert={}", own.file.display()),
        format!("--rest-key={}", own.key.display()),
    ]);
    let builder = TestCluster::builder().untraced().logging_everything();
    let builder = builder.node(repository.options(1)?).node(options);
    let cluster = builder.starting(&[1, 2]).start().await?;
    let node = cluster.node("node2")?;
    let monitor = cluster.monitor();
    let postmaster = node.postmaster()?;

    node.kill_keeper()?;
    let faults = faults_in(&node.keeper_log()?, "link")?;
    for optional in ["virtual-ip", "rest-certificate", "hooks", "postgres-log", "archive-gate"] {
        ensure!(faults.contains(&format!("panic:{optional}")), "{optional} is not in {faults:?}");
    }
    for fault in faults {
        ends(&cluster, node.keeper_command()?, &fault).await?;
    }
    node.start_keeper()?;
    cluster.settled().await?;
    ensure!(node.postmaster()? == postmaster, "PostgreSQL was restarted");

    monitor.kill()?;
    for fault in faults_in(&monitor.log()?, "http")? {
        ends(&cluster, monitor.command()?, &fault).await?;
    }
    monitor.start()?;
    monitor.ready().await?;
    cluster.settled().await?;
    dir.remove();
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_that_cannot_write_its_log_takes_over() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let primary = cluster.primary().await?;
    let standby = cluster.standbys().await?[0];
    standby.kill_keeper()?;
    let keeper = standby.keeper_command()?;
    let mut mute = command("/bin/sh".as_ref());
    mute.args(["-c", r#"exec "$@" 2>/dev/full"#, "sh"]).arg(keeper.get_program());
    mute.args(keeper.get_args());
    mute.envs(keeper.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut keeper = TestDaemon::start("the keeper", mute, &cluster.sandbox().log("mute"))?;
    cluster.perform(&["restart", standby.name()]).await?;
    eventually("a successor", DEADLINE, async || {
        let succession = cluster.monitor().explain().await?.succession;
        Ok(succession.and_then(|it| it.prediction.primary).ok_or_else(|| "none".to_owned()))
    })
    .await?;
    primary.kill_all()?;
    let has_taken_over = |status: &shared::api::GroupStatus| {
        status.writable && status.primary.as_ref().is_some_and(|it| it.as_str() == standby.name())
    };
    cluster.wait_until("the standby as the primary", has_taken_over).await?;
    ensure!(keeper.ended()?.is_none(), "the keeper has ended");
    cluster.pass()
}

/// A panic of each task that the program has logged, and the end of one.
fn faults_in(log: &str, ending: &str) -> Result<Vec<String>> {
    let names = log.lines().filter_map(|line| Some(line.split_once("starting the task ")?.1));
    let names: BTreeSet<_> = names.collect();
    ensure!(names.contains(ending), "the log names only {names:?}");
    let panics = names.iter().map(|name| format!("panic:{name}"));
    Ok(panics.chain([format!("end:{ending}")]).collect())
}

async fn ends(cluster: &TestCluster, mut program: Command, fault: &str) -> Result<()> {
    let log = cluster.sandbox().root().join("fault");
    std::fs::write(&log, "")?;
    program.env(FAULT_VARIABLE, fault).env_remove("PGTANDEM_LOG");
    let status = TestDaemon::start(fault, program, &log)?.wait().await?;
    let said = std::fs::read_to_string(&log)?;
    let task = format!("the task {}", fault.split_once(':').unwrap_or_default().1);
    ensure!(status.code() == Some(INTERNAL) && said.contains(&task), "{fault}: {status}\n{said}");
    Ok(())
}
