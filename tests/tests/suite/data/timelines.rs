//! The group's history, and timelines from manual promotions.

use anyhow::{Context as _, Result, ensure};
use postgres::datadir::DataDir;
use postgres::owner::SystemUser;
use postgres::segment;
use shared::api::{GroupTimelines, NodeStatus, TimelineState};
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use shared::state::NodeState;
use std::fs;
use std::path::Path;
use std::process::Command;
use tests::harness::cluster::node_of;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

async fn timelines(cluster: &TestCluster) -> Result<GroupTimelines> {
    let answer = cluster.pgtandem(&["timelines"]).await?;
    ensure!(answer.code == 0, "{answer:?}");
    serde_json::from_value(answer.json).context(answer.stdout)
}

/// Each change of the primary has its timeline, with the rule that caused it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn show_each_primary_and_the_rule() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let first = cluster.primary().await?.name().to_owned();
    cluster.perform(&["switchover"]).await?;
    cluster.settled().await?;
    let second = cluster.primary().await?;
    second.kill_both()?;
    let third = |status: &shared::api::GroupStatus| status.epoch.0 == 3 && status.writable;
    cluster.wait_until("a third primary", third).await?;
    second.start_keeper()?;
    cluster.settled().await?;
    let third = cluster.primary().await?.name().to_owned();
    let follows = |node: &NodeStatus| node.timeline == Some(TimelineId(5));
    cluster
        .wait_until("all on the new timeline", |status| status.nodes.iter().all(follows))
        .await?;

    let shown = timelines(&cluster).await?;
    let seen: Vec<_> = shown
        .timelines
        .iter()
        .map(|t| {
            let primary = t.primary.as_ref().map_or_default(ToString::to_string);
            (t.timeline.0, t.state, primary, t.rule.clone().unwrap_or_default())
        })
        .collect();
    let row = |number, state, primary: &str, rule: &str| {
        (number, state, primary.to_owned(), rule.to_owned())
    };
    let expected = [
        row(1, TimelineState::Passed, &first, "birth"),
        row(3, TimelineState::Passed, second.name(), "switchover"),
        row(5, TimelineState::Present, &third, "primary-dead"),
    ];
    ensure!(seen == expected, "{shown:?}");
    ensure!(
        shown.timelines.iter().all(|t| t.since >= t.decided_at && t.since.is_some()),
        "{shown:?}"
    );
    let newest = shown.timelines.last().context("none")?;
    ensure!(newest.parent == Some(TimelineId(3)) && newest.fork_lsn.is_some(), "{newest:?}");
    ensure!(newest.nodes.len() == 3 && shown.strays.is_empty(), "{shown:?}");
    ensure!(newest.reason.as_ref().is_some_and(|text| text.contains("failed")), "{newest:?}");
    cluster.verdict(workload).await?;
    Ok(())
}

/// Kills a standby, and leaves the files that a promotion writes before its first record.
async fn die_in_a_promotion(node: &ClusterNode) -> Result<()> {
    node.freeze_keeper()?;
    let sql = node.sql().await?;
    sql.run("select pg_wal_replay_pause()").await?;
    eventually("a paused replay", DEADLINE, async || {
        let state: String = sql.value("select pg_get_wal_replay_pause_state()", &[]).await?;
        Ok(if state == "paused" { Ok(()) } else { Err(state) })
    })
    .await?;
    let fork: String = sql.value("select pg_last_wal_replay_lsn()::text", &[]).await?;
    let fork: Lsn = fork.parse()?;
    let size = "select bytes_per_wal_segment::int8 from pg_control_init()";
    let size = u64::try_from(sql.value::<i64>(size, &[]).await?)?;
    node.kill_all()?;
    let dir = DataDir::new(node.pgdata());
    let owner = SystemUser::by_name("postgres")?;
    let segment = |id| dir.wal_dir().join(segment::name(TimelineId(id), fork, size));
    let mut wal = fs::read(segment(1))?;
    wal.truncate(usize::try_from(fork.0 % size)?);
    wal.resize(usize::try_from(size)?, 0);
    dir.write(segment(2), &wal, &owner)?;
    let history = format!("1\t{fork}\tno recovery target specified\n");
    dir.write(dir.wal_dir().join("00000002.history"), history.as_bytes(), &owner)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_without_a_record_costs_no_copy() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let node = *cluster.standbys().await?.first().context("no standby")?;
    let directory = node.pgdata_inode()?;
    die_in_a_promotion(node).await?;
    let workload = cluster.workload().await?;
    node.start_keeper()?;
    eventually("the end of its timeline", DEADLINE, async || {
        let is_there = node.pgdata().join("pg_wal/00000002.history").exists();
        Ok(if is_there { Err("the history file is there".to_owned()) } else { Ok(()) })
    })
    .await?;
    cluster.settled().await?;
    ensure!(node.pgdata_inode()? == directory, "it was copied");
    cluster.perform(&["switchover", node.name()]).await?;
    cluster.settled().await?;
    cluster.verdict(workload).await.map(drop)
}

