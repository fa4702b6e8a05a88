//! The busy profile, `make test-chaos BUSY=1`: a large database, batch writes, long reports that hold
//! up the replay of the standbys, and a consumer of WAL.

use crate::harness::ClusterNode;
use crate::harness::load::{BackgroundLoad, RepeatedWork, scattered_update};
use crate::harness::process::command;
use crate::harness::{TestCluster, binaries};
use anyhow::{Result, ensure};
use shared::size::ByteSize;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_postgres::config::TargetSessionAttrs;

/// The size of pgbench's tables and indexes for each unit of the scale.
const BYTES_PER_SCALE: u64 = 15 << 20;
/// The time between two batches. Each writes about 25 MB of WAL for each gigabyte of the database.
const BATCH_EVERY: Duration = Duration::from_secs(3);
/// A batch empties `staging`, so its replay waits for the end of this report, as long as PostgreSQL allows by default.
const REPORT: &str = "begin isolation level repeatable read; select count(*) from staging; \
    select sum(abalance) from pgbench_accounts";
const REPORT_LASTS: Duration = Duration::from_secs(20);
/// Leaves the standby some seconds to catch up.
const REPORT_EVERY: Duration = Duration::from_secs(30);
/// The consumer begins again after this time, so that its files do not fill the disk.
const CONSUMER_LIFE: Duration = Duration::from_secs(30);
const CONSUMER_PAUSE: Duration = Duration::from_millis(500);

/// The size of a busy database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BusyProfile {
    size: ByteSize,
}

/// The running clients of the profile. They stop when this is dropped.
#[derive(Debug)]
pub(super) struct BusyClients {
    batches: BackgroundLoad,
    reports: BackgroundLoad,
    consumer: JoinSet<()>,
    segments: Arc<AtomicU64>,
}

impl BusyProfile {
    /// A database of about this size.
    pub fn of(size: ByteSize) -> Self {
        Self { size }
    }

    /// The space that a node needs in addition: for the database, a new copy beside it, dead rows and retained WAL.
    pub(super) fn megabytes(self) -> u32 {
        u32::try_from(self.size.0 >> 20).unwrap_or(u32::MAX).saturating_mul(6).saturating_add(1024)
    }

    /// Fills the database, and starts the clients.
    pub(super) async fn start(self, cluster: &TestCluster) -> Result<BusyClients> {
        let scale = self.scale();
        let staging = "create table staging (id int, data text)";
        cluster.primary().await?.sql().await?.run(staging).await?;
        cluster.create_pgbench_tables(scale).await?;
        let work = |nodes, role, every| RepeatedWork { nodes, role, every, open_for: None };
        let (mut batches, mut reports) = (BackgroundLoad::default(), BackgroundLoad::default());
        let on_primary = work(cluster.addresses(), TargetSessionAttrs::ReadWrite, BATCH_EVERY);
        batches.start(on_primary, move || batch(scale));
        for address in cluster.addresses() {
            let on_standby = work(vec![address], TargetSessionAttrs::ReadOnly, REPORT_EVERY);
            let on_standby = RepeatedWork { open_for: Some(REPORT_LASTS), ..on_standby };
            reports.start(on_standby, || REPORT.to_owned());
        }
        let (mut consumer, segments) = (JoinSet::new(), Arc::default());
        consumer.spawn(WalConsumer::of(cluster)?.run(Arc::clone(&segments)));
        Ok(BusyClients { batches, reports, consumer, segments })
    }

    fn scale(self) -> u64 {
        (self.size.0 / BYTES_PER_SCALE).max(1)
    }
}

/// Lets one large update run at a time.
const BATCH_LOCK: &str = "select pg_advisory_xact_lock(1)";

fn batch(scale: u64) -> String {
    format!(
        "{BATCH_LOCK}; truncate staging; \
         insert into staging select n, repeat('x', 200) from generate_series(1, {}) n; {}",
        scale * 300,
        scattered_update(scale, scale * 15)
    )
}

impl BusyClients {
    /// Stops the clients, and waits until the standbys have replayed their work.
    pub(super) async fn finish(mut self, cluster: &TestCluster) -> Result<()> {
        self.consumer.shutdown().await;
        let (batches, reports) = (self.batches.completed(), self.reports.completed());
        let segments = self.segments.load(Ordering::Relaxed);
        drop(self);
        eprintln!("{batches} batches, {reports} reports, {segments} segments to the consumer");
        ensure!(batches > 0, "no batch has succeeded, so the database was not busy");
        cluster.standbys_catch_up().await
    }
}

/// `pg_receivewal` at the primary. It has no slot, which would retain WAL for ever on a former primary.
struct WalConsumer {
    program: PathBuf,
    dir: PathBuf,
    hosts: String,
    ports: String,
}

impl WalConsumer {
    /// It uses the Unix sockets, where `initdb` allows replication.
    fn of(cluster: &TestCluster) -> Result<Self> {
        let list = |of: fn(&ClusterNode) -> String| {
            cluster.nodes().iter().map(of).collect::<Vec<_>>().join(",")
        };
        let program = match cluster.nodes().first().and_then(ClusterNode::first_bin_dir) {
            Some(dir) => dir.join("pg_receivewal"),
            None => binaries::postgres("pg_receivewal")?,
        };
        Ok(Self {
            program,
            dir: cluster.sandbox().root().join("consumer"),
            hosts: list(|node| node.socket_dir().display().to_string()),
            ports: list(|node| node.port().to_string()),
        })
    }

    async fn run(self, segments: Arc<AtomicU64>) {
        loop {
            if let Err(error) = self.receive(&segments).await {
                eprintln!("the consumer of WAL cannot run: {error:#}");
            }
            sleep(CONSUMER_PAUSE).await;
        }
    }

    /// Receives from the present end of the WAL, until an error or the end of its life.
    async fn receive(&self, segments: &AtomicU64) -> Result<()> {
        tokio::fs::create_dir_all(&self.dir).await?;
        let mut command = tokio::process::Command::from(command(&self.program));
        command.args(["--no-loop", "--no-sync", "--username=postgres", "--directory"]);
        // Not as arguments: faults of a node hit every process that names its directory.
        command.arg(&self.dir).env("PGHOST", &self.hosts).env("PGPORT", &self.ports);
        command.env("PGTARGETSESSIONATTRS", "primary").env("PGCONNECT_TIMEOUT", "2");
        let mut child = command.stderr(Stdio::null()).kill_on_drop(true).spawn()?;
        if timeout(CONSUMER_LIFE, child.wait()).await.is_err() {
            child.kill().await?;
        }
        let received = std::fs::read_dir(&self.dir)?.count();
        segments.fetch_add(u64::try_from(received)?, Ordering::Relaxed);
        Ok(tokio::fs::remove_dir_all(&self.dir).await?)
    }
}
