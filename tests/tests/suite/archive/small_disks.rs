//! Nodes whose disks have no room for a second copy.

use crate::archive::backup_commands::fails;
use crate::archive::complete_archive::fill;
use crate::archive::restores::rows_and_time;
use crate::data::set_back::warns;
use crate::two_sites::site_turns::write;
use crate::two_sites::sites::have_rows;
use anyhow::{Result, ensure};
use tests::harness::TestCluster;
use tests::harness::repository::BackupRepository;

/// Returns a time with ten of twenty rows. The disks have room for half of the data.
async fn nearly_full(
    repository: &BackupRepository,
    methods: &[&str],
) -> Result<(TestCluster, String)> {
    let mut builder = TestCluster::builder().untraced();
    for (number, method) in (1..).zip(methods) {
        let mut options = repository.options(number)?;
        options.arguments.push(format!("--create-replica={method}"));
        builder = builder.node(options).on_volume(1200);
    }
    let cluster = builder.starting(&[1]).start().await?;
    cluster.backed_up().await?;
    let sql = cluster.primary().await?.sql().await?;
    sql.run("create table large with (fillfactor = 10) as select repeat('x', 500) from generate_series(1, 45000)").await?;
    cluster.perform(&["backup", "now"]).await?;
    cluster.nodes().iter().skip(1).try_for_each(tests::harness::ClusterNode::start_keeper)?;
    let end =
        cluster.settled().await?.backups.unwrap_or_default().last_backup_at.unwrap_or_default();
    sql.wait_until(&format!("select now() > '{end}'")).await?;
    let time = rows_and_time(&cluster, 1).await?;
    write(&cluster, 11).await?;
    let now = Some(chrono::Utc::now());
    fill(cluster.primary().await?, 2).await?;
    cluster
        .wait_until("the rows in the archive", |it| {
            it.backups.as_ref().is_some_and(|it| it.restorable_until > now)
        })
        .await?;
    cluster.nodes().iter().try_for_each(|node| node.volume()?.fill_but(300 << 20))?;
    Ok((cluster, time))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standbys_are_copied_and_restored_in_place() -> Result<()> {
    let repository = BackupRepository::new()?.compact("");
    let (cluster, time) =
        nearly_full(&repository, &["basebackup", "basebackup", "pgbackrest"]).await?;
    for name in ["node2", "node3"] {
        cluster.perform(&["reinit", name]).await?;
        cluster.settled().await?;
        ensure!(cluster.node(name)?.keeper_log()?.contains("no room for two copies"));
    }
    have_rows(&cluster, 20).await?;
    write(&cluster, 21).await?;
    let last: String = cluster
        .primary()
        .await?
        .sql()
        .await?
        .value("select pg_walfile_name(pg_current_wal_lsn())", &[])
        .await?;
    let clones = || -> Result<usize> {
        let logs =
            cluster.nodes().iter().map(|it| Ok(it.keeper_log()?.matches("making a copy").count()));
        logs.sum()
    };
    let before = clones()?;
    cluster.perform(&["restore", "--to-time", &time, "--in-place", "--yes"]).await?;
    cluster.settled().await?;
    have_rows(&cluster, 10).await?;
    ensure!(clones()? == before, "a clone was begun in the room for the restored copy");
    ensure!(repository.files()?.contains(&last), "the restore cannot be undone");
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_node_is_restored_in_place() -> Result<()> {
    let repository = BackupRepository::new()?.compact("");
    let (cluster, time) = nearly_full(&repository, &["basebackup"]).await?;
    fails(&cluster, &["restore", "--to-time", &time, "--yes"], "add --in-place").await?;
    fails(&cluster, &["restore", "--to-lsn", "FF/0", "--in-place", "--yes"], "within the span")
        .await?;
    cluster.perform(&["restore", "--to-time", &time, "--in-place", "--yes"]).await?;
    have_rows(&cluster, 10).await?;
    let node = cluster.primary().await?;
    cluster.backed_up().await?;
    node.kill_all()?;
    std::fs::remove_dir_all(node.pgdata())?;
    node.start_keeper()?;
    warns(cluster.monitor(), "--to-latest").await?;
    cluster.perform(&["restore", "--to-latest", "--in-place", "--yes"]).await?;
    have_rows(&cluster, 10).await?;
    cluster.checks().without_workload().await
}

/// The standby of a pair was away until the primary had removed its WAL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_other_copy_is_deleted_only_by_a_command() -> Result<()> {
    let builder = TestCluster::builder().untraced().nodes(2).on_volume(600);
    let cluster = builder.starting(&[1, 2]).start().await?;
    let primary = cluster.node("node1")?;
    let standby = cluster.node("node2")?;
    cluster.perform(&["config", "set", "max_slot_wal_keep_size=0", "wal_keep_size=0"]).await?;
    let sql = primary.sql().await?;
    sql.run("create table large as select repeat('x', 500) from generate_series(1, 100000)")
        .await?;
    standby.catches_up_with(primary).await?;
    standby.stop_keeper().await?;
    for _ in 0..3 {
        fill(primary, 1).await?;
        sql.run("checkpoint").await?;
    }
    standby.volume()?.fill_but(100 << 20)?;
    standby.start_keeper()?;
    warns(cluster.monitor(), "does not fit beside its data").await?;
    ensure!(standby.ask_as_owner("select count(*) from large").await? == "100000");
    cluster.perform(&["reinit", "node2"]).await?;
    cluster.settled().await?;
    cluster.pass()
}
