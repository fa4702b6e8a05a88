//! Monitors join, are restarted, replaced, moved, copied, restored and rescued.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, MonitorState};
use std::path::Path;
use tests::harness::binaries::{self, ProgramBuild};
use tests::harness::monitor::ClusterMonitor;
use tests::harness::process::command;
use tests::harness::{ProcessPlace, TestCluster};

fn with_further(mut cluster: TestCluster, count: usize) -> Result<TestCluster> {
    (0..count).try_for_each(|_| cluster.add_monitor(ProcessPlace::Loopback))?;
    Ok(cluster)
}

/// Checks the exit code and the last line of a monitor that ends by itself.
pub async fn ends_with(monitor: &ClusterMonitor, code: i32, text: &str) -> Result<()> {
    let (status, log) = (monitor.ends().await?, monitor.log()?);
    let last = log.lines().last().unwrap_or_default();
    ensure!(status.code() == Some(code) && last.contains(text), "{status}: {last}");
    Ok(())
}

async fn remove(cluster: &TestCluster, arguments: &[&str]) -> Result<()> {
    let answer = cluster.pgtandem(&[&["monitors", "remove"], arguments].concat()).await?;
    ensure!(answer.code == 0, "{answer:?}");
    Ok(())
}

/// The backup of the manual.
async fn copy(monitor: &ClusterMonitor, to: &Path) -> Result<()> {
    ensure!(monitor.stop().await?.success());
    ensure!(command("cp".as_ref()).arg("-a").arg(monitor.data_dir()).arg(to).status()?.success());
    monitor.start()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_one_to_three_and_through_an_upgrade() -> Result<()> {
    let cluster = with_further(TestCluster::start(2).await?, 3)?;
    // A hand-over has one peer timeout, and must not fail on a busy machine.
    cluster.perform(&["set", "formation", "node-timeout", "10s"]).await?;
    let workload = cluster.workload().await?;
    let calm = cluster.calm().await?;
    ensure!(cluster.monitors_settled().await?.term == 0);
    cluster.start_joining(cluster.monitor_named("mon2")?, &[]).await?;
    let two = cluster.monitors_settled().await?;
    ensure!(two.voters == 1 && two.warnings.concat().contains("add a third"), "{two:?}");
    ensure!(cluster.refused(&["monitors", "transfer", "--to", "mon2"]).await? == "not_a_candidate");
    cluster.start_joining(cluster.monitor_named("mon3")?, &[]).await?;
    let three = cluster.monitors_settled().await?;
    ensure!(three.tolerates == 1 && three.warnings.is_empty(), "{three:?}");

    for name in ["mon3", "mon2", "mon1"] {
        let monitor = cluster.monitor_named(name)?;
        ensure!(monitor.stop().await?.success());
        monitor.install(ProgramBuild::Other(shared::PROTOCOL + 1));
        monitor.start()?;
        cluster.monitors_settled().await?;
    }
    let logs: Result<String> = cluster.monitors().take(3).map(ClusterMonitor::log).collect();
    ensure!(logs?.contains("the leader hands over"));

    let old = cluster.leader().await?;
    ensure!(cluster.refused(&["monitors", "remove", old.name()]).await? == "too_few_monitors");
    ensure!(cluster.join_further().await?.voters == 3);
    remove(&cluster, &[old.name()]).await?;
    ends_with(old, 3, "this monitor was removed").await?;
    ensure!(cluster.monitors_settled().await?.tolerates == 1);
    calm.check(&cluster, &workload).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_database_of_the_first_release_grows_to_three() -> Result<()> {
    let cluster = with_further(TestCluster::builder().plain().untraced().start().await?, 2)?;
    let first = cluster.monitor();
    first.kill()?;
    let mut database = first.database().await?;
    sqlx::raw_sql("DROP SCHEMA pgtandem CASCADE").execute(&mut database).await?;
    sqlx::raw_sql(include_str!("../../../released/6a19d26/monitor.sql"))
        .execute(&mut database)
        .await?;
    first.start()?;
    first.ready().await?;
    cluster.join_further().await?;
    cluster.same_on_monitors().await?;
    // Its PostgreSQL was not restarted.
    sqlx::raw_sql("SELECT").execute(&mut database).await?;
    first.kill()?;
    let leader = cluster.leader().await?;
    ensure!(leader.status().await?.nodes.len() == 2);
    ensure!(
        leader.events(0).await?.iter().any(|it| it.reason.contains("node1 creates a new cluster"))
    );
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_are_copied_moved_restored_and_lost() -> Result<()> {
    let cluster = with_further(TestCluster::builder().three_monitors().start().await?, 1)?;
    // The leader detects the old copy, so it must not change on a busy machine.
    cluster.perform(&["set", "formation", "node-timeout", "10s"]).await?;
    cluster.make_leader(cluster.monitor_named("mon1")?).await?;
    let (monitor, clone) = (cluster.monitor_named("mon3")?, cluster.monitor_named("mon4")?);
    copy(monitor, &clone.data_dir()).await?;
    cluster.monitors_settled().await?;
    clone.start()?;
    ends_with(clone, 3, "is a copy of that of a running monitor").await?;

    monitor.stop().await?;
    monitor.moves()?;
    monitor.start()?;
    let list = cluster.monitors_settled().await?;
    ensure!(list.named(&"mon3".parse()?)?.url == Some(monitor.url()), "{list:?}");

    cluster.perform(&["pause"]).await?;
    cluster.same_on_monitors().await?;
    monitor.lose()?;
    std::fs::rename(clone.data_dir(), monitor.data_dir())?;
    monitor.start()?;
    cluster.wait_for_state(monitor, MonitorState::WentBack).await?;
    cluster.perform(&["resume"]).await?;

    // Its unit still has --join.
    monitor.lose()?;
    monitor.start()?;
    ends_with(monitor, 3, "first run 'pgtandem monitors remove mon3'").await?;
    remove(&cluster, &["mon3", "--yes"]).await?;
    ensure!(cluster.monitors_settled().await?.voters == 1);
    monitor.start()?;
    ensure!(cluster.monitors_settled().await?.voters == 3);
    cluster.same_on_monitors().await?;
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_joins_change_nothing() -> Result<()> {
    let cluster = with_further(TestCluster::builder().plain().untraced().start().await?, 1)?;
    let (first, new) = (cluster.monitor(), cluster.monitor_named("mon2")?);
    let of_keeper = cluster.pgtandem(&["token", "create"]).await?;
    let of_monitor = cluster.pgtandem(&["token", "create", "--role", "monitor"]).await?;
    let (url, secure) = (first.url(), format!("https://{}", new.address()));
    let join = ["--join", &url, "--join-token", of_monitor.text("token")];
    let cases: [(&[&str], i32, &str); 6] = [
        (&["--join", &url], 2, "it needs --join-token"),
        (&["--join", &url, "--join-token", "pgt1.half"], 1, "not a whole token"),
        (&["--join", "ftp://monitor"], 1, "--join takes URLs"),
        (&["--join", &url, "--join-token", of_keeper.text("token")], 3, "not a token for monitors"),
        (&[&join[..], &["--advertise", &secure]].concat(), 1, "use the same in --advertise"),
        (&[], 2, "has not finished joining"),
    ];
    for (arguments, code, text) in cases {
        new.takes_only(arguments);
        new.start()?;
        ends_with(new, code, text).await.with_context(|| format!("{arguments:?}"))?;
    }
    ensure!(first.status().await?.monitors.is_none());
    first.stop().await?;
    first.takes_only(&join);
    first.start()?;
    ends_with(first, 2, "it has the data of a single monitor").await?;
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_is_rescued() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).three_monitors().untraced().start().await?;
    let workload = cluster.workload().await?;
    let (rescued, backup) =
        (cluster.monitor_named("mon2")?, cluster.sandbox().root().join("backup"));
    copy(rescued, &backup).await?;
    cluster.perform(&["switchover"]).await?;
    cluster.monitors_settled().await?;
    workload.goes_on().await?;
    let (calm, primary) = (cluster.calm().await?, cluster.settled().await?.primary);
    cluster.monitors().try_for_each(ClusterMonitor::lose)?;
    std::fs::rename(backup, rescued.data_dir())?;
    let mut rescue = command(&binaries::ours("pgtandem-monitor")?);
    let output = rescue.args(["rescue", "--yes", "--data-dir"]).arg(rescued.data_dir()).output()?;
    ensure!(output.status.success(), "{output:?}");
    rescued.start()?;
    let is_rebuilt = |status: &GroupStatus| status.writable && status.primary == primary;
    cluster.wait_until("the present primary", is_rebuilt).await?;
    ensure!(rescued.events(0).await?.iter().any(|event| event.rule == "monitor-rescued"));
    cluster.monitor_named("mon1")?.avoid(true);
    ensure!(cluster.join_further().await?.tolerates == 1);
    calm.check(&cluster, &workload).await?;
    cluster.verdict(workload).await.map(drop)
}

/// C29: only the lost leader could have detected the old copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_that_has_lost_decisions_rebuilds_them() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).three_monitors().untraced().start().await?;
    let workload = cluster.workload().await?;
    let (lost, restored) = (cluster.monitor_named("mon1")?, cluster.monitor_named("mon2")?);
    let (absent, backup) =
        (cluster.monitor_named("mon3")?, cluster.sandbox().root().join("backup"));
    copy(restored, &backup).await?;
    cluster.monitors_settled().await?;
    ensure!(absent.stop().await?.success());
    cluster.leader().await?;
    cluster.perform(&["switchover"]).await?;
    workload.goes_on().await?;
    let (calm, primary) = (cluster.calm().await?, cluster.settled().await?.primary);
    lost.lose()?;
    restored.lose()?;
    std::fs::rename(backup, restored.data_dir())?;
    restored.start()?;
    absent.start()?;
    let is_rebuilt = |status: &GroupStatus| status.writable && status.primary == primary;
    cluster.wait_until("the present primary", is_rebuilt).await?;
    let events = cluster.leader().await?.events(0).await?;
    ensure!(events.iter().any(|event| event.rule == "adopted"), "{events:?}");
    calm.check(&cluster, &workload).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_and_the_authority_are_those_of_all() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).three_monitors().start().await?;
    let (away, leader) = (cluster.monitor_named("mon3")?, cluster.monitor_named("mon2")?);
    cluster.make_leader(leader).await?;
    away.stop().await?;
    let waits = cluster.pgtandem(&["tls", "rotate-authority", "--timeout", "2"]).await?;
    ensure!(waits.code == 5 && waits.stdout.contains("mon3"), "{waits:?}");
    away.start()?;
    let rotated = cluster.pgtandem(&["tls", "rotate-authority"]).await?;
    ensure!(rotated.code == 0, "{rotated:?}");
    leader.kill()?;
    cluster.leader().await?;
    leader.start()?;
    cluster.monitors_settled().await?;
    for monitor in cluster.monitors() {
        let log = monitor.log()?;
        ensure!(
            !log.contains("PRIVATE KEY") && !log.contains("pgt1."),
            "{} logs a secret",
            monitor.name()
        );
    }
    cluster.checks().without_workload().await
}
