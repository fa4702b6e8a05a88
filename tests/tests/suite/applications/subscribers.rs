//! Rules 34 and 35: a subscription confirms to its publisher only what a standby has.

use super::closed_servers::is_closed;
use super::held_commits::{CANCEL, TERMINATE, check_says, pair, pg_ctl, roles, waits};
use super::neighbours::{exists, hold_promotion};
use crate::operations::in_force::has_event;
use anyhow::{Result, ensure};
use shared::api::{GroupStatus, HealthLevel};
use tests::harness::TestCluster;
use tests::harness::sql::SqlSession;

const WAITER: &str = "select pid from pg_stat_activity \
                       where wait_event = 'SyncRep' and backend_type ^@ 'logical replication'";
const INSERT: &str = "insert into orders values (1)";
const PREPARES: &str = "max_prepared_transactions=1";
const STREAMS: &str = "select active from pg_replication_slots where slot_name = 'orders'";

fn is_confirmed(lsn: &str) -> String {
    format!(
        "select confirmed_flush_lsn >= '{lsn}' from pg_replication_slots where slot_name = 'orders'"
    )
}

/// A subscriber, its publisher, and a session on that.
async fn subscribed() -> Result<(TestCluster, TestCluster, SqlSession)> {
    let (cluster, publisher) = tokio::try_join!(
        pair(&[PREPARES, "log_min_messages=error"]),
        pair(&[PREPARES, "wal_level=logical", "wal_sender_timeout=6s"])
    )?;
    let source = publisher.primary().await?;
    let published = source.sql().await?;
    published.run("create publication orders for table orders").await?;
    let subscribe = format!(
        "create subscription orders connection 'host=127.0.0.1 port={} user=postgres' \
         publication orders with (copy_data = false, two_phase = on)",
        source.port()
    );
    cluster.primary().await?.sql().await?.run(&subscribe).await?;
    Ok((cluster, publisher, published))
}

