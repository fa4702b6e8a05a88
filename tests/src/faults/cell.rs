//! One fault at one place, and its verdict.

use super::clients::{KEYS, LedgerClient};
use super::inject::LastingFault;
use super::lab::{FaultLab, until_ok};
use super::layout::{LabLayout, LabStorage};
use super::table::{FaultPlace, FaultRow};
use crate::harness::sql::SqlSession;
use crate::harness::wait::eventually_every;
use anyhow::{Context as _, Result, ensure};
use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

/// Three times the default `node-timeout`. Each fault stays at least so long, and a longer outage fails its cell.
pub(super) const PROMISE: Duration = Duration::from_secs(9);
/// A longer outage is not measured.
const LIMIT: Duration = Duration::from_secs(30);
const STATUS_PAUSE: Duration = Duration::from_millis(500);
/// How much longer a fault stays while `status` shows no cause.
const STATUS_GRACE: Duration = Duration::from_secs(4);
const MOST_CHANGES: u64 = 2;

/// A fault at a place.
#[derive(Clone, Copy, Debug)]
pub struct FaultCell {
    pub(super) row: &'static FaultRow,
    pub(super) place: FaultPlace,
    /// The cluster has two nodes and one monitor.
    pub(super) is_pair: bool,
}

/// What was observed in a cell.
#[derive(Clone, Debug)]
pub struct CellResult {
    pub(super) cell: FaultCell,
    /// The longest time without a commit, behind HAProxy and with all hosts.
    pub(super) outages: [Duration; 2],
    /// The longer of the two after the loss of the primary's host; `None` if `check` has promised no failover.
    pub(super) second_outage: Option<Duration>,
    /// Of the primary, while the fault lasted.
    pub(super) changes: u64,
    /// The first line of `status` that named the cause.
    pub(super) cause: Option<String>,
    /// The first line of each `status` while the fault lasted.
    pub(super) summaries: Vec<String>,
    /// Before the fault. A warning that an earlier cell has left names no cause.
    earlier_status: String,
    /// Why it has failed.
    pub failure: Option<String>,
}

/// The hosts of a cell, by their index.
struct CellHosts {
    faulty: Vec<usize>,
    leader: usize,
    /// Where the operator is.
    observer: usize,
}

impl FaultCell {
    pub(super) async fn run(self, lab: &mut FaultLab<'_>) -> CellResult {
        let mut result = CellResult::new(self);
        result.failure =
            self.measure(lab, &mut result).await.err().map(|error| format!("{error:#}"));
        result
    }

    pub(super) fn layout(self) -> LabLayout {
        let storage = if self.row.needs_slow_drives() {
            LabStorage::FaultyVolumes
        } else {
            LabStorage::Volumes
        };
        LabLayout {
            nodes: if self.is_pair { 2 } else { 3 },
            has_one_monitor: self.is_pair,
            storage,
            has_summarizer: self.row.needs_summarizer(),
        }
    }

    pub(super) fn place_name(self) -> String {
        format!("{}{}", if self.is_pair { "pair-" } else { "" }, self.place.name())
    }

    fn hosts(self, primary: usize) -> CellHosts {
        let standby = (primary + 1) % usize::from(self.layout().nodes);
        let observer = 3 - primary - standby;
        let (faulty, leader) = match self.place {
            FaultPlace::Primary => (vec![primary], observer),
            FaultPlace::Standby => (vec![standby], observer),
            FaultPlace::Leader => (vec![standby], standby),
            FaultPlace::Both => (vec![primary], primary),
            FaultPlace::Everywhere => (vec![primary, standby, observer], observer),
        };
        CellHosts { faulty, leader, observer }
    }

