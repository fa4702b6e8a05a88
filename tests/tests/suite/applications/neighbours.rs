//! pgtandem beside archives, backup tools and subscribers that it does not manage.

use crate::operations::in_force::has_event;
use anyhow::{Context as _, Result, bail, ensure};
use shared::api::GroupStatus;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tests::harness::process::TestDaemon;
use tests::harness::scratch::{as_postgres, program_as_postgres, run};
use tests::harness::sql::SqlSession;
use tests::harness::wait::{DEADLINE, eventually, eventually_every};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

async fn configured(nodes: usize, settings: &[&str]) -> Result<TestCluster> {
    let cluster = TestCluster::start(nodes).await?;
    configure(&cluster, settings).await?;
    Ok(cluster)
}

pub async fn configure(cluster: &TestCluster, settings: &[&str]) -> Result<()> {
    cluster.perform(&[&["config", "set"], settings].concat()).await?;
    let restarted = cluster.pgtandem(&["restart", "--all"]).await?;
    ensure!(restarted.code == 0, "{restarted:?}");
    cluster.settled().await.map(drop)
}

/// The primary among the nodes that run now.
pub fn conninfo(cluster: &TestCluster) -> String {
    let ports: Vec<_> = cluster
        .nodes()
        .iter()
        .filter(|node| node.is_up())
        .map(|node| node.port().to_string())
        .collect();
    let hosts = vec!["127.0.0.1"; ports.len()].join(",");
    format!("host={hosts} port={} user=postgres target_session_attrs=primary", ports.join(","))
}

/// Writes 100 rows, and returns the segment that has them.
pub async fn write(cluster: &TestCluster) -> Result<String> {
    let sql = cluster.primary().await?.sql().await?;
    sql.run("create table if not exists t (a int); insert into t select generate_series(1, 100)")
        .await?;
    sql.value("select pg_walfile_name(pg_switch_wal())", &[]).await
}

/// A switchover and a failover, with rows before and after each. `is_stored` waits for a segment.
async fn change_twice(
    cluster: &TestCluster,
    is_stored: impl AsyncFn(&str) -> Result<()>,
) -> Result<()> {
    is_stored(&write(cluster).await?).await?;
    cluster.perform(&["switchover"]).await?;
    cluster.settled().await?;
    is_stored(&write(cluster).await?).await?;
    let old = cluster.primary().await?;
    old.kill_both()?;
    cluster.settled().await?;
    old.start_keeper()?;
    cluster.settled().await?;
    is_stored(&write(cluster).await?).await
}

pub async fn exists(path: &Path) -> Result<()> {
    let look = async || Ok(path.exists().then_some(()).ok_or_else(String::new));
    eventually(&path.display().to_string(), DEADLINE, look).await
}

pub fn back_up(from: &ClusterNode, to: &ClusterNode) -> Result<()> {
    let mut backup = as_postgres("pg_basebackup")?;
    backup.args(["-h", "127.0.0.1", "-U", "postgres", "-c", "fast", "-N", "-p"]);
    backup.arg(from.port().to_string()).arg("-D").arg(to.pgdata());
    run(backup)
}

/// Recovers the data directory of a node without a keeper, and checks that it has the rows of [`change_twice`].
pub async fn restores(node: &ClusterNode, settings: &str) -> Result<()> {
    let (port, sockets) = (node.port(), node.socket_dir());
    let auto = node.pgdata().join("postgresql.auto.conf");
    let own = format!(
        "{}port = {port}\nunix_socket_directories = '{}'\nssl = off\narchive_mode = off\n\
         synchronous_standby_names = ''\n{settings}\n",
        fs::read_to_string(&auto)?,
        sockets.display()
    );
    fs::write(auto, own)?;
    fs::write(node.pgdata().join("recovery.signal"), "")?;
    node.start_by_hand()?;
    let sql = node.sql().await?;
    sql.wait_until("select not pg_is_in_recovery()").await?;
    let rows: i64 = sql.value("select count(*) from t", &[]).await?;
    node.stop_by_hand()?;
    ensure!(rows == 300, "the restore has {rows} of 300 rows");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_restore_from_an_archive_command_has_all_rows() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    cluster.add_node(NodeOptions::default())?;
    let archive = cluster.sandbox().dir("archive")?;
    let dir = archive.display();
    let command = format!("archive_command=test -f {dir}/%f || cp %p {dir}/%f");
    configure(&cluster, &["archive_mode=on", &command]).await?;
    let spare = cluster.node("node4")?;
    back_up(cluster.primary().await?, spare)?;
    change_twice(&cluster, async |segment| exists(&archive.join(segment)).await).await?;
    restores(spare, &format!("restore_command = 'cp {dir}/%f %p'")).await?;
    cluster.verdict(workload).await.map(drop)
}

