//! What the monitor observes of the nodes. It is lost when the process ends, so no durable decision may depend on its
//! being kept. `intake` updates it.
//!
//! A new leader keeps what it has observed as a follower (rule 17), unless it has had no report of the primary for
//! `node-timeout`. Answers from before its take-over do not show another monitor (rule 20).

use super::record::OtherMonitor;
use super::timings::FailoverProgress;
use crate::{Millis, with_drift};
use serde::{Deserialize, Serialize};
use shared::ids::{NodeId, Ticket};
use shared::lsn::LogPosition;
use shared::pgsettings::SettingCatalogue;
use shared::report::{NodeReport, ReplicaRow, SavedState};
use shared::settings::GroupTimers;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The end of a primary's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WrittenLog {
    pub(super) primary: NodeId,
    pub(super) end: LogPosition,
    pub(super) reported_at: Millis,
}

/// The observations of all nodes at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupView {
    /// When this process began to watch, or resumed after it was paused.
    pub watching_since: Millis,
    /// When this monitor took over. Until then another process answered the keepers.
    #[serde(default)]
    pub leading_since: Millis,
    /// When the group's phase was entered, on this process's clock.
    pub phase_since: Millis,
    /// When the last lease that any primary may hold ends. This is at least a whole lease after the start.
    pub leases_end: Millis,
    /// A primary was granted an unlimited lease.
    pub unlimited_lease: bool,
    /// The observations of each node.
    pub nodes: BTreeMap<NodeId, NodeEvidence>,
    /// Most nodes have fallen silent, so the monitor itself may be cut off.
    #[serde(default, rename = "doubting")]
    pub majority_silent: bool,
    /// The nodes that fell silent together with most others and have not reported since.
    #[serde(default)]
    pub lost: BTreeSet<NodeId>,
    /// The stages of a change of the primary.
    #[serde(default)]
    pub progress: FailoverProgress,
    /// The settings of each PostgreSQL version that the nodes run, as reported by their keepers.
    #[serde(default)]
    pub catalogues: BTreeMap<String, Arc<SettingCatalogue>>,
    /// The highest known position of each node's log ([`super::positions`]). The monitor stores it.
    #[serde(default)]
    pub reached: BTreeMap<NodeId, LogPosition>,
    /// What the primary's log lacks of that, by its last report.
    #[serde(default)]
    pub missing: Option<MissingLog>,
    /// That result lacks the reports of standbys, so the primary must not start yet.
    #[serde(default)]
    pub awaits_standbys: bool,
    /// With `max-data-loss`: how far the primary has written, unless that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written: Option<WrittenLog>,
    /// How long the last decision took until it was stored.
    #[serde(default)]
    pub decision_ms: u64,
    /// Since when each fault of a living primary has been observed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub faults: BTreeMap<ServiceFault, Millis>,
    /// The last primary that was overloaded when an election began, and that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_in_overload: Option<(NodeId, Millis)>,
    /// What a pause has prevented.
    #[serde(default)]
    pub withheld: super::silences::WithheldFailovers,
}

/// The observations of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeEvidence {
    /// Its newest report.
    pub report: Option<NodeReport>,
    /// The state of the group that its keeper has saved, sent with a report in quarantine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved: Option<Box<SavedState>>,
    /// When the report arrived.
    pub reported_at: Millis,
    /// Its connection was closed, and no new report has arrived since.
    pub closed: bool,
    /// The result of connecting to its keeper's REST interface.
    pub keeper: ProbeResult,
    /// The result of connecting to its PostgreSQL.
    pub postgres: ProbeResult,
    /// Its PostgreSQL has answered long after the last report, so no lease stops it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unguarded: bool,
    /// The results that its peers report.
    pub peers: BTreeMap<NodeId, ProbeResult>,
    /// Which monitor answers its reports, if its keeper was queried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact: Option<MonitorContact>,
    /// For a standby: since when the primary's reports have not listed it as streaming.
    pub absent_since: Option<Millis>,
    /// For a standby whose flush position may be within a record: the end of a record that it has not flushed yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_end: Option<LogPosition>,
    /// Since when its own reports have said that it streams.
    #[serde(default)]
    pub streaming_since: Option<Millis>,
    /// Since when its own reports have said that it does not stream.
    #[serde(default)]
    pub idle_since: Option<Millis>,
    /// When its keeper last joined again, perhaps from another address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejoined_at: Option<Millis>,
    /// The failure that was taken out of its report, since the other nodes are as slow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slowness: Option<String>,
    /// A standby has received WAL from it long after its last report.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sends_wal: bool,
    /// Those that were too short for a failover.
    #[serde(default)]
    pub silences: super::silences::NodeSilences,
}

/// The result of a probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ProbeResult {
    /// Not probed.
    #[default]
    Unknown,
    /// It answered.
    Answered(Millis),
    /// The connection was refused: the process is not running, or a firewall rejects it.
    Refused(Millis),
    /// No answer arrived in time.
    Silent(Millis),
}

impl ProbeResult {
    fn at(self) -> Option<Millis> {
        match self {
            Self::Unknown => None,
            Self::Answered(at) | Self::Refused(at) | Self::Silent(at) => Some(at),
        }
    }