    async fn measure(self, lab: &mut FaultLab<'_>, result: &mut CellResult) -> Result<()> {
        let before = lab.settled().await?;
        let primary = lab.primary_in(&before)?;
        let CellHosts { faulty, leader, observer } = self.hosts(primary);
        lab.lead_from(leader).await?;
        let preferred = if self.place == FaultPlace::Standby { faulty.as_slice() } else { &[] };
        set_priority(lab, preferred, "90").await?;
        let clients = LedgerClient::start_both(lab, primary);
        let started = Instant::now();
        result.earlier_status = until_ok("the first commits", async || {
            both_commit(&clients, started)?;
            lab.host(observer)?.pgtandem(&["status"]).await
        })
        .await?;
        let began = Instant::now();
        for fault in self.row.faults {
            lab.inject(*fault, &faulty).await?;
        }
        let stay = if self.row.late.is_empty() { PROMISE } else { Duration::ZERO };
        let watched = self.watch(lab, observer, (&clients, began + stay), result);
        let (watched, decided) = tokio::join!(watched, self.monitors_decide(lab, observer));
        result.outages = clients.each_ref().map(|client| client.outage_since(began));
        watched.and(decided)?;
        result.changes = until_ok("a status", async || lab.status(observer).await).await?.epoch.0
            - before.epoch.0;
        // Where nothing is to be repaired, each change is needless.
        let most = if self.row.causes.is_empty() { 0 } else { MOST_CHANGES };
        ensure!(result.changes <= most, "the primary changed {} times", result.changes);
        let mut survivor = observer;
        let checked = lab.host(observer)?.check(&lab.sandbox).await?;
        ensure!(checked.ready || self.row.late.is_empty(), "{checked:?}");
        if checked.ready {
            let lost = lab.primary_in(&lab.status(observer).await?)?;
            survivor = if lost == observer { primary } else { observer };
            for fault in self.row.late {
                lab.inject(*fault, &faulty).await?;
            }
            result.second_outage = Some(self.lose_primary(lab, [lost, survivor], &clients).await?);
        }
        if self.row.can_end() {
            lab.repair().await?;
            lab.settled().await.context("after the end of the fault")?;
            set_priority(lab, preferred, "50").await?;
        }
        no_commit_is_lost(lab, survivor, &clients).await
    }

    /// The second fault. Returns the longer outage of the two clients.
    async fn lose_primary(
        self,
        lab: &mut FaultLab<'_>,
        [primary, survivor]: [usize; 2],
        clients: &[LedgerClient; 2],
    ) -> Result<Duration> {
        let epoch = lab.status(survivor).await?.epoch;
        let began = Instant::now();
        lab.inject(LastingFault::PowerOff, &[primary]).await?;
        if lab.active.has_left_behind() {
            // Commits need that node as a standby.
            until_ok("an election", async || {
                (lab.status(survivor).await?.epoch > epoch).then_some(()).context("none has ended")
            })
            .await?;
            lab.network.drop_packets(&[])?;
        }
        let what = "the failover that `check` has promised";
        eventually_every(STATUS_PAUSE, what, LIMIT + self.row.allowance(self.place), async || {
            Ok(both_commit(clients, began + PROMISE).map_err(|error| error.to_string()))
        })
        .await?;
        let [held, direct] = clients.each_ref().map(|client| client.outage_since(began));
        Ok(held.max(direct))
    }

    /// Reads `status` until both clients have committed after the given time.
    async fn watch(
        self,
        lab: &FaultLab<'_>,
        observer: usize,
        (clients, since): (&[LedgerClient; 2], Instant),
        result: &mut CellResult,
    ) -> Result<()> {
        let log = lab.sandbox.root().join(format!("{}.status", self.to_string().replace('/', ".")));
        eventually_every(STATUS_PAUSE, "writes", LIMIT, async || {
            let status = lab.host(observer)?.pgtandem(&["status"]).await;
            result.cause = result
                .cause
                .take()
                .or_else(|| self.cause_in(status.as_ref().ok()?, &result.earlier_status));
            let status = status.unwrap_or_else(|error| format!("{error:#}"));
            std::fs::write(&log, &status)?;
            result.summaries.extend(status.lines().next().map(ToOwned::to_owned));
            Ok(match both_commit(clients, since) {
                Ok(()) if !shows_writes(&status) => {
                    Err(format!("status denies the commits\n{status}"))
                }
                Ok(()) if result.is_explained() => Ok(()),
                Ok(()) if both_commit(clients, since + STATUS_GRACE).is_ok() => Ok(()),
                Ok(()) => Err(format!("the commits have ended again\n{status}")),
                Err(error) => Err(format!("{error}\n{status}")),
            })
        })
        .await
    }

