//! Whether a node can do a job: one table of facts, each with the jobs that it rules out and one sentence for the
//! operator.
//!
//! The order of the candidates is in `ranking`, and the lag allowed for a new member of the sync set in `sync`.

use super::detector::NodeHealth;
use super::snapshot::GroupSnapshot;
use shared::ids::{NodeId, NodeName};
use shared::report::{DataState, NodeReport, ReadyCondition};

/// The largest lag of a standby that is close to its primary: one WAL segment of the default size. Commits and
/// switchovers that need a standby with a larger lag would wait for long while it catches up.
pub const MAX_CLOSE_LAG_BYTES: u64 = 16 * 1024 * 1024;

/// A job for which a node may be needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeJob {
    /// Can be elected without an operator's request.
    Candidate,
    /// Can be elected because an operator named it, whatever its candidate priority.
    NamedCandidate,
    /// Can take over from a primary whose keeper is stopping.
    Successor,
    /// Can take over from a serving primary, while writes wait.
    SwitchoverTarget,
    /// Can be in the sync set, so that commits wait for it.
    SyncStandby,
    /// Can send WAL to another standby.
    Upstream,
    /// Can receive WAL from another standby.
    Downstream,
}

/// Why a node cannot do a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ineligible {
    NotInGroup,
    /// It is in maintenance, or entering it.
    Maintenance,
    /// It has the version from before an upgrade.
    Kept,
    Dropping,
    /// The failure detector considers it dead, for this reason.
    Dead(String),
    /// It has not reported to this monitor process.
    Unheard,
    /// The reports of its keeper have stopped.
    Silent,
    /// This file of its data is missing. Its log is complete.
    MissingFiles(String),
    /// Its keeper cannot run PostgreSQL, for this reason.
    CannotRun(String),
    /// It has no complete copy of the data.
    NoData,
    /// A clone is being made beside its data.
    BeingCopied,
    /// It was promoted outside pgtandem: its log continues, or is about to, on a timeline that belongs to no epoch.
    Diverged,
    /// Its keeper is stopping.
    Stopping,
    /// Its `pre_promote` hook refuses, for this reason.
    Vetoed(String),
    /// It needs data that only the primary has.
    NeedsPrimary,
    /// It has a `replay-delay`.
    Delayed,
    Priority,
    DiskFull,
    /// Unlike the primary, it has no link for the virtual IP.
    Unplugged,
    /// It cannot store an assignment or a promotion, for this reason.
    CannotStore(String),
    /// It replicates from another standby.
    Cascaded,
    NotStreaming,
    /// Its keeper receives the WAL, until its PostgreSQL has replayed it.
    Replaying,
    FarBehind,
    /// Its replay takes so many seconds, which is longer than `max-replay-time`.
    LongReplay(u64),
}

type Fact = fn(&GroupSnapshot<'_>, NodeId) -> Option<Ineligible>;

/// The facts in order of precedence, each with the jobs that it rules out.
const FACTS: &[(Fact, &[NodeJob])] = {
    use NodeJob::{
        Candidate, Downstream, NamedCandidate, Successor, SwitchoverTarget, SyncStandby, Upstream,
    };
    &[
        (
            not_in_group,
            &[
                Candidate,
                NamedCandidate,
                Successor,
                SwitchoverTarget,
                SyncStandby,
                Upstream,
                Downstream,
            ],
        ),
        (
            maintenance,
            &[Candidate, NamedCandidate, Successor, SwitchoverTarget, SyncStandby, Upstream],
        ),
        // A candidate that is being dropped ranks last, and stays if no other node can be the primary.
        (dropping, &[Successor, SwitchoverTarget, SyncStandby, Upstream]),
        (dead, &[Candidate, NamedCandidate, SwitchoverTarget, SyncStandby, Upstream]),
        (unheard, &[Candidate, NamedCandidate, Successor, SwitchoverTarget]),
        // A primary hands over only to a node that reports; otherwise it stops without a successor.
        (silent, &[Successor, SwitchoverTarget]),
        // Its log is complete, so another standby can stream from it.
        (missing_files, &[Candidate, NamedCandidate, Successor, SwitchoverTarget, SyncStandby]),
        (
            cannot_run,
            &[Candidate, NamedCandidate, Successor, SwitchoverTarget, SyncStandby, Upstream],
        ),
        // The sync set is based on what the primary reports, and the primary lists no standby without data.
        (no_data, &[Candidate, NamedCandidate, Successor, SwitchoverTarget, Upstream, Downstream]),
        (diverged, &[Candidate, NamedCandidate, Successor, SwitchoverTarget, Downstream]),
        (
            stopping,
            &[Candidate, NamedCandidate, Successor, SwitchoverTarget, SyncStandby, Upstream],
        ),
        (vetoed, &[Candidate, NamedCandidate, Successor, SwitchoverTarget]),
        (needs_primary, &[Downstream]),
        (delayed, &[Candidate, NamedCandidate, Successor, SwitchoverTarget, Upstream]),
        (priority, &[Candidate, Successor]),
        // An election accepts a node with a full disk if there is no other.
        (disk_full, &[SwitchoverTarget]),
        (unplugged, &[SwitchoverTarget]),
        (cannot_store, &[Successor, SwitchoverTarget]),
        // The primary would stop for a promotion that may never end.
        (storage_hangs, &[Successor, SwitchoverTarget]),
        (cascaded, &[SwitchoverTarget]),
        (not_streaming, &[Successor, SwitchoverTarget]),
        (far_behind, &[SwitchoverTarget]),
        (long_replay, &[SwitchoverTarget]),
    ]
};

impl GroupSnapshot<'_> {
    /// The first fact that rules out this job for the node.
    pub(crate) fn ineligible(&self, id: NodeId, job: NodeJob) -> Option<Ineligible> {
        let of_job = FACTS.iter().filter(|(_, ruled_out)| ruled_out.contains(&job));
        of_job.into_iter().find_map(|(fact, _)| fact(self, id))
    }

    pub(crate) fn is_eligible(&self, id: NodeId, job: NodeJob) -> bool {
        self.ineligible(id, job).is_none()
    }

    /// Whether a node other than the primary can do a job.
    pub(crate) fn has_standby_for(&self, job: NodeJob) -> bool {
        self.ids().any(|id| self.record.primary != Some(id) && self.is_eligible(id, job))
    }
}