    /// This result, or `Unknown` if it is older than `since`.
    #[must_use]
    pub fn newer_than(self, since: Millis) -> Self {
        if self.at().is_some_and(|at| at >= since) { self } else { Self::Unknown }
    }
}

/// Which monitor answers a node's reports, according to its keeper. A probe or a peer has queried it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MonitorContact {
    /// The newest answered report was sent at this time or later.
    pub answered_at: Millis,
    /// The monitor that answered it, if it was another one.
    pub monitor: OtherMonitor,
}

impl GroupView {
    /// The view of a monitor that has just started.
    pub fn starting(now: Millis, lease_ms: u64) -> Self {
        Self {
            watching_since: now,
            phase_since: now,
            // The previous process may have granted a lease just before it ended.
            leases_end: now.plus(with_drift(lease_ms)),
            ..Self::default()
        }
    }

    /// The monitor process was paused: what it observed before says nothing about the time in between.
    pub fn woke(&mut self, now: Millis) {
        self.watching_since = now;
    }

    /// The newest report of a node.
    pub fn report(&self, id: NodeId) -> Option<&NodeReport> {
        self.nodes.get(&id)?.report.as_ref()
    }

    /// The saved state of a node's keeper, with the report that contained it.
    pub fn saved(&self, id: NodeId) -> Option<(&NodeReport, &SavedState)> {
        let evidence = self.nodes.get(&id)?;
        Some((evidence.report.as_ref()?, evidence.saved.as_deref()?))
    }

    /// Whether the settings of the PostgreSQL version in this report are still unknown.
    pub fn wants_catalogue(&self, report: &NodeReport) -> bool {
        let version = report.postgres.version.as_ref();
        version.is_some_and(|version| !self.catalogues.contains_key(version))
    }

    /// The position at which a node is sealed under this ticket.
    pub fn sealed_position(&self, id: NodeId, ticket: Ticket) -> Option<LogPosition> {
        let sealed = self.report(id)?.sealed?;
        if sealed.ticket == ticket { sealed.position } else { None }
    }

    /// Whether a node has reported that it is sealed under this ticket.
    pub(crate) fn is_sealed(&self, id: NodeId, ticket: Ticket) -> bool {
        let sealed = self.report(id).and_then(|report| report.sealed);
        sealed.is_some_and(|sealed| sealed.ticket == ticket)
    }

    /// The other monitor to which a node reports: it has answered a report that was sent after the last one that
    /// arrived here. Monitors are not compared by name, so a monitor that restarts, moves or gets another URL is
    /// still the same. Contacts are recent enough that the drift between the two hosts' clocks is less than a report
    /// interval.
    pub fn other_monitor(&self, id: NodeId, timers: &GroupTimers) -> Option<&OtherMonitor> {
        let evidence = self.nodes.get(&id)?;
        let contact = evidence.contact.as_ref()?;
        // The previous monitor process may have answered before this one began.
        let last = evidence.reported_at.max(self.watching_since).max(self.leading_since);
        let is_other = contact.answered_at > last.plus(timers.report_interval_ms);
        is_other.then_some(&contact.monitor)
    }
}

impl NodeEvidence {
    /// For how long its last report shows that the node is alive.
    pub fn fresh_ms(&self, timers: &GroupTimers) -> u64 {
        let usual = timers.fresh_report_ms();
        if self.report.as_ref().is_some_and(|report| report.stretched) {
            return usual.max(timers.stretched_interval_ms() + timers.report_interval_ms / 2);
        }
        usual
    }

    /// Whether the newest information about the node is a report to this monitor.
    pub(crate) fn reports_here(&self) -> bool {
        let answered_at = self.contact.as_ref().map(|contact| contact.answered_at);
        self.report.is_some() && answered_at.is_none_or(|at| at <= self.reported_at)
    }
}

/// Whether a row of `pg_stat_replication` is a standby that can acknowledge commits.
pub fn is_streaming(replica: &ReplicaRow) -> bool {
    replica.state == "streaming"
}

/// What the log of the recorded primary lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MissingLog {
    /// Where its log ends.
    pub end: LogPosition,
    /// A node that has had more WAL.
    pub node: NodeId,
    /// The end of that node's log.
    pub reached: LogPosition,
}

/// Why applications cannot commit on a primary that is not dead. The more specific causes come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ServiceFault {
    /// Its keeper is gone, and a load balancer or a change of the sync set needs it.
    NoKeeper,
    /// It does not report, and no standby streams from it.
    Isolated,
    /// Its PostgreSQL gets no new connections.
    Unreachable,
    /// The checks of load balancers reach the standbys, but not this node.
    Unchecked,
    /// Its interface for the virtual IP has no link.
    Unplugged,
    /// One of its file systems has no space.
    DiskFull,
    /// Healthy standbys confirm none of its WAL, for no known reason.
    Unconfirmed,
    /// Its reports are late again, and it has committed nothing since they first were.
    Unsteady,
    /// It has been away for a large share of the last minute, and is away again.
    Flapping,
}
