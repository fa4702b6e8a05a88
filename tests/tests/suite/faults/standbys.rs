//! Standbys fail and return under load.

use anyhow::{Context as _, Result, ensure};
use shared::api::{HealthLevel, NodeStatus};
use shared::state::NodeState;
use std::time::{Duration, Instant};
use tests::harness::TestCluster;
use tests::harness::cluster::node_of;
use tests::harness::wait::{DEADLINE, eventually};

/// The only standby fails: writes wait for a moment, then continue without it, and wait for it again once it is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_standby() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    let primary = cluster.primary().await?.name();
    let standbys = cluster.standbys().await?;
    for standby in standbys {
        standby.kill_both()?;
        let status = cluster.settled().await?;
        let state = node_of(&status, primary).map(|node| node.reported_state);
        ensure!(state == Some(NodeState::WaitPrimary), "{state:?}");
        ensure!(status.sync.in_force.as_deref() == Some(""));
        workload.goes_on_for(Duration::from_secs(1)).await?;
        standby.start_keeper()?;
        let status = cluster.settled().await?;
        ensure!(status.sync.required == 1, "{:?}", status.sync);
        workload.goes_on().await?;
    }
    cluster.verdict(workload).await?;
    Ok(())
}

/// The standby has a replay delay of an hour and a forgotten recovery target. When the primary fails, it replays all
/// WAL and is promoted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_replays_late_takes_over() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let sql = standby.sql().await?;
    for statement in [
        "ALTER SYSTEM SET recovery_min_apply_delay = '1h'",
        "ALTER SYSTEM SET recovery_target_time = '2030-01-01'",
        "SELECT pg_reload_conf()",
    ] {
        sql.run(statement).await?;
    }
    drop(sql);
    workload.goes_on_for(Duration::from_secs(1)).await?;
    let old = cluster.primary().await?;
    old.kill_all()?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() == standby.name()));
    workload.goes_on().await?;
    old.start_keeper()?;
    cluster.settled().await?;
    // A rewind copies the settings of the new primary.
    for node in [old, standby] {
        let sql = node.sql().await?;
        for statement in ["ALTER SYSTEM RESET ALL", "SELECT pg_reload_conf()"] {
            sql.run(statement).await?;
        }
    }
    cluster.verdict(workload).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_outlasts_changes_of_the_primary() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let (primary, late) = (cluster.primary().await?, cluster.node("node3")?);
    primary.sql().await?.run("create table mistaken as select 1").await?;
    late.catches_up_with(primary).await?;
    late.sql().await?.run("alter system set recovery_min_apply_delay = '1h'").await?;
    let warns = |it: &NodeStatus| it.warnings.concat().contains("ends with each change");
    cluster.wait_for_node("node3", "the warning", warns).await?;
    cluster.perform(&["set", "node", "node3", "replication-quorum", "false"]).await?;
    cluster.settled().await?;
    cluster.perform(&["set", "node", "node3", "candidate-priority", "0"]).await?;
    let is_managed = "select sourcefile like '%pgtandem.conf' and setting = '3600000' is true \
                      from pg_settings where name = 'recovery_min_apply_delay'";
    late.sql().await?.wait_until(is_managed).await?;

    primary.sql().await?.run("delete from mistaken").await?;
    let rows = async || late.sql().await?.value::<i64>("select count(*) from mistaken", &[]).await;
    for command in [&["switchover"][..], &["failover"]] {
        cluster.perform(command).await?;
        workload.goes_on_for(Duration::from_secs(2)).await?;
        ensure!(rows().await? == 1, "{command:?}");
    }
    cluster.perform(&["set", "node", "node3", "replay-delay", "0"]).await?;
    late.catches_up_with(cluster.primary().await?).await?;
    ensure!(rows().await? == 0);
    cluster.verdict(workload).await.map(drop)
}

/// A former primary returns while the monitor is down. It follows a primary that was copied after its failure, and
/// that never had the WAL which the former one lacks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_whose_upstream_never_had_its_log_is_copied() -> Result<()> {
    returns_to_a_later_copy(ReturnWith::NoMonitor).await
}

/// It is rewound first, which brings all later WAL but the segment of the fork.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_is_rewound_without_the_segment_of_the_fork_is_copied() -> Result<()> {
    returns_to_a_later_copy(ReturnWith::ExtraRows).await
}

#[derive(PartialEq)]
enum ReturnWith {
    ExtraRows,
    NoMonitor,
}

