//! Settings of PostgreSQL for a whole formation. They take effect without a restart if possible, and are raised and
//! lowered in an order in which every node can start at any time.

use anyhow::{Context as _, Result, ensure};
use fsm::pgsettings::managed::why_refused;
use serde_json::Value;
use shared::api::GroupStatus;
use shared::event::GroupEvent;
use std::fs;
use tests::harness::cluster::node_of;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

/// The server's message if its settings are lower than its WAL requires.
const TOO_LITTLE: &str = "recovery aborted because of insufficient parameter settings";

/// Starts a cluster and waits until the monitor has the list of its servers' settings.
async fn start(nodes: usize) -> Result<TestCluster> {
    let cluster = TestCluster::start(nodes).await?;
    eventually("the monitor to know the settings", DEADLINE, async || {
        let answer = cluster.pgtandem(&["config", "set", "no_such_setting=1"]).await?;
        Ok(if answer.code == 1 { Ok(()) } else { Err(format!("{answer:?}")) })
    })
    .await?;
    Ok(cluster)
}

async fn live(node: &ClusterNode, name: &str) -> Result<String> {
    node.sql().await?.value("select current_setting($1)", &[&name]).await
}

async fn becomes(node: &ClusterNode, name: &str, expected: &str) -> Result<()> {
    let what = format!("{name} {expected} on {}", node.name());
    eventually(&what, DEADLINE, async || match live(node, name).await {
        Ok(value) if value == expected => Ok(Ok(())),
        Ok(value) => Ok(Err(value)),
        Err(error) => Ok(Err(format!("{error:#}"))),
    })
    .await
}

async fn shown(cluster: &TestCluster) -> Result<Value> {
    let answer = cluster.pgtandem(&["config", "show"]).await?;
    ensure!(answer.code == 0, "{answer:?}");
    Ok(answer.json)
}

fn of<'a>(shown: &'a Value, node: &str) -> Result<&'a Value> {
    let nodes = shown["nodes"].as_array().context("no nodes")?;
    nodes.iter().find(|found| found["name"] == node).with_context(|| format!("no {node}: {shown}"))
}