/// Puts a node into maintenance, promotes it manually, and writes to it.
async fn promoted_by_hand(cluster: &TestCluster, node: &ClusterNode) -> Result<()> {
    cluster.perform(&["maintenance", "on", node.name()]).await?;
    cluster.settled().await?;
    node.kill_keeper()?;
    let sql = node.sql().await?;
    sql.run("select pg_promote()").await?;
    // Its synchronous standbys are not connected.
    sql.run("set synchronous_commit = local; create table made_by_hand (id int)").await?;
    drop(sql);
    node.start_keeper()?;
    let stopped = |node: &NodeStatus| !node.pg_running && node.timeline == Some(TimelineId(2));
    cluster.wait_for_node(node.name(), "stopped by its keeper", stopped).await?;
    eventually("a timeline of its own", DEADLINE, async || {
        let shown = timelines(cluster).await?;
        let is_there = shown.strays.iter().any(|stray| stray.node.as_str() == node.name());
        Ok(if is_there { Ok(()) } else { Err(format!("{shown:?}")) })
    })
    .await
}

/// The accepted timeline becomes the group's, although a serving primary has more WAL. The other nodes discard their
/// WAL after the fork and follow.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_a_manual_promotion_is_accepted() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let (old, workload) = (cluster.primary().await?, cluster.workload().await?);
    let standbys = cluster.standbys().await?;
    let chosen = *standbys.first().context("no standby")?;
    chosen.catches_up_with(old).await?;
    promoted_by_hand(&cluster, chosen).await?;
    old.sql().await?.run("create table given_up (id int)").await?;

    let stray = eventually("what would be given up", DEADLINE, async || {
        let shown = timelines(&cluster).await?;
        let stray = shown.strays.into_iter().next().context("no node has strayed")?;
        let lost = stray.would_give_up.iter().find(|(name, _)| name.as_str() == old.name());
        let is_measured = lost.is_some_and(|(_, bytes)| *bytes > 0);
        Ok(if is_measured { Ok(stray) } else { Err(format!("{stray:?}")) })
    });
    let stray = stray.await?;
    ensure!((stray.timeline, stray.parent) == (TimelineId(2), TimelineId(1)), "{stray:?}");
    let none = cluster.refused(&["accept", "timeline", "99", "--reason", "x"]).await?;
    ensure!(none == "unknown_timeline", "{none}");
    cluster.perform(&["accept", "timeline", "1", "--reason", "it is the present one"]).await?;
    ensure!(cluster.primary().await?.name() == old.name(), "that changed something");

    let result =
        cluster.perform(&["accept", "timeline", "2", "--reason", "it has the orders"]).await?;
    ensure!(result.new_primary.is_some_and(|name| name.as_str() == chosen.name()));
    let status = cluster.settled().await?;
    let state = node_of(&status, old.name()).map(|node| node.reported_state);
    ensure!(state == Some(NodeState::Secondary), "{state:?}");
    for node in cluster.nodes() {
        let tables =
            "select relname::text from pg_class where relname in ('made_by_hand', 'given_up')";
        eventually(&format!("{} with what was accepted", node.name()), DEADLINE, async || {
            let tables: Vec<String> = node.sql().await?.column(tables).await?;
            Ok(if tables == ["made_by_hand"] { Ok(()) } else { Err(format!("{tables:?}")) })
        })
        .await?;
    }

    let shown = timelines(&cluster).await?;
    let numbers: Vec<_> = shown.timelines.iter().map(|t| (t.timeline.0, t.accepted)).collect();
    ensure!(numbers == [(1, false), (2, true), (4, false)], "{shown:?}");
    ensure!(shown.strays.is_empty(), "{shown:?}");
    let events = cluster.monitor().events(0).await?;
    let accepted = events.iter().find(|event| event.reason.contains("it has the orders"));
    let accepted = accepted.context("no event")?;
    ensure!(accepted.evidence["given_up"][0]["bytes"].as_u64() > Some(0), "{accepted:?}");
    let again = cluster.refused(&["accept", "timeline", "2", "--reason", "again"]).await?;
    ensure!(again == "is_known", "{again}");
    cluster.perform(&["switchover", "--to", old.name()]).await?;
    cluster.checks().accepting_loss().of(workload).await.map(drop)
}

