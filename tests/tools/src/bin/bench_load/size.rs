//! The sizes of the database, and how a new cluster gets one.

use crate::say;
use anyhow::{Result, ensure};
use std::io::Write as _;
use std::time::{Duration, Instant};
use tests::harness::TestCluster;

/// Few enough that the locks of one transaction fit into the lock table.
const TABLES_AT_ONCE: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum DatabaseSize {
    /// No tables and no load, with the default settings
    Empty,
    /// A tenth of `full`
    Tenth,
    /// pgbench's tables at scale 100, 1GB of shared buffers, and 8 clients at 200 transactions a second
    Full,
    /// As `full`, with 4GB of shared buffers, 1,000 idle sessions and 20,000 tables
    Large,
}

impl DatabaseSize {
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Tenth => "a tenth",
            Self::Full => "loaded",
            Self::Large => "large",
        }
    }

    /// The scale of pgbench's tables.
    pub fn scale(self) -> u64 {
        match self {
            Self::Empty => 0,
            Self::Tenth => 10,
            Self::Full | Self::Large => 100,
        }
    }

    /// How many rows are changed before each fault.
    pub fn changed_rows(self) -> u64 {
        self.scale() * 800
    }

    /// How much WAL is written between the checkpoint and the fault: more if a standby is to have it as its backlog.
    pub fn wal_bytes(self, is_backlog: bool) -> u64 {
        let megabytes = if is_backlog { 2048 } else { 1434 };
        self.scale() * (megabytes << 20) / 100
    }

    pub fn idle_sessions(self) -> usize {
        if self == Self::Large { 1000 } else { 0 }
    }

    /// What takes longer than this counts as never: many times what PostgreSQL needs at this size.
    pub fn max_wait(self) -> Duration {
        Duration::from_secs(45 + self.scale() * 3 / 2)
    }

    /// Configures and fills a new cluster.
    pub async fn set_up(self, cluster: &TestCluster) -> Result<()> {
        let Some(buffers) = self.shared_buffers() else { return Ok(()) };
        let begun = Instant::now();
        self.configure(cluster, buffers).await?;
        let sql = cluster.primary().await?.sql().await?;
        sql.run("create table report (id int); create table batch (id int, data text)").await?;
        let tables = if self == Self::Large { 20_000 } else { 0 };
        for first in (0..tables).step_by(TABLES_AT_ONCE) {
            let create = |number| format!("create table small_{number} (id int primary key);");
            sql.run(&(first..first + TABLES_AT_ONCE).map(create).collect::<String>()).await?;
        }
        cluster.create_pgbench_tables(self.scale()).await?;
        say(&format!("{}: set up in {} s", self.name(), begun.elapsed().as_secs()))
    }

    fn shared_buffers(self) -> Option<&'static str> {
        match self {
            Self::Empty => None,
            Self::Tenth => Some("100MB"),
            Self::Full => Some("1GB"),
            Self::Large => Some("4GB"),
        }
    }

    /// The standbys come first, since they need at least the `max_connections` of the primary.
    async fn configure(self, cluster: &TestCluster, buffers: &str) -> Result<()> {
        let settings = format!(
            "shared_buffers = {buffers}\nmax_connections = {}\nmax_wal_size = 16GB\n\
             checkpoint_timeout = 30min\nmax_standby_streaming_delay = 30min",
            100 + self.idle_sessions()
        );
        for node in cluster.standbys().await?.into_iter().chain([cluster.primary().await?]) {
            let path = node.pgdata().join("postgresql.conf");
            writeln!(std::fs::OpenOptions::new().append(true).open(path)?, "{settings}")?;
            cluster.perform(&["restart", node.name()]).await?;
            cluster.settled().await?;
            let live: String = node.sql().await?.value("show shared_buffers", &[]).await?;
            ensure!(live == buffers, "{} has {live} of shared buffers", node.name());
        }
        Ok(())
    }
}