/// The next promotion of this node hangs after its first record. Returns the file that shows it.
pub async fn hold_promotion(cluster: &TestCluster, node: &ClusterNode) -> Result<PathBuf> {
    let held = cluster.sandbox().dir("hold")?.join("held");
    let hold = format!("test -f {0} || (touch {0}; sleep 600)", held.display());
    let sql = node.sql().await?;
    sql.run(&format!("alter system set recovery_end_command = '{hold}'")).await?;
    sql.run("select pg_reload_conf()").await?;
    Ok(held)
}

/// A failover whose candidate dies at the end of its recovery, and is elected again.
async fn interrupt_a_promotion(cluster: &TestCluster) -> Result<()> {
    let old = cluster.primary().await?;
    let [next, other] = cluster.standbys().await?[..] else { bail!("not two standbys") };
    cluster.perform(&["set", "node", other.name(), "candidate-priority", "0"]).await?;
    next.catches_up_with(old).await?;
    let held = hold_promotion(cluster, next).await?;
    let epoch = cluster.settled().await?.epoch;
    old.kill_all()?;
    exists(&held).await?;
    next.kill_all()?;
    next.start_keeper()?;
    let is_elected = |status: &GroupStatus| status.epoch > epoch.next() && status.writable;
    cluster.wait_until("a second promotion", is_elected).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_restore_passes_an_interrupted_promotion() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    cluster.add_node(NodeOptions::default())?;
    let archive = cluster.sandbox().dir("archive")?;
    let dir = archive.display();
    let command = format!("archive_command=test -f {dir}/%f || cp %p {dir}/%f");
    configure(&cluster, &["archive_mode=on", &command]).await?;
    let spare = cluster.node("node4")?;
    back_up(cluster.primary().await?, spare)?;
    exists(&archive.join(write(&cluster).await?)).await?;
    interrupt_a_promotion(&cluster).await?;
    write(&cluster).await?;
    exists(&archive.join(write(&cluster).await?)).await?;
    restores(spare, &format!("restore_command = 'cp {dir}/%f %p'")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_file_of_an_interrupted_promotion_does_not_hold_up_the_archive() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let archive = cluster.sandbox().dir("archive")?;
    let command = format!("archive_command=test ! -f {0}/%f && cp %p {0}/%f", archive.display());
    configure(&cluster, &["archive_mode=on", &command]).await?;
    let last = write(&cluster).await?;
    exists(&archive.join(&last)).await?;
    let skipped = u32::from_str_radix(last.get(..8).context("no segment")?, 16)? + 1;
    fs::write(archive.join(format!("{skipped:08X}.history")), "1\t0/1000000\tby hand\n")?;
    interrupt_a_promotion(&cluster).await?;
    let first = archive.join(write(&cluster).await?);
    // Without new segments the archiver tries once a minute.
    eventually_every(Duration::from_secs(3), "archived WAL", DEADLINE * 2, async || {
        write(&cluster).await?;
        Ok(first.exists().then_some(()).ok_or_else(String::new))
    })
    .await
}

/// Waits until each running node has the slot.
async fn follows(cluster: &TestCluster, slot: &str) -> Result<()> {
    let query =
        format!("select exists (select from pg_replication_slots where slot_name = '{slot}')");
    for node in cluster.nodes().iter().filter(|node| node.is_up()) {
        node.sql().await?.wait_until(&query).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_restore_from_pg_receivewal_has_all_rows() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    cluster.add_node(NodeOptions::default())?;
    let spare = cluster.node("node4")?;
    let (first, archive) = (cluster.primary().await?, cluster.sandbox().dir("archive")?);
    first.sql().await?.run("select pg_create_physical_replication_slot('wal', true)").await?;
    let mut receiver = as_postgres("pg_receivewal")?;
    receiver.args(["-S", "wal", "-d", &conninfo(&cluster), "-D"]).arg(&archive);
    let mut receiver = TestDaemon::start("receiver", receiver, &archive.with_extension("out"))?;
    back_up(first, spare)?;
    let is_stored = async |segment: &str| {
        follows(&cluster, "wal").await?;
        exists(&archive.join(segment)).await
    };
    change_twice(&cluster, is_stored).await?;
    for node in cluster.nodes().iter().filter(|node| node.is_up()) {
        ensure!(
            !node.keeper_log()?.contains("dropped the copy"),
            "{} gave up the slot",
            node.name()
        );
    }
    receiver.kill()?;
    let sql = cluster.primary().await?.sql().await?;
    restores(spare, &format!("restore_command = 'cp {}/%f %p'", archive.display())).await?;

    let standby = cluster.standbys().await?.into_iter().next();
    let standby = standby.context("no standby")?.sql().await?;
    standby.run("select pg_create_physical_replication_slot('own', true)").await?;
    crate::data::set_back::warns(cluster.monitor(), "slot own retains WAL").await?;
    sql.wait_until("select not active from pg_replication_slots where slot_name = 'wal'").await?;
    sql.run("select pg_drop_replication_slot('wal')").await?;
    let foreign = "select string_agg(slot_name, ',') = 'own' from pg_replication_slots \
                   where slot_name not like 'pgtandem%'";
    standby.wait_until(foreign).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_does_not_return_after_a_change_of_the_primary_is_named() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    let sql = cluster.primary().await?.sql().await?;
    sql.run("select pg_create_physical_replication_slot('wal', true)").await?;
    follows(&cluster, "wal").await?;
    cluster.perform(&["switchover"]).await?;
    let is_named = |status: &GroupStatus| {
        let mut warnings = status.nodes.iter().flat_map(|node| &node.warnings);
        warnings.any(|text| text.contains("slot wal has streamed nothing"))
    };
    cluster.wait_until("a warning", is_named).await?;
    let archive = cluster.sandbox().dir("archive")?;
    let mut receiver = as_postgres("pg_receivewal")?;
    receiver.args(["-S", "wal", "-d", &conninfo(&cluster), "-D"]).arg(&archive);
    let mut receiver = TestDaemon::start("receiver", receiver, &archive.with_extension("out"))?;
    cluster.wait_until("no warning", |status| !is_named(status)).await?;
    receiver.kill()?;
    cluster.verdict(workload).await.map(drop)
}

/// With a stream, even one from a standby without a slot, no timeline number is left out. So the next primary takes the same number as
/// a standby that was promoted by hand.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_by_hand_with_the_number_of_the_primary_is_undone() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let [next, stray] = cluster.standbys().await?[..] else { bail!("not two standbys") };
    let archive = cluster.sandbox().dir("archive")?;
    let mut receiver = as_postgres("pg_receivewal")?;
    receiver.args(["-h", "127.0.0.1", "-U", "postgres", "-p", &next.port().to_string()]);
    receiver.arg("-D").arg(&archive);
    let mut receiver = TestDaemon::start("receiver", receiver, &archive.with_extension("out"))?;
    let streams = "select count(*) = 1 from pg_stat_replication where state = 'streaming'";
    next.sql().await?.wait_until(streams).await?;
    // Its answer needs a new report.
    cluster.pgtandem(&["check"]).await?;
    stray.freeze_keeper()?;
    let sql = stray.sql().await?;
    sql.run("select pg_promote()").await?;
    sql.run("set synchronous_commit = local; create table made_by_hand (id int)").await?;
    let done = cluster.pgtandem(&["switchover", next.name()]).await?;
    ensure!(done.code == 0 && !done.stdout.contains("writes wait"), "{done:?}");
    exists(&archive.join("00000002.history")).await?;
    receiver.kill()?;
    stray.thaw_keeper()?;
    has_event(&cluster, "promoted outside pgtandem, so what was written").await?;
    cluster.settled().await?;
    stray.sql().await?.wait_until("select to_regclass('made_by_hand') is null").await?;
    cluster.verdict(workload).await.map(drop)
}

/// The archive has a history file of the number that the switchover leaves out, and the command replaces no file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_history_file_does_not_hold_up_the_archive() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let (workload, archive) = (cluster.workload().await?, cluster.sandbox().dir("archive")?);
    let command = format!(
        "archive_command=touch {0}/%f.tried; test ! -f {0}/%f && cp %p {0}/%f",
        archive.display()
    );
    configure(&cluster, &["archive_mode=on", &command]).await?;
    let timeline = u32::from_str_radix(write(&cluster).await?.get(..8).context("no segment")?, 16)?;
    let [file, own] = [1, 2].map(|more| format!("{:08X}.history", timeline + more));
    super::own_archive::is_noted(&cluster).await?;
    fs::write(archive.join(&file), "1\t0/1000000\tby hand\n")?;
    // The new timeline's own file is rejected at first, so that the skipped one gets ahead of it.
    fs::write(archive.join(&own), "")?;
    cluster.perform(&["switchover"]).await?;
    write(&cluster).await?;
    exists(&archive.join(format!("{file}.tried"))).await?;
    fs::remove_file(archive.join(&own))?;
    // Without new segments the archiver tries once a minute.
    eventually_every(Duration::from_secs(3), "its event", DEADLINE * 2, async || {
        write(&cluster).await?;
        let events = cluster.pgtandem(&["events", "--count", "200"]).await?.stdout;
        Ok(if events.contains(&format!("archive_command rejects {file}")) {
            Ok(())
        } else {
            Err(events)
        })
    })
    .await?;
    exists(&archive.join(own)).await?;
    exists(&archive.join(write(&cluster).await?)).await?;
    cluster.verdict(workload).await.map(drop)
}