impl Ineligible {
    /// A sentence about the node, with the command that helps.
    pub(crate) fn describe(&self, name: &NodeName) -> String {
        match self {
            Self::NotInGroup => format!("{name} is not in the cluster"),
            Self::Maintenance => {
                format!("{name} is in maintenance; `pgtandem maintenance off {name}` ends that")
            }
            Self::Kept => {
                format!("{name} is kept on the old version; `pgtandem upgrade finish` upgrades it")
            }
            Self::Dropping => format!("{name} is being dropped"),
            Self::Dead(why) => format!("{name} is dead: {why}"),
            Self::Unheard => format!("{name} has not reported since the monitor started"),
            Self::Silent => format!("{name} has stopped reporting"),
            Self::MissingFiles(missing) => format!("{name} lacks files: {missing}"),
            Self::CannotRun(why) => format!("{name} cannot run PostgreSQL: {why}"),
            Self::NoData => format!("{name} has no complete copy of the data"),
            Self::BeingCopied => format!(
                "{name} is being copied; without a primary, `pgtandem failover --allow-data-loss` uses its old data"
            ),
            Self::Diverged => format!(
                "{name} is on a timeline that was begun outside pgtandem; `pgtandem timelines` shows how to make its data the cluster's"
            ),
            Self::Stopping => format!("the keeper of {name} was asked to stop"),
            Self::Vetoed(why) => {
                format!("the pre_promote hook of {name} rejects the promotion: {why}")
            }
            Self::NeedsPrimary => format!("{name} needs data that only the primary has"),
            Self::Delayed => format!(
                "{name} replays with a delay; `pgtandem set node {name} replay-delay 0` ends that"
            ),
            Self::Priority => {
                format!("{name} is promoted only on request: its candidate priority is 0")
            }
            Self::DiskFull => format!("a disk of {name} is full"),
            Self::Unplugged => format!("the interface of {name} for the virtual IP has no link"),
            Self::CannotStore(why) => format!("{name}: {why}"),
            Self::Cascaded => format!(
                "{name} replicates from another standby; `pgtandem set node {name} replicate-from none` brings it to the primary"
            ),
            Self::NotStreaming => format!("{name} is not streaming from the primary"),
            Self::Replaying => format!(
                "{name} confirms commits, but its PostgreSQL still replays WAL; wait until `pgtandem status` shows it as secondary"
            ),
            Self::FarBehind => format!("{name} is more than 16 MB behind the primary"),
            Self::LongReplay(seconds) => format!(
                "{name} needs about {seconds} s to replay its WAL, and writes would wait as long; wait for it, or raise max-replay-time"
            ),
        }
    }
}

/// Whether the reporting node has a complete copy of the data and can run it.
pub(crate) fn has_data(report: &NodeReport) -> bool {
    lacks_data(report).is_none() && report.failed.is_none()
}

/// Whether the reporting node has data that a clone is to replace, and that an election can still use. That it has
/// `failed` may only mean that the clone has no source.
pub(crate) fn has_old_data(report: &NodeReport) -> bool {
    report.old_data && !report.behind
}

