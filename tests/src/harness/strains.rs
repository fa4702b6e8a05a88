//! Conditions under which a node runs, but its keeper may get wrong facts: a slow replay, a locked catalog, late
//! answers, a failed flush.

use super::node::ClusterNode;
use super::process::{servers_in, signal};
use super::sql::SqlSession;
use super::volume::NodeDisk;
use anyhow::Result;
use rustix::process::Signal;
use std::fs;
use std::time::Duration;

/// A flush of a network volume.
const SLOW_FLUSH: Duration = Duration::from_millis(40);
/// No other WAL repeats this text.
const MARK: &str = "QZ";

impl ClusterNode {
    /// Slows down its data disk, which needs a faulty drive. It confirms WAL as fast as before, but replays at most 25
    /// [truncations](SqlSession::write_truncations) a second.
    pub fn slow_down_replay(&self) -> Result<()> {
        self.disk(NodeDisk::Data)?.slow_flushes(SLOW_FLUSH)
    }

    /// One flush of the next [marked WAL](SqlSession::write_marked_wal) fails. Its WAL disk needs a faulty drive.
    pub fn fail_one_flush(&self) -> Result<()> {
        self.disk(NodeDisk::Wal)?.reject_one_write(&MARK.repeat(1000))
    }

    /// Locks catalogs of the database `postgres` like `VACUUM FULL`, until the session is dropped. The standbys replay
    /// the locks. Logins wait, and statements that were prepared do not.
    pub async fn lock_catalogs(&self) -> Result<SqlSession> {
        // No fault of the network delays the end of this session.
        let sql = SqlSession::connect_locally(&self.socket_dir(), self.port()).await?;
        sql.run("begin; lock pg_class, pg_proc, pg_rewrite, pg_stat_wal_receiver").await?;
        Ok(sql)
    }

    /// Sends a signal to the server processes that answer its keeper.
    pub fn signal_keeper_sessions(&self, what: Signal) {
        for pid in servers_in(&self.pgdata()) {
            let title = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            if title.contains("pgtandem_keeper ") {
                // It may have ended already.
                drop(signal(pid, what));
            }
        }
    }
}

impl SqlSession {
    /// Writes little WAL with a long replay: a standby flushes its control file for each truncation.
    pub async fn write_truncations(&self, count: u32) -> Result<()> {
        self.run(&format!(
            "do $$ begin create table if not exists truncated (id int); for round in 1..{count} loop \
             set local synchronous_commit = off; truncate truncated; commit; end loop; end $$"
        ))
        .await
    }

    /// Commits several pages of WAL, so that later commits do not write all of them again.
    pub async fn write_marked_wal(&self) -> Result<()> {
        self.run(&format!("select pg_logical_emit_message(true, '', repeat('{MARK}', 20000))"))
            .await
    }

    /// Writes about so much WAL, and waits for no standby.
    pub async fn write_wal(&self, megabytes: u32) -> Result<()> {
        self.run(&format!(
            "select count(pg_logical_emit_message(false, '', repeat('x', 65536))) \
             from generate_series(1, 16 * {megabytes})"
        ))
        .await
    }
}