/// Barman streams through a slot, and has no other source of WAL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_restore_by_barman_has_all_rows() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    cluster.add_node(NodeOptions::default())?;
    let (home, hosts) = (cluster.sandbox().dir("barman")?, conninfo(&cluster));
    let programs = tests::harness::binaries::postgres("postgres")?.with_file_name("");
    let (config, dir) = (home.join("barman.conf"), home.display());
    fs::write(
        &config,
        format!(
            "[barman]\nbarman_home = {dir}\nbarman_user = postgres\nlog_file = {dir}/log\n[main]\n\
             conninfo = {hosts} dbname=postgres\nstreaming_conninfo = {hosts}\nbackup_method = postgres\n\
             immediate_checkpoint = true\nstreaming_archiver = on\nslot_name = barman\n\
             path_prefix = {}\n",
            programs.display()
        ),
    )?;
    let barman = |arguments: &[&str]| {
        let mut command = program_as_postgres(Path::new("/usr/bin/barman"))?;
        command.arg("-c").arg(&config).args(arguments);
        anyhow::Ok(command)
    };
    run(barman(&["receive-wal", "--create-slot", "main"])?)?;
    follows(&cluster, "barman").await?;
    let is_stored = async |segment: &str| {
        let path = home.join("main/wals").join(segment.get(..16).unwrap_or_default()).join(segment);
        let streams = "select active from pg_replication_slots where slot_name = 'barman'";
        eventually(segment, DEADLINE, async || {
            run(barman(&["cron"])?)?;
            let streams: bool = cluster.primary().await?.sql().await?.value(streams, &[]).await?;
            Ok((streams && path.exists()).then_some(()).ok_or(format!("it streams: {streams}")))
        })
        .await?;
        follows(&cluster, "barman").await
    };
    run(barman(&["cron"])?)?;
    let sql = cluster.primary().await?.sql().await?;
    sql.wait_until("select active from pg_replication_slots where slot_name = 'barman'").await?;
    is_stored(&sql.value::<String>("select pg_walfile_name(pg_switch_wal())", &[]).await?).await?;
    run(barman(&["backup", "main"])?)?;
    change_twice(&cluster, is_stored).await?;
    run(barman(&["receive-wal", "--stop", "main"])?)?;
    let spare = cluster.node("node4")?;
    run(barman(&[
        "recover",
        "--target-tli",
        "latest",
        "main",
        "latest",
        &spare.pgdata().display().to_string(),
    ])?)?;
    restores(spare, "").await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_slots_of_a_dead_standby_neither_fill_the_disk_nor_hold_up_vacuum() -> Result<()> {
    let builder = TestCluster::builder().nodes(1).on_volume(320).nodes(1).starting(&[1]);
    let cluster = builder.start().await?;
    let (primary, standby) = (cluster.node("node1")?, cluster.node("node2")?);
    let small = ["max_wal_size=32MB", "min_wal_size=32MB", "hot_standby_feedback=on"];
    cluster.perform(&[&["config", "set"], &small[..]].concat()).await?;
    standby.start_keeper()?;
    cluster.settled().await?;
    let (workload, sql) = (cluster.workload().await?, primary.sql().await?);
    ensure!(sql.value::<String>("show max_slot_wal_keep_size", &[]).await? == "-1");
    sql.wait_until("select bool_or(xmin is not null) from pg_replication_slots").await?;
    standby.kill_all()?;
    sql.wait_until("select bool_and(xmin is null) from pg_replication_slots").await?;
    // Twice the size of the disk, but no faster than the keeper looks.
    let is_bounded = "select max(pg_current_wal_lsn() - restart_lsn) < 176 * 2^20 \
                      from pg_replication_slots having count(*) > 0 union all select false limit 1";
    for _ in 0..40 {
        sql.run("select pg_switch_wal(); checkpoint").await?;
        sql.wait_until(is_bounded).await?;
    }
    has_event(&cluster, "of WAL with").await?;
    standby.start_keeper()?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_keep_their_timeouts_and_their_risks_are_named() -> Result<()> {
    let cluster = configured(2, &["wal_level=logical"]).await?;
    let (old, workload) = (cluster.primary().await?, cluster.workload().await?);
    let sql = old.sql().await?;
    let timeouts = "select current_setting('wal_sender_timeout') || current_setting('wal_receiver_timeout') \
                    || current_setting('wal_retrieve_retry_interval') = '1min1min5s'";
    sql.wait_until(timeouts).await?;
    let warns = async |text: &str, is_there: bool| {
        let holds = |node: &shared::api::NodeStatus| {
            node.warnings.iter().any(|warning| warning.contains(text)) == is_there
        };
        cluster.wait_for_node(old.name(), text, holds).await.map(drop)
    };
    sql.run("select pg_create_logical_replication_slot('cdc', 'pgoutput')").await?;
    eventually("a warning in the prediction", DEADLINE, async || {
        let foreseen = cluster.pgtandem(&["switchover", "--dry-run"]).await?.stdout;
        Ok(foreseen.contains("slot cdc would not follow").then_some(()).ok_or(foreseen))
    })
    .await?;
    let done = cluster.pgtandem(&["switchover"]).await?;
    ensure!(done.code == 0 && done.stderr.contains("slot cdc would not follow"), "{done:?}");
    warns("slot cdc stayed here", true).await?;
    cluster.verdict(workload).await.map(drop)
}

/// Each subscription confirms only what a standby has: in any database, also a disabled one, and after a later change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_wait_for_standbys() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
    let sql = primary.sql().await?;
    sql.run("create database \"My Shop\"").await?;
    let shop = SqlSession::connect_to_database(primary.address(), "My Shop").await?;
    let create = |name: &str, options: &str| {
        format!(
            "create subscription {name} connection 'dbname=none' publication p with (connect = false{options})"
        )
    };
    let values = "select string_agg(subsynccommit, ' ' order by subname) from pg_subscription";
    let are =
        async |expected: &str| sql.wait_until(&format!("select ({values}) = '{expected}'")).await;
    shop.run(&create("\"A b\"", "")).await?;
    sql.run(&create("c", ", synchronous_commit = remote_apply")).await?;
    sql.run(&create("d", ", synchronous_commit = remote_write")).await?;
    are("on remote_apply on").await?;
    has_event(&cluster, "in database My Shop (was off)").await?;

    // The keeper warns of what it cannot change, and tries again.
    let warns = async |is_there: bool| {
        let holds = |node: &shared::api::NodeStatus| {
            node.warnings.concat().contains("ALTER SUBSCRIPTION \"A b\" SET") == is_there
        };
        cluster.wait_for_node(primary.name(), "the warning", holds).await.map(drop)
    };
    sql.run("alter database \"My Shop\" allow_connections false").await?;
    shop.run("alter subscription \"A b\" set (synchronous_commit = local)").await?;
    warns(true).await?;
    sql.run("alter database \"My Shop\" allow_connections true").await?;
    are("on remote_apply on").await?;
    warns(false).await?;

    // A lock on the catalog does not hold up the keeper.
    shop.run("begin; lock table pg_subscription").await?;
    cluster.perform(&["config", "set", "work_mem=9MB"]).await?;
    shop.run("commit").await?;
    cluster.verdict(workload).await.map(drop)
}
