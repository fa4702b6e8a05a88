//! Logical replication slots over a failover: PostgreSQL 17 and later copy them to the standbys.

use crate::applications::neighbours::{configure, conninfo};
use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;
use shared::api::GroupStatus;
use std::path::Path;
use tests::harness::node::NodeOptions;
use tests::harness::process::{TestDaemon, signal};
use tests::harness::scratch::as_postgres;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster, binaries};

/// The directory in which `make setup` installs this version.
const PROGRAMS: &str = "/opt/pgtandem-test/18/bin";

/// The changes since the subscriber's last read.
const CHANGES: &str = "select count(*) from pg_logical_slot_get_binary_changes('subscriber', null, \
                       null, 'proto_version', '1', 'publication_names', 'p')";

async fn decoding_pair() -> Result<TestCluster> {
    if binaries::bin_dir().is_some_and(|dir| dir.ends_with("19/bin")) {
        // It decodes under `wal_level = replica`.
        return TestCluster::start(2).await;
    }
    ensure!(Path::new(PROGRAMS).exists(), "{PROGRAMS} is missing: `make setup` installs it");
    let options = NodeOptions { bin_dir: Some(PROGRAMS.into()), ..NodeOptions::default() };
    let cluster = TestCluster::builder().node(options.clone()).node(options).start().await?;
    configure(&cluster, &["wal_level=logical"]).await?;
    Ok(cluster)
}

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
    let cluster = decoding_pair().await?;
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

/// Writes rows until the standby has lasting copies of both slots, and some more.
async fn write_until_copied(cluster: &TestCluster) -> Result<()> {
    cluster.settled().await?;
    let sql = cluster.primary().await?.sql().await?;
    let standby = cluster.standbys().await?.first().context("no standby")?.sql().await?;
    let copies = "select count(*) from pg_replication_slots where synced and not temporary";
    eventually("copies of both slots", DEADLINE, async || {
        sql.run("insert into t default values; select pg_log_standby_snapshot()").await?;
        let copies: i64 = standby.value(copies, &[]).await?;
        Ok((copies == 2).then_some(()).ok_or(format!("{copies} copies")))
    })
    .await?;
    sql.run("insert into t select from generate_series(1, 100)").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_and_pg_recvlogical_miss_no_row() -> Result<()> {
    let mut cluster = decoding_pair().await?;
    let (workload, hosts) = (cluster.workload().await?, conninfo(&cluster) + " dbname=postgres");
    cluster.add_node(NodeOptions::default())?;
    let (sql, subscriber) = (cluster.primary().await?.sql().await?, cluster.node("node3")?);
    sql.run("create table t (id serial primary key); create publication p for table t").await?;
    for (slot, plugin) in [("orders", "pgoutput"), ("changes", "test_decoding")] {
        let options = format!("'{slot}', '{plugin}', failover => true");
        sql.run(&format!("select pg_create_logical_replication_slot({options})")).await?;
    }
    subscriber.init_by_hand("wal_retrieve_retry_interval = 200ms")?;
    subscriber.start_by_hand()?;
    let subscribe = format!(
        "create subscription orders connection '{hosts}' publication p \
         with (create_slot = false, copy_data = false)"
    );
    subscriber.sql_by_hand("postgres", &["create table t (id int primary key)", &subscribe])?;
    let changes = cluster.sandbox().dir("decoded")?.join("changes");
    let mut receiver = as_postgres("pg_recvlogical")?;
    receiver.args(["--start", "-S", "changes", "-F", "1", "-s", "1", "-d", &hosts, "-f"]);
    receiver.arg(&changes);
    let mut receiver = TestDaemon::start("receiver", receiver, &changes.with_extension("out"))?;

    write_until_copied(&cluster).await?;
    cluster.perform(&["switchover"]).await?;
    write_until_copied(&cluster).await?;
    let old = cluster.primary().await?;
    old.kill_both()?;
    cluster.settled().await?;
    old.start_keeper()?;
    write_until_copied(&cluster).await?;

    let all = "select id from t order by id";
    let written: Vec<i32> = cluster.primary().await?.sql().await?.column(all).await?;
    eventually("all rows at both consumers", DEADLINE, async || {
        let applied: Vec<i32> = subscriber.sql().await?.column(all).await?;
        let decoded = std::fs::read_to_string(&changes)?;
        let row = |id: &&i32| format!("public.t: INSERT: id[integer]:{id}\n");
        let missing = written.iter().find(|id| !decoded.contains(&row(id)));
        let state =
            format!("{} of {} applied, {missing:?} not decoded", applied.len(), written.len());
        Ok((applied == written && missing.is_none()).then_some(()).ok_or(state))
    })
    .await?;
    receiver.kill()?;
    subscriber.stop_by_hand()?;
    cluster.verdict(workload).await.map(drop)
}