async fn returns_to_a_later_copy(with: ReturnWith) -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).starting(&[1]).start().await?;
    cluster.start_keepers(&["node2"])?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    let old = cluster.node("node1")?;
    match with {
        ReturnWith::ExtraRows => crate::data::catching_up::die_with_extra_rows(old).await?,
        ReturnWith::NoMonitor => old.kill_all()?,
    }
    cluster
        .wait_until("another primary", |status| {
            status.writable && status.primary.as_ref().is_some_and(|name| name.as_str() == "node2")
        })
        .await?;
    cluster.start_keepers(&["node3"])?;
    cluster.settled().await?;
    cluster.perform(&["switchover", "--to", "node3"]).await?;
    cluster.perform(&["drop", "node", "node2"]).await?;
    ensure!(cluster.node("node2")?.keeper_ends().await?.success());
    if with == ReturnWith::NoMonitor {
        cluster.monitor().kill()?;
    }
    old.start_keeper()?;
    eventually("a look at its peers", DEADLINE, async || {
        Ok(if old.has_postgres() { Ok(()) } else { Err("it is down".to_owned()) })
    })
    .await?;
    if with == ReturnWith::NoMonitor {
        cluster.monitor().start()?;
    }
    cluster.settled().await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// Both standbys of three nodes fail: writes wait, as `number_sync_standbys` 1 requires, and continue when one
/// standby is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_standbys_of_three() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let workload = cluster.workload().await?;
    let standbys = cluster.standbys().await?;
    standbys.iter().try_for_each(|standby| standby.kill_both())?;
    for standby in &standbys {
        cluster
            .wait_for_node(standby.name(), "dead", |node| node.health == HealthLevel::Bad)
            .await?;
        eventually("the end of its processes", DEADLINE, async || {
            Ok(if standby.has_postgres() { Err(standby.name().to_owned()) } else { Ok(()) })
        })
        .await?;
    }
    // WAL that a standby received before its failure may be acknowledged later, when the sync set changes.
    let since = Instant::now();
    cluster.wait_until("writes that wait", |status| !status.writable).await?;
    cluster.stays("unwritable", Duration::from_secs(4), |status| !status.writable).await?;
    let history = workload.so_far();
    let alone = history.acknowledged().filter(|(attempt, _)| attempt.started >= since).count();
    ensure!(alone == 0, "{alone} writes were acknowledged without a standby");
    for standby in &standbys {
        standby.start_keeper()?;
        cluster.wait_until("writable", |status| status.writable).await?;
        workload.goes_on().await?;
    }
    cluster.verdict(workload).await?;
    Ok(())
}

/// A frozen standby delays commits only briefly, and follows again when it continues.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_standby() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let workload = cluster.workload().await?;
    for standby in cluster.standbys().await? {
        let begin = Instant::now();
        standby.freeze()?;
        workload.goes_on_for(Duration::from_secs(5)).await?;
        standby.thaw()?;
        cluster.settled().await?;
        workload.so_far().none_failed_between(begin, Instant::now())?;
    }
    cluster.verdict(workload).await?;
    Ok(())
}

/// The slot through which a standby streams is dropped manually. PostgreSQL alone would retry forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_whose_slot_is_dropped() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let sql = cluster.primary().await?.sql().await?;
    let status = cluster.monitor().status().await?;
    let slots = status.nodes.iter().filter_map(|node| node.slot_name.clone());
    for slot in slots {
        eventually("a moment in which the slot is free", DEADLINE, async || {
            sql.query(TERMINATE, &[&slot]).await?;
            let dropped = sql.query("select pg_drop_replication_slot($1)", &[&slot]).await;
            Ok(dropped.map(drop).map_err(|error| error.to_string()))
        })
        .await?;
        eventually("a standby that uses it again", DEADLINE, async || {
            let count: i64 = sql.value(IS_USED, &[&slot]).await?;
            Ok(if count == 1 { Ok(()) } else { Err(format!("no process uses {slot}")) })
        })
        .await?;
        cluster.settled().await?;
        workload.goes_on().await?;
    }
    cluster.verdict(workload).await?;
    Ok(())
}

const TERMINATE: &str =
    "select pg_terminate_backend(active_pid) from pg_replication_slots where slot_name = $1";
const IS_USED: &str = "select count(*) from pg_replication_slots where slot_name = $1 and active";

/// As after a rewind, the standby needs WAL from the primary to become consistent, but that has changed meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_cannot_become_consistent_gets_a_copy() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let (sql, there) = (cluster.primary().await?.sql().await?, standby.sql().await?);
    sql.run("select pg_switch_wal(); create table late ()").await?;
    let segment: String = sql.value("select pg_walfile_name(pg_current_wal_lsn())", &[]).await?;
    eventually("the table on the standby", DEADLINE, async || {
        let exists: bool = there.value("select to_regclass('late') is not null", &[]).await?;
        Ok(if exists { Ok(()) } else { Err("it is missing".to_owned()) })
    })
    .await?;
    there.run("checkpoint").await?;
    standby.kill_all()?;
    std::fs::remove_file(standby.pgdata().join("pg_wal").join(segment))?;
    cluster.settled().await?;
    cluster.perform(&["switchover"]).await?;
    standby.start_keeper()?;
    cluster.settled().await?;
    ensure!(standby.keeper_log()?.contains("ends before PostgreSQL is consistent"));
    cluster.verdict(workload).await.map(drop)
}
