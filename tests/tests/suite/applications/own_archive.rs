//! The archive of the operator's own `archive_command` has no gap after a change of the primary, or `check` fails.

use super::held_commits::check_says;
use super::neighbours::{back_up, configure, exists, restores, write};
use crate::operations::in_force::has_event;
use anyhow::{Context as _, Result};
use std::fs;
use std::path::{Path, PathBuf};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

const REPLACES_NONE: &str = "test ! -f $to";

/// Two nodes, and a third one with a backup. The command hangs on a node while [`hold`] exists, and then does `first`.
async fn archiving(first: &str) -> Result<(TestCluster, PathBuf)> {
    let mut cluster = TestCluster::start(2).await?;
    cluster.add_node(NodeOptions::default())?;
    let archive = cluster.sandbox().dir("archive")?;
    let command = format!(
        "archive_command=while test -e ../hold; do sleep 0.1; done; to={}/%f; {first} && cp %p $to",
        archive.display()
    );
    configure(&cluster, &["archive_mode=on", &command, "wal_keep_size=0"]).await?;
    back_up(cluster.primary().await?, cluster.node("node3")?)?;
    let last = write(&cluster).await?;
    exists(&archive.join(&last)).await?;
    is_noted(&cluster).await?;
    Ok((cluster, archive))
}

/// Waits until the standby knows that all complete segments are archived.
pub async fn is_noted(cluster: &TestCluster) -> Result<()> {
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let next = "select (pg_current_wal_lsn() - (pg_walfile_name_offset(pg_current_wal_lsn())).file_offset)::text";
    let next: String = cluster.primary().await?.sql().await?.value(next, &[]).await?;
    eventually("the standby's note of it", DEADLINE, async || {
        let state = fs::read_to_string(standby.state_dir().join("keeper.json"))?;
        let is_noted = state.contains(&format!("\"unarchived_from\": \"{next}\""));
        Ok(if is_noted { Ok(()) } else { Err(format!("not {next}")) })
    })
    .await
}

fn hold(node: &ClusterNode) -> PathBuf {
    node.dir().join("hold")
}

/// Each segment that the command rejects is skipped only after it has taken another one.
async fn drains(cluster: &TestCluster) -> Result<()> {
    let sql = cluster.primary().await?.sql().await?;
    let marks = async |pattern: &str| {
        let count = "select count(*) from pg_ls_archive_statusdir() where name ~ $1";
        sql.value::<i64>(count, &[&pattern]).await
    };
    eventually("an empty queue", DEADLINE, async || {
        if marks("ready$|retried$").await? == 0 && marks("rejected$").await? > 0 {
            sql.run("select pg_create_restore_point('more'); select pg_switch_wal()").await?;
        }
        Ok(if marks("(?<!done)$").await? == 0 { Ok(()) } else { Err("files wait".to_owned()) })
    })
    .await
}

async fn has_all_rows(cluster: &TestCluster, archive: &Path) -> Result<()> {
    let restore = format!("restore_command = 'cp {}/%f %p'", archive.display());
    restores(cluster.node("node3")?, &restore).await
}

async fn is_ready(cluster: &TestCluster) -> Result<()> {
    eventually("a check that passes", DEADLINE, async || {
        let answer = cluster.pgtandem_as_text(&["check"]).await?;
        Ok(if answer.stdout.contains("archive_command") { Err(answer.stdout) } else { Ok(()) })
    })
    .await
}

/// The standby has passed several restartpoints since these segments.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_primary_archives_the_backlog() -> Result<()> {
    let (cluster, archive) = archiving("true").await?;
    let (old, new) = super::held_commits::roles(&cluster).await?;
    fs::write(hold(old), "")?;
    let mut backlog = vec![write(&cluster).await?];
    for _ in 0..3 {
        old.sql().await?.run("checkpoint").await?;
        backlog.push(old.sql().await?.value("select pg_walfile_name(pg_switch_wal())", &[]).await?);
        new.catches_up_with(old).await?;
        new.sql().await?.run("checkpoint").await?;
    }
    old.kill_all()?;
    let has_taken_over = |status: &shared::api::GroupStatus| {
        status.writable && status.primary.as_ref().is_some_and(|it| it.as_str() == new.name())
    };
    cluster.wait_until("a failover", has_taken_over).await?;
    backlog.push(write(&cluster).await?);
    for segment in backlog {
        exists(&archive.join(segment)).await?;
    }
    has_all_rows(&cluster, &archive).await?;
    is_ready(&cluster).await?;
    cluster.pass()
}

/// The switchover ends a command that has left a part of its file, which the next primary cannot replace.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gap_fails_the_check_until_a_backup() -> Result<()> {
    let (cluster, archive) = archiving(REPLACES_NONE).await?;
    let old = cluster.primary().await?;
    fs::write(hold(old), "")?;
    let cut = write(&cluster).await?;
    fs::write(archive.join(&cut), "a part")?;
    cluster.perform(&["switchover"]).await?;
    exists(&archive.join(write(&cluster).await?)).await?;
    has_event(&cluster, &format!("archive_command rejects {cut}")).await?;
    check_says(&cluster, &format!("archive_command may not have stored {cut}")).await?;
    // The former primary is cloned, which is no backup.
    cluster.perform(&["reinit", old.name()]).await?;
    cluster.settled().await?;
    check_says(&cluster, &format!("archive_command may not have stored {cut}")).await?;
    fs::remove_dir_all(cluster.node("node3")?.pgdata())?;
    back_up(cluster.primary().await?, cluster.node("node3")?)?;
    is_ready(&cluster).await?;
    cluster.pass()
}

/// The last segments are archived after the last report, so the next primary gets them rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_segment_that_is_archived_already_holds_up_nothing() -> Result<()> {
    let (cluster, archive) = archiving(REPLACES_NONE).await?;
    write(&cluster).await?;
    cluster.perform(&["switchover"]).await?;
    exists(&archive.join(write(&cluster).await?)).await?;
    drains(&cluster).await?;
    has_all_rows(&cluster, &archive).await?;
    is_ready(&cluster).await?;
    cluster.pass()
}

/// The second primary archives nothing. A restore would end at the first history file that is missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_primary_archives_the_history_files() -> Result<()> {
    let (cluster, archive) = archiving(REPLACES_NONE).await?;
    fs::write(hold(super::held_commits::roles(&cluster).await?.1), "")?;
    for _ in 0..2 {
        cluster.perform(&["switchover"]).await?;
        cluster.settled().await?;
        write(&cluster).await?;
    }
    drains(&cluster).await?;
    has_all_rows(&cluster, &archive).await?;
    cluster.pass()
}
