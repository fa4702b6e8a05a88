//! The faults, and the same work by PostgreSQL alone for comparison. Each leaves three whole nodes, or says that it
//! does not.

use crate::bench::LoadBench;
use crate::say;
use crate::size::DatabaseSize;
use crate::table::{ResultColumn, ResultRow};
use anyhow::{Context as _, Result};
use rustix::process::Signal;
use shared::Timestamp;
use std::time::{Duration, Instant, SystemTime};
use tests::harness::process::{command, is_alive, signal};
use tests::harness::site::host_of;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster, binaries};
use tokio::time::sleep;

/// Until the writers have noticed that their connections are gone, after a power cut.
const CLIENTS_NOTICE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadScenario {
    Switchover,
    /// The primary's host is powered off while so many standbys have a backlog.
    HostOff {
        lagging: usize,
    },
    PostmasterKilled,
    SessionKilled,
    /// Both standbys replay a backlog, without a fault.
    OwnReplay,
    PowerCut,
    /// After a power cut, PostgreSQL is started without keepers and monitor. It is the last one and has a single round,
    /// since keepers do not trust a primary that took writes without them.
    OwnRecovery,
}

impl LoadScenario {
    /// Those that are most likely to cost the cluster come last.
    pub const ALL: [Self; 9] = [
        Self::Switchover,
        Self::HostOff { lagging: 0 },
        Self::PostmasterKilled,
        Self::SessionKilled,
        Self::OwnReplay,
        Self::HostOff { lagging: 1 },
        Self::HostOff { lagging: 2 },
        Self::PowerCut,
        Self::OwnRecovery,
    ];

    /// The row of its outage.
    pub fn row(self) -> ResultRow {
        match self {
            Self::Switchover => ResultRow::Switchover,
            Self::HostOff { lagging: 0 } => ResultRow::HostOff,
            Self::HostOff { lagging: 1 } => ResultRow::OneBacklog,
            Self::HostOff { .. } => ResultRow::BothBacklogs,
            Self::PostmasterKilled => ResultRow::PostmasterKilled,
            Self::SessionKilled => ResultRow::SessionKilled,
            Self::OwnReplay => ResultRow::OwnReplay,
            Self::PowerCut => ResultRow::PowerCut,
            Self::OwnRecovery => ResultRow::OwnRecovery,
        }
    }

    pub fn applies_to(self, size: DatabaseSize) -> bool {
        match size {
            DatabaseSize::Empty => self.lagging() == 0,
            DatabaseSize::Tenth | DatabaseSize::Full => true,
            // It differs in the sessions that have to end.
            DatabaseSize::Large => {
                matches!(self, Self::Switchover | Self::PostmasterKilled | Self::SessionKilled)
            }
        }
    }

    /// How often it runs, if most scenarios have the `usual` number of rounds.
    pub fn rounds(self, usual: usize, size: DatabaseSize) -> usize {
        let is_loaded = size == DatabaseSize::Full;
        match self {
            // Its slow rounds are rare.
            Self::Switchover if is_loaded => usual * 4,
            // They take long, and almost all of it is PostgreSQL's replay.
            Self::OwnReplay | Self::HostOff { lagging: 2 } | Self::PowerCut if is_loaded => {
                usual.div_ceil(5)
            }
            Self::OwnRecovery => 1,
            Self::Switchover
            | Self::HostOff { .. }
            | Self::PostmasterKilled
            | Self::SessionKilled
            | Self::OwnReplay
            | Self::PowerCut => usual,
        }
    }

    /// Adds its times to the column; returns whether the cluster has recovered.
    pub async fn run(self, bench: &LoadBench<'_>, column: &mut ResultColumn) -> Result<bool> {
        let mut sessions = bench.prepare(self.lagging()).await?;
        let (outage, whole) = match self {
            Self::Switchover => switch_over(bench).await?,
            Self::HostOff { .. } => {
                let (primary, begun) = (bench.site.primary().await?, Instant::now());
                bench.site.power_off(primary)?;
                let outage = outage_since(bench, begun).await?;
                sessions.reports.clear();
                bench.site.boot(primary)?;
                (outage, bench.whole(Instant::now()).await?)
            }
            Self::PostmasterKilled | Self::SessionKilled => self.kill(bench).await?,
            Self::OwnReplay => {
                let (standbys, end) =
                    (bench.site.standbys().await?, bench.site.primary().await?.wal_end().await?);
                let begun = Instant::now();
                sessions.reports.clear();
                for standby in standbys {
                    standby.reaches("replay", &end).await?;
                }
                (Some(begun.elapsed()), bench.whole(begun).await?)
            }
            Self::PowerCut | Self::OwnRecovery => self.cut_power(bench).await?,
        };
        column.add(self.row(), outage)?;
        if let Some(row) = self.row_until_whole() {
            column.add(row, whole)?;
        }
        Ok(whole.is_some())
    }

    fn lagging(self) -> usize {
        match self {
            Self::HostOff { lagging } => lagging,
            Self::OwnReplay => 2,
            Self::Switchover
            | Self::PostmasterKilled
            | Self::SessionKilled
            | Self::PowerCut
            | Self::OwnRecovery => 0,
        }
    }

