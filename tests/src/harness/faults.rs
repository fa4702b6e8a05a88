//! Faults of single server processes, stolen passwords, and copies and comparisons of directories.

use super::binaries;
use super::node::ClusterNode;
use super::process::{command, signal, working_in};
use super::wait::{DEADLINE, eventually};
use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

impl ClusterNode {
    /// Kills the postmaster, and waits for the next one. Until then, sessions of the old one may still commit.
    pub async fn crash_postgres(&self) -> Result<()> {
        let killed = self.postmaster()?;
        signal(killed, Signal::KILL)?;
        eventually("another postmaster", DEADLINE, async || {
            Ok(match self.postmaster() {
                Ok(pid) if pid != killed => Ok(()),
                other => Err(format!("{other:?}")),
            })
        })
        .await
    }

    /// Freezes the walsenders for one standby or for all, so that later WAL stays on this node and does not even
    /// reach the system's buffers. Returns their number.
    pub async fn hold_wal_back(&self, from: Option<&str>) -> Result<usize> {
        let sql = self.sql().await?;
        let query = "select pid, application_name from pg_stat_replication";
        let mut held = 0;
        for row in sql.query(query, &[]).await? {
            let (pid, name): (i32, String) = (row.try_get(0)?, row.try_get(1)?);
            if from.is_none_or(|wanted| wanted == name) {
                signal(pid, Signal::STOP)?;
                held += 1;
            }
        }
        ensure!(held > 0, "{} sends WAL to no standby", self.name());
        Ok(held)
    }

    /// What a thief finds in its keeper's state.
    pub fn replicator_password(&self) -> Result<String> {
        let state: serde_json::Value =
            serde_json::from_slice(&fs::read(self.state_dir().join("keeper.json"))?)?;
        let password = state.pointer("/passwords/replicator").and_then(serde_json::Value::as_str);
        Ok(password.context("no password")?.to_owned())
    }

    /// Whether its server admits the replicator with this password.
    pub async fn accepts_replicator(&self, password: &str) -> Result<bool> {
        let mut psql = command(&binaries::postgres("psql")?);
        let target = format!("postgres://pgtandem_replicator@{}/postgres", self.address());
        psql.args(["-X", "-w", "-c", "select 1", &target])
            .env("PGPASSWORD", password)
            .env("LC_ALL", "C");
        // Otherwise psql tries again without TLS, where the rules of the tests trust everyone.
        psql.env("PGSSLMODE", if self.has_tls() { "require" } else { "disable" });
        let output = tokio::process::Command::from(psql).output().await?;
        let is_rejected =
            String::from_utf8_lossy(&output.stderr).contains("password authentication failed");
        ensure!(output.status.success() || is_rejected, "{output:?}");
        Ok(!is_rejected)
    }

    /// Makes a primary as old as one that has run for days: it no longer has its present WAL segment.
    pub async fn recycle_wal(&self) -> Result<()> {
        let sql = self.sql().await?;
        let first: String = sql.value("select pg_walfile_name(pg_current_wal_lsn())", &[]).await?;
        let kept = "select (pg_size_bytes(current_setting('wal_keep_size')) \
                    / pg_size_bytes(current_setting('wal_segment_size')))::int";
        for _ in 0..=sql.value::<i32>(kept, &[]).await? {
            sql.run("select pg_logical_emit_message(false, '', ''), pg_switch_wal()").await?;
        }
        eventually("the removal of WAL", DEADLINE, async || {
            sql.run("checkpoint").await?;
            let is_kept = self.pgdata().join("pg_wal").join(&first).exists();
            Ok(if is_kept { Err(first.clone()) } else { Ok(()) })
        })
        .await
    }

    /// Removes the WAL files of a stopped server whose names are lower than this one.
    pub fn remove_wal_before(&self, name: &str) -> Result<()> {
        for entry in fs::read_dir(self.pgdata().join("pg_wal"))? {
            let entry = entry?;
            if entry.file_type()?.is_file() && *entry.file_name() < *OsStr::new(name) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

/// A copy of a directory in which no process runs at the moment.
#[derive(Debug)]
pub struct DiskSnapshot(PathBuf);

impl DiskSnapshot {
    /// Replaces an earlier one of the same directory.
    pub fn take(of: &Path) -> Result<Self> {
        replace(&of.with_extension("snapshot"), of)?;
        Ok(Self(of.to_owned()))
    }

    /// The same while the programs in the directory are suspended.
    pub fn of_running(dir: &Path) -> Result<Self> {
        // A process may end meanwhile.
        let signal_all = |what| working_in(dir).into_iter().for_each(|pid| drop(signal(pid, what)));
        // The second round finds the children that were born during the first.
        signal_all(Signal::STOP);
        signal_all(Signal::STOP);
        let snapshot = Self::take(dir);
        signal_all(Signal::CONT);
        snapshot
    }

    /// Sets the directory back.
    pub fn restore(&self) -> Result<()> {
        replace(&self.0, &self.0.with_extension("snapshot"))
    }
}

fn replace(dir: &Path, by: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    ensure!(command("cp".as_ref()).arg("-a").arg(by).arg(dir).status()?.success());
    Ok(())
}

/// Lists the content of a directory tree for comparison. Access times and links are ignored.
pub fn contents(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    collect(dir, &mut found);
    found.sort();
    found
}

fn collect(dir: &Path, found: &mut Vec<String>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(meta) = entry.metadata() else { continue };
        found.push(format!(
            "{} inode {} mode {:o} owner {} size {} changed {}.{:09}",
            entry.path().display(),
            meta.ino(),
            meta.mode(),
            meta.uid(),
            meta.size(),
            meta.mtime(),
            meta.mtime_nsec(),
        ));
        if meta.is_dir() {
            collect(&entry.path(), found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_touched_file_is_seen() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(dir.path().join("a/b"), "1").unwrap();
        let before = contents(dir.path());
        assert_eq!(before, contents(dir.path()));
        fs::write(dir.path().join("a/b"), "2").unwrap();
        assert_ne!(before, contents(dir.path()));
    }
}
