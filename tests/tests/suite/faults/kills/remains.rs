//! What a crash leaves in the WAL and in the log.

use crate::data::set_back::warns;
use anyhow::{Result, ensure};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use tests::harness::TestCluster;
use tests::harness::sandbox::give_to_postgres;

/// The primary cannot create a segment in the middle of a record. The standbys may have received its first part.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_follow_after_a_record_that_is_torn_across_segments() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let (old, workload) = (cluster.primary().await?, cluster.workload().await?);
    let (sql, wal) = (old.sql().await?, old.pgdata().join("pg_wal"));
    let inodes = || {
        cluster
            .nodes()
            .iter()
            .map(tests::harness::ClusterNode::pgdata_inode)
            .collect::<Result<Vec<_>>>()
    };
    let before = inodes()?;
    let next =
        "select pg_walfile_name(pg_current_wal_lsn() + n * 16777216) from generate_series(1, 3) n";
    for name in sql.column::<String>(next).await? {
        File::create(wal.join(&name))?.set_len(16 << 20)?;
        give_to_postgres(&wal.join(name))?;
    }
    old.kill_keeper()?;
    fs::set_permissions(&wal, Permissions::from_mode(0o500))?;
    let long = "select pg_logical_emit_message(true, '', repeat(repeat('x', 1 << 20), 90))";
    ensure!(sql.run(long).await.is_err(), "the record is complete");
    cluster.wait_until("a failover", |status| status.epoch.0 > 1).await?;
    workload.goes_on().await?;
    fs::set_permissions(&wal, Permissions::from_mode(0o700))?;
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(inodes()? == before, "a node was copied");
    let checks = cluster.checks().expecting_damage("pg_wal/xlogtemp", "it may create no file");
    checks.of(workload).await.map(drop)
}

/// The keeper is not the one that has started the server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cause_of_a_crash_is_found_in_each_format_of_the_log() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let node = cluster.primary().await?;
    for format in ["jsonlog", "csvlog"] {
        let sql = node.sql().await?;
        sql.run("alter system set logging_collector = on").await?;
        sql.run(&format!("alter system set log_destination = {format}")).await?;
        node.stop_keeper().await?;
        node.start_keeper()?;
        cluster.settled().await?;
        node.kill_keeper()?;
        node.start_keeper()?;
        cluster.settled().await?;
        let sql = node.sql().await?;
        let pid = sql.value("select pg_backend_pid()", &[]).await?;
        tests::harness::process::signal(pid, rustix::process::Signal::KILL)?;
        warns(cluster.monitor(), &format!("(PID {pid}) was terminated by signal 9")).await?;
        cluster.settled().await?;
    }
    cluster.checks().logs_only()
}