/// Restores a node manually to a point before a mistake, from a copy of its own data and its peer's WAL.
async fn restored_to_before_a_mistake(
    cluster: &TestCluster,
    node: &ClusterNode,
    peer: &ClusterNode,
) -> Result<()> {
    peer.sql().await?.run("create table t (x text); insert into t values ('kept')").await?;
    let (data, kept) = (node.pgdata(), node.dir().join("kept"));
    let maintenance = ["maintenance", "on", node.name()];
    cluster.perform(&maintenance).await?;
    copy(&data, &kept)?;
    cluster.perform(&["maintenance", "off", node.name()]).await?;
    cluster.settled().await?;
    let sql = peer.sql().await?;
    for statement in [
        "select pg_create_restore_point('before')",
        "insert into t values ('mistake')",
        "select pg_switch_wal()",
    ] {
        sql.run(statement).await?;
    }
    cluster.settled().await?;
    cluster.perform(&maintenance).await?;
    node.stop_keeper().await?;
    fs::remove_dir_all(&data)?;
    copy(&kept, &data)?;
    let wal = peer.pgdata().join("pg_wal").display().to_string();
    let settings = format!(
        "\nprimary_conninfo = ''\nrestore_command = 'cp {wal}/%f %p'\n\
         recovery_target_name = 'before'\nrecovery_target_action = promote\n"
    );
    let auto = data.join("postgresql.auto.conf");
    fs::write(&auto, fs::read_to_string(&auto)? + &settings)?;
    fs::rename(data.join("standby.signal"), data.join("recovery.signal"))?;
    node.start_by_hand()?;
    eventually("the end of the recovery", DEADLINE, async || {
        let recovers: bool = node.sql().await?.value("select pg_is_in_recovery()", &[]).await?;
        Ok(if recovers { Err("it recovers".to_owned()) } else { Ok(()) })
    })
    .await?;
    node.stop_by_hand()?;
    node.start_keeper()
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    ensure!(status.success(), "cp: {status}");
    Ok(())
}

/// The advice of `timelines` leads to one election, and the other node follows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_point_in_time_restore_is_accepted() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let (before, workload) = (cluster.settled().await?, cluster.workload().await?);
    let (peer, standbys) = (cluster.primary().await?, cluster.standbys().await?);
    let node = *standbys.first().context("no standby")?;
    restored_to_before_a_mistake(&cluster, node, peer).await?;
    let stray = eventually("a timeline of its own", DEADLINE, async || {
        let shown = timelines(&cluster).await?;
        Ok(shown.strays.first().map(|stray| stray.timeline).ok_or_else(|| format!("{shown:?}")))
    });
    let timeline = stray.await?.to_string();
    let accept = ["accept", "timeline", &timeline, "--reason", "before the mistake"];
    cluster.perform(&accept).await?;
    let after = cluster.settled().await?;
    let elections = after.epoch.0 - before.epoch.0;
    // The accepted timeline has an epoch, and its promotion has the next.
    ensure!(elections <= 2, "{elections} epochs");
    for node in cluster.nodes() {
        let rows: Vec<String> = node.sql().await?.column("select x from t").await?;
        ensure!(rows == ["kept"], "{}: {rows:?}", node.name());
    }
    cluster.checks().accepting_loss().of(workload).await.map(drop)
}
