//! Logical replication slots over a failover: PostgreSQL 17 and later copy them to the standbys.

use anyhow::{Result, bail, ensure};
use rustix::process::Signal;
use shared::api::GroupStatus;
use std::path::Path;
use tests::harness::node::NodeOptions;
use tests::harness::process::signal;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

/// The directory in which `make setup` installs this version.
const PROGRAMS: &str = "/opt/pgtandem-test/18/bin";

/// The changes since the subscriber's last read.
const CHANGES: &str = "select count(*) from pg_logical_slot_get_binary_changes('subscriber', null, \
                       null, 'proto_version', '1', 'publication_names', 'p')";

/// Waits until a standby has a copy of the slot that a failover would keep, while the subscriber continues.
async fn is_copied(primary: &ClusterNode, node: &ClusterNode) -> Result<()> {
    eventually(&format!("a copy of the slot on {}", node.name()), DEADLINE, async || {
        let _: i64 = primary.sql().await?.value(CHANGES, &[]).await?;
        let sql = node.sql().await?;
        let query = "select coalesce(bool_or(synced and not temporary), false) \
                     from pg_replication_slots where slot_name = 'subscriber'";
        let is_there: bool = sql.value(query, &[]).await?;
        Ok(if is_there { Ok(()) } else { Err("it is not there".to_owned()) })
    })
    .await
}

/// A consumer gets no commit that the standby lacks.
async fn waits_for_the_standby(primary: &ClusterNode) -> Result<()> {
    let (sql, consumer) = (primary.sql().await?, primary.sql().await?);
    let walsender: i32 = sql.value("select pid from pg_stat_replication", &[]).await?;
    signal(walsender, Signal::STOP)?;
    sql.run("set synchronous_commit = local; insert into t values (0)").await?;
    let waits = "select exists (select from pg_stat_activity \
                 where wait_event = 'WaitForStandbyConfirmation')";
    let peek = CHANGES.replace("_get_", "_peek_");
    tokio::select! {
        read = consumer.run(&peek) => bail!("it did not wait: {read:?}"),
        waited = sql.wait_until(waits) => waited?,
    }
    signal(walsender, Signal::CONT)?;
    consumer.run("select").await
}

/// The subscriber continues where it was, and the old primary gets copies of the slots.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survive_a_failover() -> Result<()> {
    ensure!(Path::new(PROGRAMS).exists(), "{PROGRAMS} is missing: `make setup` installs it");
    let options = NodeOptions { bin_dir: Some(PROGRAMS.into()), ..NodeOptions::default() };
    let cluster = TestCluster::builder().node(options.clone()).node(options).start().await?;
    cluster.perform(&["config", "set", "wal_level=logical"]).await?;
    let restarted = cluster.pgtandem(&["restart", "--all"]).await?;
    ensure!(restarted.code == 0, "{restarted:?}");
    let old = cluster.primary().await?;
    let standby = cluster.nodes().iter().find(|node| node.name() != old.name());
    let new = standby.expect("two nodes");
    let sql = old.sql().await?;
    sql.run("create table t (id int); create publication p for table t").await?;
    let slot =
        "select pg_create_logical_replication_slot('subscriber', 'pgoutput', failover => true)";
    sql.run(slot).await?;
    is_copied(old, new).await?;
    sql.run("insert into t select generate_series(1, 10)").await?;
    waits_for_the_standby(old).await?;
    let workload = cluster.workload().await?;
    let before = cluster.settled().await?;
    old.kill_both()?;
    let is_next = |it: &GroupStatus| it.epoch > before.epoch && it.writable;
    cluster.wait_until("another primary", is_next).await?;
    let count: i64 = new.sql().await?.value(CHANGES, &[]).await?;
    ensure!(count >= 10, "{count} changes");
    old.start_keeper()?;
    cluster.settled().await?;
    is_copied(new, old).await?;
    cluster.verdict(workload).await.map(drop)
}