    /// Clients do not notice monitors that cannot decide, so a change has to be stored.
    async fn monitors_decide(self, lab: &FaultLab<'_>, observer: usize) -> Result<()> {
        if self.place != FaultPlace::Leader {
            return Ok(());
        }
        set_priority(lab, &[observer], "51").await?;
        set_priority(lab, &[observer], "50").await
    }

    fn cause_in(self, status: &str, earlier: &str) -> Option<String> {
        let names_it = |line: &&str| self.row.causes.iter().any(|cause| line.contains(cause));
        status.lines().filter(|line| !earlier.contains(line)).find(names_it).map(ToOwned::to_owned)
    }
}

/// Asks the monitor of each host itself, or the only one.
async fn set_priority(lab: &FaultLab<'_>, hosts: &[usize], priority: &str) -> Result<()> {
    for at in hosts {
        let host = lab.host(*at)?;
        let asked = if lab.layout.has_one_monitor { lab.desk()? } else { host };
        let change = ["set", "node", &host.node_name(), "candidate-priority", priority];
        until_ok("a decision of the monitors", async || asked.pgtandem(&change).await).await?;
    }
    Ok(())
}

fn shows_writes(status: &str) -> bool {
    status.contains("writable yes") || status.contains("are slow or wait")
}

fn both_commit(clients: &[LedgerClient; 2], since: Instant) -> Result<()> {
    for (client, route) in clients.iter().zip(["behind HAProxy", "with all hosts"]) {
        ensure!(client.has_committed_since(since), "no commit of the client {route}");
    }
    Ok(())
}

pub(super) async fn no_commit_is_lost(
    lab: &FaultLab<'_>,
    observer: usize,
    clients: &[LedgerClient],
) -> Result<()> {
    let acknowledged: Vec<_> = clients.iter().flat_map(LedgerClient::keys).collect();
    let stored = until_ok("the rows of the primary", async || {
        let primary = lab.host(lab.primary_in(&lab.status(observer).await?)?)?;
        let address = lab.names.get(&primary.dns_name()).context("no address")?;
        SqlSession::connect((address, 5432).into()).await?.column::<i64>(KEYS).await
    });
    let stored = BTreeSet::from_iter(stored.await?);
    let lost = acknowledged.iter().filter(|key| !stored.contains(key)).count();
    ensure!(lost == 0, "{lost} acknowledged commits are lost");
    Ok(())
}

impl CellResult {
    fn new(cell: FaultCell) -> Self {
        Self {
            cell,
            outages: Default::default(),
            second_outage: None,
            changes: 0,
            cause: None,
            summaries: Vec::new(),
            earlier_status: String::new(),
            failure: None,
        }
    }

    /// Fails an outage beyond P8. Tests share the processors, and so leave that out.
    #[must_use]
    pub fn held_to_promise(self) -> Self {
        let FaultCell { row, place, .. } = self.cell;
        let is_late = row.is_promised(place) && self.outages.iter().any(|outage| *outage > PROMISE)
            || self.second_outage > Some(PROMISE + row.allowance(place));
        let late = is_late.then(|| "writes were not back within three node timeouts".to_owned());
        Self { failure: self.failure.or(late), ..self }
    }

    pub(super) fn is_explained(&self) -> bool {
        self.cause.is_some() || self.cell.row.causes.is_empty()
    }

    pub(super) fn failed(cell: FaultCell, error: &anyhow::Error) -> Self {
        Self { failure: Some(format!("{error:#}")), ..Self::new(cell) }
    }
}

impl fmt::Display for FaultCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.row.name, self.place_name())
    }
}

impl fmt::Display for CellResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { cell, changes, .. }, [held, direct]) =
            (self, self.outages.map(|it| it.as_secs_f64()));
        write!(f, "{cell}: HAProxy {held:.1} s, all hosts {direct:.1} s, changes {changes}; ")?;
        match self.second_outage {
            Some(outage) => write!(f, "ready, then {:.1} s; ", outage.as_secs_f64())?,
            None => f.write_str("not ready; ")?,
        }
        match &self.failure {
            Some(failure) => write!(f, "FAILED: {failure}"),
            None => f.write_str(self.cause.as_deref().unwrap_or("status names no cause")),
        }
    }
}