/// Settings that the keeper writes itself are rejected.
fn ours_are_refused(node: &ClusterNode) -> Result<()> {
    let text = fs::read_to_string(node.pgdata().join("pgtandem.conf"))?;
    let names = text.lines().filter(|line| !line.starts_with('#'));
    let names: Vec<_> =
        names.filter_map(|line| line.split_once(" = ")).map(|(name, _)| name).collect();
    ensure!(names.len() > 10, "{text}");
    // Operators may set those that the keeper only raises, and a certificate of their own.
    let is_open = |name: &str| {
        ["max_replication_slots", "wal_keep_size"].contains(&name) || name.starts_with("ssl")
    };
    for name in names.into_iter().filter(|name| !is_open(name)) {
        ensure!(why_refused(name).is_some(), "{name} may be set by operators");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn are_live_on_each_node() -> Result<()> {
    let cluster = start(2).await?;
    ours_are_refused(cluster.node("node1")?)?;
    let workload = cluster.workload().await?;
    cluster.perform(&["config", "set", "work_mem=8MB", "timezone=Asia/Tokyo"]).await?;
    // The command has waited for the change.
    for node in cluster.nodes() {
        ensure!(
            live(node, "work_mem").await? == "8MB" && live(node, "TimeZone").await? == "Asia/Tokyo"
        );
    }
    cluster.perform(&["config", "set", "work_mem=16MB", "--node", "node2"]).await?;
    let there = async |name| live(cluster.node(name)?, "work_mem").await;
    ensure!((there("node1").await?.as_str(), there("node2").await?.as_str()) == ("8MB", "16MB"));
    let json = shown(&cluster).await?;
    ensure!(json["values"]["work_mem"] == "8MB", "{json}");
    ensure!(of(&json, "node2")?["in_force"]["work_mem"] == "16MB", "{json}");
    // The values are already set.
    let revision = cluster.monitor().status().await?.revision;
    cluster.perform(&["config", "set", "work_mem=8MB"]).await?;
    ensure!(cluster.monitor().status().await?.revision == revision);

    // Rejected without any change.
    let before = shown(&cluster).await?;
    for (setting, code, reason) in [
        ("work_mem=1kB", 1, "bad_value"),
        ("work_mem=lots", 1, "bad_value"),
        ("work_men=8MB", 1, "unknown_setting"),
        ("synchronous_standby_names=", 3, "managed_setting"),
    ] {
        let answer = cluster.pgtandem(&["config", "set", "random_page_cost=2", setting]).await?;
        ensure!(answer.code == code && answer.text("reason") == reason, "{setting}: {answer:?}");
    }
    ensure!(shown(&cluster).await? == before);
    ensure!(live(cluster.node("node1")?, "random_page_cost").await? == "4");

    // Errors that only the server can detect are reported by the keepers, which keep the previous values.
    let answer = cluster.pgtandem(&["config", "set", "log_timezone=Nowhere/Land"]).await?;
    ensure!(
        answer.code == 3 && answer.text("reason").contains("keeps its previous settings"),
        "{answer:?}"
    );
    cluster.perform(&["config", "unset", "log_timezone"]).await?;

    cluster.perform(&["config", "unset", "work_mem", "timezone"]).await?;
    ensure!((there("node1").await?.as_str(), there("node2").await?.as_str()) == ("4MB", "16MB"));
    cluster.perform(&["config", "unset", "work_mem", "--node", "node2"]).await?;
    ensure!(there("node2").await? == "4MB");
    let refused = "the new settings were rejected";
    cluster.checks().expecting(refused, "log_timezone").of(workload).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_waits_for_a_restart_is_shown() -> Result<()> {
    let cluster = start(1).await?;
    let node = cluster.node("node1")?;
    cluster.perform(&["config", "set", "max_connections=150", "shared_buffers=64MB"]).await?;
    let json = shown(&cluster).await?;
    ensure!(
        of(&json, "node1")?["pending_restart"].as_array().is_some_and(|it| it.len() == 2),
        "{json}"
    );
    let warns = |status: &GroupStatus| {
        status.nodes.iter().any(|it| it.warnings.iter().any(|text| text.contains("shared_buffers")))
    };
    cluster.wait_until("a warning", warns).await?;
    node.restart_postgres().await?;
    becomes(node, "max_connections", "150").await?;
    becomes(node, "shared_buffers", "64MB").await?;
    cluster.wait_until("no warning", |status| !warns(status)).await?;
    cluster.settled().await?;
    cluster.checks().without_workload().await
}

/// Settings are raised and lowered under load, with restarts in the worst order and a failover in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_start_fails() -> Result<()> {
    let cluster = start(3).await?;
    let workload = cluster.workload().await?;
    let restart = async |name: &str| {
        let node = cluster.node(name)?;
        node.stop_keeper().await?;
        node.start_keeper()?;
        cluster.settled().await.map(drop)
    };
    // In this test, a restart must not cause a failover.
    cluster.perform(&["set", "formation", "restart-budget", "1min"]).await?;
    // The primary restarts first: it has to keep its value until the standbys have a higher one.
    let primary = cluster.primary().await?;
    cluster.perform(&["config", "set", "max_connections=200"]).await?;
    primary.restart_postgres().await?;
    becomes(primary, "max_connections", "100").await?;
    let waiting_for = eventually("the primary to say what it waits for", DEADLINE, async || {
        let waits = of(&shown(&cluster).await?, primary.name())?["waits"].to_string();
        Ok(if waits.contains("at least 200") { Ok(()) } else { Err(waits) })
    });
    waiting_for.await?;

    // One standby has been restarted when the primary fails; the others can follow any elected node.
    let standbys: Vec<_> = cluster.standbys().await?.into_iter().map(ClusterNode::name).collect();
    let [first, second] = standbys[..] else { anyhow::bail!("{standbys:?}") };
    restart(first).await?;
    becomes(cluster.node(first)?, "max_connections", "200").await?;
    cluster.perform(&["switchover", "--to", first]).await?;
    cluster.settled().await?;
    for node in cluster.nodes() {
        // Nodes that returned as standbys, or could not replay, have been started with the higher value.
        becomes(node, "max_connections", "200").await?;
    }
    cluster.settled().await?;
    workload.goes_on().await?;

    // Lowered again: a standby that restarts first keeps its value.
    cluster.perform(&["config", "set", "max_connections=120"]).await?;
    restart(second).await?;
    ensure!(live(cluster.node(second)?, "max_connections").await? == "200");
    let primary = cluster.primary().await?;
    primary.kill_both()?;
    cluster
        .wait_until("another primary", |status| {
            status.primary.as_ref().is_some_and(|name| name.as_str() != primary.name())
        })
        .await?;
    primary.start_keeper()?;
    cluster.settled().await?;
    // In place: after a hand-over, the next primary would have the same value.
    let now = cluster.primary().await?;
    now.restart_postgres().await?;
    becomes(now, "max_connections", "120").await?;
    for standby in cluster.nodes().iter().filter(|node| node.name() != now.name()) {
        // Once the WAL no longer requires more.
        let file = standby.pgdata().join("pgtandem.conf");
        let what = format!("the file of {} to say 120", standby.name());
        eventually(&what, DEADLINE, async || {
            let text = fs::read_to_string(&file)?;
            let lower = text.contains("max_connections = '120'");
            Ok(if lower { Ok(()) } else { Err(text) })
        })
        .await?;
        restart(standby.name()).await?;
    }
    for node in cluster.nodes() {
        becomes(node, "max_connections", "120").await?;
    }
    workload.goes_on().await?;
    for path in cluster.sandbox().logs() {
        let text = fs::read_to_string(&path)?;
        ensure!(!text.contains(TOO_LITTLE), "{}: {TOO_LITTLE}", path.display());
    }
    cluster.verdict(workload).await?;
    Ok(())
}

/// A node's warnings about settings that break a promise.
fn unsafe_settings(status: &GroupStatus, node: &ClusterNode) -> Vec<String> {
    let found = node_of(status, node.name()).map(|node| node.warnings.clone());
    found.unwrap_or_default().into_iter().filter(|text| text.contains(" is o")).collect()
}

/// Follows the advice in a node's warnings.
async fn obey(node: &ClusterNode, warnings: &[String]) -> Result<()> {
    let sql = node.sql().await?;
    let statements = warnings.iter().flat_map(|text| text.split('`').skip(1).step_by(2));
    for statement in statements {
        sql.run(statement).await.with_context(|| statement.to_owned())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn that_take_a_promise_away_are_named_until_they_are_taken_back() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let primary = cluster.primary().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    // The managed file overrides it, so there is no warning.
    let path = standby.pgdata().join("postgresql.conf");
    fs::write(&path, format!("fsync = off\n{}", fs::read_to_string(&path)?))?;
    standby.sql().await?.run("select pg_reload_conf()").await?;
    // A setting that overrides the managed file.
    let path = primary.pgdata().join("postgresql.conf");
    let before = fs::read_to_string(&path)?;
    fs::write(&path, format!("zero_damaged_pages = on\n{before}"))?;
    let sql = primary.sql().await?;
    for statement in [
        "alter system set synchronous_commit = off",
        "alter system set fsync = off",
        "create role \"Load\"",
        "alter role \"Load\" set synchronous_commit = off",
        "alter database postgres set synchronous_commit = off",
        "select pg_reload_conf()",
    ] {
        sql.run(statement).await?;
    }
    let expected = [
        "fsync is off by ALTER SYSTEM: ",
        "synchronous_commit is off for role \"Load\": ",
        "synchronous_commit is off for database postgres: ",
        "synchronous_commit is off by ALTER SYSTEM: ",
        &format!("zero_damaged_pages is on in {}, line 1: ", path.display()),
    ];
    let all = |status: &GroupStatus| {
        let found = unsafe_settings(status, primary);
        found.len() == expected.len()
            && found.iter().zip(expected).all(|(found, expected)| found.starts_with(expected))
    };
    let status = cluster.wait_until("a warning for each", all).await?;
    ensure!(unsafe_settings(&status, standby).is_empty(), "{status:?}");
    ensure!(live(standby, "fsync").await? == "on");

    fs::write(&path, before)?;
    obey(primary, &unsafe_settings(&status, primary)).await?;
    let none = |status: &GroupStatus| unsafe_settings(status, primary).is_empty();
    cluster.wait_until("no warning", none).await?;
    // The changes since then are flushed.
    let log = primary.keeper_log()?;
    ensure!(log.contains("fsync was off"), "{log}");
    cluster.settled().await?;
    cluster.checks().without_workload().await
}

/// Commits that were acknowledged before they were on any disk may be lost with the primary. Its successor does not
/// claim to have them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_claims_only_what_commits_waited_for() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    let primary = cluster.primary().await?;
    let sql = primary.sql().await?;
    sql.run("alter system set synchronous_commit = off").await?;
    sql.run("select pg_reload_conf()").await?;
    let warned = |status: &GroupStatus| !unsafe_settings(status, primary).is_empty();
    cluster.wait_until("the warning", warned).await?;
    primary.kill_both()?;
    let another = |status: &GroupStatus| {
        status.primary.as_ref().is_some_and(|name| name.as_str() != primary.name())
    };
    cluster.wait_until("another primary", another).await?;
    let events = cluster.monitor().events(0).await?;
    let is_election = |event: &&GroupEvent| event.kind == "phase" && event.rule == "elected";
    let waiting_for = &events.iter().find(is_election).context("no election")?.reason;
    ensure!(waiting_for.contains("every commit that waited for a standby"), "{waiting_for}");
    ensure!(waiting_for.contains("synchronous_commit is off on"), "{waiting_for}");
    primary.start_keeper()?;
    cluster.settled().await?;
    cluster.checks().accepting_loss().of(workload).await.map(drop)
}