fn lacks_data(report: &NodeReport) -> Option<Ineligible> {
    match report.data {
        DataState::Present { .. } => None,
        DataState::Rebuilding if report.old_data => Some(Ineligible::BeingCopied),
        DataState::Empty | DataState::Rebuilding | DataState::Unusable => Some(Ineligible::NoData),
    }
}

fn not_in_group(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.node(id).is_none().then_some(Ineligible::NotInGroup)
}

pub(crate) fn maintenance(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let why =
        if group.record.versions.keeps(id) { Ineligible::Kept } else { Ineligible::Maintenance };
    group.node(id)?.maintenance.then_some(why)
}

pub(crate) fn dropping(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.node(id)?.dropping.then_some(Ineligible::Dropping)
}

fn dead(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    match group.health(id) {
        NodeHealth::Dead(why) => Some(Ineligible::Dead(why)),
        NodeHealth::Good | NodeHealth::Unknown | NodeHealth::Suspect => None,
    }
}

fn unheard(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.report(id).is_none().then_some(Ineligible::Unheard)
}

/// Compared with the newest report of any node, so that the result depends on reports alone.
pub(super) fn silent(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let reported_at = group.view.nodes.values().map(|evidence| evidence.reported_at);
    let newest = reported_at.max().unwrap_or_default();
    let is_heard = group.view.nodes.get(&id).is_some_and(|evidence| {
        !evidence.closed && newest.since(evidence.reported_at) < group.timers.node_timeout_ms
    });
    (!is_heard).then_some(Ineligible::Silent)
}

fn missing_files(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let missing = group.report(id)?.damage.missing.first()?;
    Some(Ineligible::MissingFiles(missing.clone()))
}

fn cannot_run(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let report = group.report(id).filter(|it| lacks_data(it) != Some(Ineligible::BeingCopied))?;
    report.failed.clone().map(Ineligible::CannotRun)
}

fn no_data(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    lacks_data(group.report(id)?)
}

fn diverged(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.report(id)?.diverged.as_ref().map(|_| Ineligible::Diverged)
}

pub(crate) fn stopping(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.report(id)?.leaving.then_some(Ineligible::Stopping)
}

fn vetoed(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.report(id)?.vetoes.clone().map(Ineligible::Vetoed)
}

fn needs_primary(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.report(id)?.needs_primary.then_some(Ineligible::NeedsPrimary)
}

fn delayed(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.record.is_delayed(id).then_some(Ineligible::Delayed)
}

pub(crate) fn priority(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    (group.node(id)?.preferences.candidate_priority == 0).then_some(Ineligible::Priority)
}

pub(crate) fn disk_full(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let is_full = group.report(id)?.room.iter().any(|room| !room.suffices());
    is_full.then_some(Ineligible::DiskFull)
}

fn unplugged(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let is_worse = !group.has_address_link(id)? && group.has_address_link(group.record.primary?)?;
    is_worse.then_some(Ineligible::Unplugged)
}

fn storage_hangs(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.slowness(id).map(|why| Ineligible::CannotStore(why.to_owned()))
}

fn cascaded(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    group.node(id)?.cascade.upstream.map(|_| Ineligible::Cascaded)
}

/// Needs both the primary's report and the standby's: the primary may list a standby that is already gone.
pub(crate) fn not_streaming(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let is_cascaded = group.node(id)?.cascade.upstream.is_some();
    let answering = group.replica(id).filter(|row| row.stalled_ms < group.longest_stall_ms());
    if group.report(id)?.streaming && (is_cascaded || answering.is_some()) {
        None
    } else if answering.is_some_and(|row| row.flushed.is_some() && row.replayed.is_none()) {
        Some(Ineligible::Replaying)
    } else {
        Some(Ineligible::NotStreaming)
    }
}

fn cannot_store(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let mut failed = group.readiness(id)?.failed.iter();
    let failed = failed.find(|it| it.condition == ReadyCondition::State.as_str())?;
    Some(Ineligible::CannotStore(failed.text.clone()))
}

fn long_replay(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let ms = group.replay_ms(id);
    (ms > group.timers.max_replay_time_ms).then_some(Ineligible::LongReplay(ms / 1000))
}

fn far_behind(group: &GroupSnapshot<'_>, id: NodeId) -> Option<Ineligible> {
    let end = group.primary_report()?.postgres.lsn?;
    // A standby that has just connected has confirmed no position yet. The old primary waits for it anyway.
    let flushed = group.replica(id)?.flushed?;
    (end.bytes_since(flushed) > MAX_CLOSE_LAG_BYTES).then_some(Ineligible::FarBehind)
}
