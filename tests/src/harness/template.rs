//! Configuration management: it writes `postgresql.conf` and `pg_hba.conf` from templates that know nothing of
//! pgtandem, and reloads.

use super::node::ClusterNode;
use super::process::signal;
use super::sandbox::give_to_postgres;
use anyhow::Result;
use rustix::process::Signal;
use std::fs;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The time between two runs.
const PAUSE: Duration = Duration::from_secs(4);

/// The files of a node without pgtandem's lines.
#[derive(Debug)]
pub struct ConfigTemplate {
    pgdata: PathBuf,
    files: Vec<(&'static str, String)>,
}

/// A template that is applied again and again.
#[derive(Debug)]
pub struct TemplateRuns {
    stop: mpsc::Sender<()>,
    runs: JoinHandle<usize>,
}

impl ConfigTemplate {
    /// Takes the present files of a node.
    pub fn of(node: &ClusterNode) -> Result<Self> {
        let (pgdata, mut files) = (node.pgdata(), Vec::new());
        for name in ["postgresql.conf", "pg_hba.conf"] {
            let text = fs::read_to_string(pgdata.join(name))?;
            let own = text.split_inclusive('\n').filter(|line| !line.contains("pgtandem"));
            files.push((name, own.collect()));
        }
        Ok(Self { pgdata, files })
    }

    /// Replaces the files, and reloads the server.
    pub fn apply(&self) -> Result<()> {
        let lock = fs::read_to_string(self.pgdata.join("postmaster.pid"))?;
        let draft = self.pgdata.with_extension("template");
        for (name, text) in &self.files {
            fs::write(&draft, text)?;
            give_to_postgres(&draft)?;
            fs::File::open(&draft)?.sync_all()?;
            fs::rename(&draft, self.pgdata.join(name))?;
        }
        let pid: i32 = lock.lines().next().unwrap_or_default().parse()?;
        // The lock file may be that of a server that was killed, or that has the IDs of another host.
        let servers = super::process::servers_in(&self.pgdata);
        let postmaster = servers.iter().find(|it| **it == pid).or(servers.iter().min());
        postmaster.map_or(Ok(()), |pid| signal(*pid, Signal::HUP))
    }

    /// Applies it every few seconds. A run may fail, or wait for a frozen disk.
    pub fn repeat(self) -> TemplateRuns {
        let (stop, stopped) = mpsc::channel();
        let runs = thread::spawn(move || {
            let mut runs = 0;
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                runs += usize::from(self.apply().is_ok());
            }
            runs
        });
        TemplateRuns { stop, runs }
    }
}

impl TemplateRuns {
    /// Returns the number of successful runs.
    pub fn finish(self) -> usize {
        drop(self.stop);
        self.runs.join().unwrap_or_default()
    }
}