/// Returns the end of the publisher's log, and the worker that waits with this statement.
async fn publish(
    published: &SqlSession,
    statement: &str,
    subscriber: &SqlSession,
) -> Result<(String, i32)> {
    published.run(statement).await?;
    let end = published.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
    subscriber.wait_until(&format!("select exists ({WAITER})")).await?;
    Ok((end, subscriber.value(WAITER, &[]).await?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_worker_confirms_nothing() -> Result<()> {
    interrupt(None, INSERT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nor_does_it_confirm_a_prepared_transaction() -> Result<()> {
    let prepare = format!("begin; {INSERT}; prepare transaction 'one'");
    interrupt(Some(&prepare), "commit prepared 'one'").await
}

/// The keeper cannot change the subscription's `synchronous_commit`, as in the moment before it has found a new one.
async fn interrupt(prepare: Option<&str>, commit: &str) -> Result<()> {
    let (cluster, publisher, published) = subscribed().await?;
    let (primary, standby) = roles(&cluster).await?;
    let sql = primary.sql().await?;
    let locker = primary.sql().await?;
    let reset = "alter subscription orders set (synchronous_commit = off); commit; \
                 begin; lock pg_subscription in share mode";
    sql.wait_until("select subsynccommit = 'on' and subtwophasestate = 'e' from pg_subscription")
        .await?;
    locker.run(&format!("begin; {reset}")).await?;
    if let Some(prepare) = prepare {
        published.run(prepare).await?;
        let end: String = published.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
        published.wait_until(&is_confirmed(&end)).await?;
    }
    standby.kill_all()?;
    let (end, worker) = publish(&published, commit, &sql).await?;
    for function in [CANCEL, TERMINATE] {
        sql.run(&format!("select {function}({worker})")).await?;
        sql.wait_until(&waits(worker)).await?;
    }
    // The publisher gives up a worker that does not answer.
    published.wait_until(&format!("select not ({STREAMS})")).await?;
    ensure!(!published.value::<bool>(&is_confirmed(&end), &[]).await?, "it is confirmed");
    ensure!(sql.value::<bool>(&waits(worker), &[]).await?);
    ensure!(sql.value::<i64>("select count(*) from orders", &[]).await? == 0);
    locker.run("rollback").await?;
    standby.start_keeper()?;
    published.wait_until(&is_confirmed(&end)).await?;
    publisher.pass()?;
    cluster.pass()
}

/// The worker would confirm the transaction that it is committing: at the death of the postmaster, and after the restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_subscriber_confirms_nothing_too_early() -> Result<()> {
    let (cluster, publisher, published) = subscribed().await?;
    let (primary, standby) = roles(&cluster).await?;
    standby.kill_all()?;
    let (end, _) = publish(&published, INSERT, &primary.sql().await?).await?;
    primary.crash_postgres().await?;
    is_closed(&cluster, primary).await?;
    let applied = "select remote_lsn::text from pg_replication_origin_status";
    let applied = primary.ask_as_owner(applied).await?;
    // One whole life of a worker.
    published.wait_until(STREAMS).await?;
    published.wait_until(&format!("select not ({STREAMS})")).await?;
    ensure!(!published.value::<bool>(&is_confirmed(&applied), &[]).await?, "it is confirmed");
    standby.start_keeper()?;
    published.wait_until(&is_confirmed(&end)).await?;
    publisher.pass()?;
    cluster.pass()
}

/// The publisher does not send the first row again, so the second one would follow a gap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accepted_loss_ends_the_subscription() -> Result<()> {
    accept_a_loss(false).await
}

/// The second election needs no consent, and its promotion continues the timeline of the first one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accepted_loss_ends_it_also_after_an_interrupted_promotion() -> Result<()> {
    accept_a_loss(true).await
}

async fn accept_a_loss(is_interrupted: bool) -> Result<()> {
    let (cluster, publisher, published) = subscribed().await?;
    let (primary, standby) = roles(&cluster).await?;
    let held = if is_interrupted { Some(hold_promotion(&cluster, standby).await?) } else { None };
    cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
    standby.kill_all()?;
    cluster.wait_until("asynchronous commits", |status| status.sync.required == 0).await?;
    published.run(INSERT).await?;
    let end: String = published.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
    published.wait_until(&is_confirmed(&end)).await?;
    primary.kill_all()?;
    standby.start_keeper()?;
    let is_back = |status: &GroupStatus| {
        let node = status.nodes.iter().find(|it| it.name.as_str() == standby.name());
        !status.writable && node.is_some_and(|it| it.health == HealthLevel::Ok)
    };
    cluster.wait_until("the standby", is_back).await?;
    let failover = ["failover", "--allow-data-loss", "--fenced"];
    if let Some(held) = held {
        ensure!(cluster.pgtandem(&[&failover[..], &["--no-wait"]].concat()).await?.code == 0);
        exists(&held).await?;
        standby.kill_all()?;
        standby.start_keeper()?;
    } else {
        cluster.perform(&failover).await?;
    }
    has_event(&cluster, "stay off until you turn them on: orders in database postgres").await?;
    let sql = standby.sql().await?;
    ensure!(!sql.value::<bool>("select subenabled from pg_subscription", &[]).await?);
    published.wait_until(&format!("select not ({STREAMS})")).await?;
    publisher.pass()?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_workers_lack_the_library_is_named() -> Result<()> {
    let cluster = pair(&[]).await?;
    cluster.perform(&["set", "formation", "hold-commits", "false"]).await?;
    ensure!(cluster.pgtandem(&["restart", "--all"]).await?.code == 0);
    cluster.perform(&["set", "formation", "hold-commits", "default"]).await?;
    let subscribe =
        "create subscription s connection 'dbname=none' publication p with (connect = false)";
    cluster.primary().await?.sql().await?.run(subscribe).await?;
    check_says(&cluster, "which subscriptions need; run `pgtandem restart --all`").await?;
    ensure!(cluster.pgtandem(&["restart", "--all"]).await?.code == 0);
    cluster.settled().await?;
    let answer = cluster.pgtandem_as_text(&["check"]).await?;
    ensure!(!answer.stdout.contains("holds commits"), "{answer:?}");

    // The keeper would race with the start.
    let (_, standby) = roles(&cluster).await?;
    cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
    cluster.perform(&["maintenance", "on", standby.name()]).await?;
    ensure!(pg_ctl(standby, "restart")?);
    cluster.perform(&["maintenance", "off", standby.name()]).await?;
    has_event(&cluster, "without the library that its subscriptions need").await?;
    cluster.pass()
}