    fn row_until_whole(self) -> Option<ResultRow> {
        match self {
            Self::HostOff { lagging: 0 } => Some(ResultRow::WholeAfterHost),
            Self::PostmasterKilled => Some(ResultRow::WholeAfterPostmaster),
            Self::SessionKilled => Some(ResultRow::WholeAfterSession),
            Self::Switchover
            | Self::HostOff { .. }
            | Self::OwnReplay
            | Self::PowerCut
            | Self::OwnRecovery => None,
        }
    }

    /// Both times count from the kill.
    pub async fn kill(self, bench: &LoadBench<'_>) -> Result<RecoveryTimes> {
        let primary = bench.site.primary().await?;
        let (postmaster, sql) = (primary.postmaster()?, primary.sql().await?);
        let session = primary.host.outside(sql.value("select pg_backend_pid()", &[]).await?)?;
        let begun = Instant::now();
        signal(if self == Self::SessionKilled { session } else { postmaster }, Signal::KILL)?;
        eventually("the end of the postmaster", DEADLINE, async || {
            Ok(if is_alive(postmaster) { Err("it runs".to_owned()) } else { Ok(()) })
        })
        .await?;
        until_whole(bench, begun).await
    }

    /// Both times count from the start of the programs. The page cache survives, since the machine keeps running.
    async fn cut_power(self, bench: &LoadBench<'_>) -> Result<RecoveryTimes> {
        let cluster = bench.site.cluster().context("a power cut is measured only for pgtandem")?;
        let (monitor, primary) = (cluster.monitor(), cluster.primary().await?);
        monitor.power_off()?;
        // The primary is first, so that no keeper sees a fault of another node and acts on it.
        for node in [primary]
            .into_iter()
            .chain(cluster.nodes().iter().filter(|it| it.name() != primary.name()))
        {
            node.power_off()?;
        }
        monitor.power_on()?;
        cluster.nodes().iter().try_for_each(ClusterNode::power_on)?;
        sleep(CLIENTS_NOTICE).await;
        let begun = Instant::now();
        if self == Self::OwnRecovery {
            for node in cluster.nodes() {
                start_without_keeper(cluster, node).await?;
            }
        } else {
            start_pgtandem(cluster)?;
        }
        let writes = bench.writes_again().await;
        let history = bench.workload.so_far();
        let acknowledged = history.attempts().iter().filter(|it| it.acknowledged_by().is_some());
        let first = acknowledged.map(|it| it.ended).filter(|ended| *ended > begun).min();
        let mut whole = writes.then(|| begun.elapsed());
        if writes && self == Self::PowerCut {
            whole = bench.whole(begun).await?;
        }
        Ok((first.map(|first| first - begun), whole))
    }
}

/// The outage, and the time until all nodes are whole. `None`: never.
type RecoveryTimes = (Option<Duration>, Option<Duration>);

/// Starts the monitor and all keepers.
fn start_pgtandem(cluster: &TestCluster) -> Result<()> {
    cluster.monitor().start()?;
    cluster.nodes().iter().try_for_each(ClusterNode::start_keeper)
}

pub async fn switch_over(bench: &LoadBench<'_>) -> Result<RecoveryTimes> {
    let begun = Instant::now();
    if let Err(error) = bench.site.switch_over(bench.size.max_wait()).await {
        say(&format!("{error:#}"))?;
        return Ok((None, None));
    }
    until_whole(bench, begun).await
}

/// The outage includes any later one until the nodes are whole: sessions outlive their postmaster for a moment.
async fn until_whole(bench: &LoadBench<'_>, fault: Instant) -> Result<RecoveryTimes> {
    let whole = bench.whole(fault).await?;
    Ok((outage_since(bench, fault).await?, whole))
}

/// Prints its end too, which leads to the lines in the logs.
pub async fn outage_since(bench: &LoadBench<'_>, fault: Instant) -> Result<Option<Duration>> {
    if !bench.writes_again().await {
        return Ok(None);
    }
    let history = bench.workload.so_far();
    let outage = history.outage_since(fault);
    let ends: Vec<_> = history.acknowledged().map(|(attempt, _)| attempt.ended).collect();
    if let Some([_, end]) = ends.array_windows().rfind(|[from, to]| *to - *from == outage) {
        say(&format!("writes went on at {}", Timestamp::from(SystemTime::now() - end.elapsed())))?;
    }
    Ok(Some(outage))
}

/// Starts PostgreSQL with the configuration that its keeper has left.
async fn start_without_keeper(cluster: &TestCluster, node: &ClusterNode) -> Result<()> {
    // After a boot, other processes may have the ids in these files.
    let socket_lock = node.socket_dir().join(format!(".s.PGSQL.{}.lock", node.port()));
    for lock in [node.pgdata().join("postmaster.pid"), socket_lock] {
        std::fs::remove_file(&lock).with_context(|| lock.display().to_string())?;
    }
    let mut start = command("setpriv".as_ref());
    start.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--reset-env"]);
    start.arg(binaries::postgres("pg_ctl")?).args(["start", "--no-wait", "--silent", "-D"]);
    start.arg(node.pgdata());
    let log = cluster.sandbox().log(&format!("{}-alone", node.name()));
    host_of(node)?.start("pg_ctl", &start, &log)?.wait().await.map(drop)
}
