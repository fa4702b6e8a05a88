//! The steps of a keeper, and a table of them for readers. `plan.rs` chooses the next one.

use super::view::ManagedFile;
use serde::{Deserialize, Serialize};
use shared::ids::{NodeId, Ticket, TimelineId};
use shared::lsn::LogPosition;
use shared::report::{KeptData, StepView};
use shared::spec::SyncSpec;
use shared::state::NodeState;

/// One step. Each step is idempotent and safe to repeat after a crash at any point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanStep {
    /// Create a new cluster.
    Initialise,
    /// Set up a cluster that pgtandem did not create: roles, include line, HBA block.
    Adopt,
    /// Write the managed configuration, and reload it if PostgreSQL is running.
    Configure(ManagedFile),
    /// Start PostgreSQL as a standby, with the settings of the managed file.
    StartStandby,
    /// Start PostgreSQL as a primary, with the settings of the managed file.
    StartPrimary,
    /// Stop PostgreSQL after the standbys have received all WAL.
    StopFast,
    /// Stop PostgreSQL immediately.
    StopImmediate,
    /// Stop PostgreSQL for a restart that the operator requested.
    Restart,
    /// Create the admission slot on the upstream, and store the proof.
    Admit {
        /// The upstream.
        upstream: NodeId,
        /// The ticket in the slot's name.
        admission: Ticket,
        /// Then the keeper starts its own WAL receiver (rule 29).
        #[serde(default)]
        receives: bool,
    },
    /// End the keeper's WAL receiver, and wait for its last write.
    EndReceiver,
    /// Make a fresh copy of the primary.
    Clone {
        /// The primary.
        from: NodeId,
    },
    /// Restore the newest backup from the archive.
    Restore,
    /// Stop, and replace the data by the copy that a restore has prepared.
    InstallRestored,
    /// Mark the data as lost, so that a restore can use their files and their space.
    GiveUpData,
    /// Abandon a clone, and use the data beside it again.
    TakeBackData,
    /// Compare the local log with the primary's, byte by byte, as far as both exist.
    CompareLogs {
        /// The primary.
        with: NodeId,
    },
    /// Disconnect from the upstream, and replay WAL from the archive. The earlier proof of the log no longer holds.
    CatchUp,
    /// Stop, and rewind the local log to the point where it left the upstream's history. This is one step, since the
    /// end of the log, and so the divergence, is only known while PostgreSQL is running.
    Rewind {
        /// The primary.
        from: NodeId,
    },
    /// Promote onto this timeline (rule 8).
    Promote {
        /// The reserved number.
        timeline: TimelineId,
    },
    /// Store a verified promotion.
    ConfirmPromotion,
    /// Rule 9, (i): block all commits.
    Block,
    /// Rule 9, (ii): let the members of this spec acknowledge commits.
    Set(SyncSpec),
    /// Rule 9, (iii): wait until they have passed the barrier.
    Barrier(SyncSpec),
    /// Checkpoint, so that pg_rewind sees the new timeline in the control file.
    Checkpoint,
    /// Checkpoint, so that the stop which follows is short.
    PrepareStop,
    /// End what holds up the replay of a standby without an upstream: a pause, and queries.
    ReleaseReplay,
    /// Run `pg_upgrade` beside the data of a primary that was stopped cleanly, and write the package (rule 26).
    Convert {
        /// The end of its log.
        end: LogPosition,
    },
    /// Combine the package with the relation files of a standby that was stopped cleanly.
    Assemble {
        /// The node that has the package.
        from: NodeId,
    },
    /// Stop, and put the data of the new version in the place of the old ones.
    SwitchVersion,
}

/// What a step does to PostgreSQL, for code that handles several steps alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// Replaces the data, in the background.
    Copy,
    /// Starts PostgreSQL.
    Start,
    /// Stops PostgreSQL.
    Stop,
    /// Writes the configuration and reloads it.
    Configure,
    /// Anything else.
    Other,
}

impl PlanStep {
    /// The name for people.
    pub fn name(&self) -> &'static str {
        self.facts().0
    }

    /// What the step does to PostgreSQL.
    pub fn kind(&self) -> StepKind {
        self.facts().1
    }

    /// Whether the log may get WAL that does not come from the archive, so that it is no longer `restored`.
    pub fn brings_other_wal(&self) -> bool {
        match self {
            Self::Promote { .. } | Self::StartPrimary => true,
            Self::Configure(file) => file.upstream.is_some() && !file.restore,
            Self::Initialise
            | Self::Adopt
            | Self::StartStandby
            | Self::StopFast
            | Self::StopImmediate
            | Self::Restart
            | Self::Admit { .. }
            | Self::EndReceiver
            | Self::Clone { .. }
            | Self::Restore
            | Self::InstallRestored
            | Self::GiveUpData
            | Self::TakeBackData
            | Self::CompareLogs { .. }
            | Self::CatchUp
            | Self::Rewind { .. }
            | Self::ConfirmPromotion
            | Self::Block
            | Self::Set(_)
            | Self::Barrier(_)
            | Self::Checkpoint
            | Self::PrepareStop
            | Self::Convert { .. }
            | Self::Assemble { .. }
            | Self::SwitchVersion
            | Self::ReleaseReplay => false,
        }
    }

    fn facts(&self) -> (&'static str, StepKind) {
        match self {
            Self::Initialise => ("initdb", StepKind::Other),
            Self::Adopt => ("adopt", StepKind::Configure),
            Self::Configure(_) => ("configure", StepKind::Configure),
            Self::StartStandby => ("start as a standby", StepKind::Start),
            Self::StartPrimary => ("start as the primary", StepKind::Start),
            Self::StopFast => ("stop (fast)", StepKind::Stop),
            Self::StopImmediate => ("stop (immediate)", StepKind::Stop),
            Self::Restart => ("restart", StepKind::Stop),
            Self::Admit { .. } => ("admission", StepKind::Other),
            Self::EndReceiver => ("end the keeper's receiver", StepKind::Other),
            Self::Clone { .. } => ("clone", StepKind::Copy),
            Self::Restore => ("restore", StepKind::Copy),
            Self::InstallRestored => ("install the restored copy", StepKind::Stop),
            Self::GiveUpData => ("give up the data", StepKind::Stop),
            Self::TakeBackData => ("take back the old data", StepKind::Other),
            Self::CompareLogs { .. } => ("compare logs", StepKind::Other),
            Self::CatchUp => ("catch up from the archive", StepKind::Configure),
            Self::Rewind { .. } => ("rewind", StepKind::Copy),
            Self::Promote { .. } => ("promote", StepKind::Other),
            Self::ConfirmPromotion => ("confirm promotion", StepKind::Other),
            Self::Block => ("block commits", StepKind::Configure),
            Self::Set(_) => ("set sync spec", StepKind::Configure),
            Self::Barrier(_) => ("wait for the barrier", StepKind::Other),
            Self::Checkpoint => ("checkpoint", StepKind::Other),
            Self::PrepareStop => ("checkpoint before the stop", StepKind::Other),
            Self::ReleaseReplay => ("release replay", StepKind::Other),
            Self::Convert { .. } => ("convert", StepKind::Other),
            Self::Assemble { .. } => ("assemble", StepKind::Other),
            Self::SwitchVersion => ("switch the version", StepKind::Stop),
        }
    }
}

/// The next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextAction {
    /// Do this.
    Do(PlanStep),
    /// Wait until this has happened.
    Wait(AwaitedEvent),
    /// The goal is reached.
    Reached,
}

/// The result of planning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodePlan {
    /// The state that the node reports.
    pub state: NodeState,
    /// The next action.
    pub next: NextAction,
}

/// What a keeper waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AwaitedEvent {
    /// The end of the replay.
    Replay,
    /// The moment at which PostgreSQL's WAL receiver takes over from the keeper's.
    Handover,
    /// The primary as its upstream, since data are copied from there only (rule `reattached`).
    Attachment,
    /// A decision about its data.
    Operator(KeptData),
    /// Something on which no decision depends, as it is shown.
    Other(&'static str),
}

impl AwaitedEvent {
    /// The text for the status.
    pub fn text(self) -> &'static str {
        match self {
            Self::Replay => StepView::REPLAY,
            Self::Handover => "replay, while its keeper receives WAL; remote_apply has to wait",
            Self::Attachment => "the primary as its upstream",
            Self::Operator(why) => why.awaited(),
            Self::Other(text) => text,
        }
    }
}

impl NextAction {
    /// A wait for [`AwaitedEvent::Other`].
    pub const fn wait(text: &'static str) -> Self {
        Self::Wait(AwaitedEvent::Other(text))
    }
}

impl NodePlan {
    /// The plan while a copy or a rewind runs.
    pub const COPYING: Self =
        Self { state: NodeState::Catchingup, next: NextAction::wait("the copy") };

    pub(crate) fn new(state: NodeState, next: NextAction) -> Self {
        Self { state, next }
    }

    pub(crate) fn step(state: NodeState, step: PlanStep) -> Self {
        Self { state, next: NextAction::Do(step) }
    }

    pub(crate) fn keeping(why: KeptData) -> Self {
        Self::new(NodeState::Catchingup, NextAction::Wait(AwaitedEvent::Operator(why)))
    }

    pub(crate) fn wait(state: NodeState, what: &'static str) -> Self {
        Self { state, next: NextAction::wait(what) }
    }
}

/// One row of [`STEP_TABLE`].
#[derive(Debug, Serialize)]
pub struct StepRow {
    /// The monitor's goal for the node.
    pub goal: &'static str,
    /// What the keeper finds on the node.
    pub observation: &'static str,
    /// What it does then.
    pub step: &'static str,
}

const fn row(goal: &'static str, observation: &'static str, step: &'static str) -> StepRow {
    StepRow { goal, observation, step }
}

/// What a keeper does for each goal, for `pgtandem-keeper rules` and docs/internals/state-machine.md. The first row
/// whose goal and observation match applies.
pub const STEP_TABLE: &[StepRow] = &[
    row(
        "follow",
        "the keeper receives WAL, and PostgreSQL replays or commits need that stream",
        "wait; release a replay that stands still",
    ),
    row("any", "the keeper receives WAL", "end the keeper's receiver"),
    row(
        "all but maintenance",
        "a standby would replay into the wrong directory, or cannot become consistent",
        "stop (immediate)",
    ),
    row(
        "primary, follow, follow_archive, fast_forward",
        "PostgreSQL has a fault that a restart ends",
        "stop (fast)",
    ),
    row("wait", "any", "nothing"),
    row("dropped", "PostgreSQL runs", "stop (fast)"),
    row("follow", "an operator asked for a new copy", "clone"),
    row(
        "primary, follow, follow_archive",
        "an operator asked for a restart, PostgreSQL responds",
        "restart",
    ),
    row(
        "seal",
        "the copy of a restore is complete, and the primary has drained",
        "install the restored copy",
    ),
    row("seal, maintenance", "the node is kept on the version before an upgrade", "stop (fast)"),
    row(
        "seal, follow",
        "an upgrade is decided, and the new data are complete",
        "switch the version",
    ),
    row("seal", "the primary has stopped for an upgrade", "convert, start as a standby"),
    row(
        "seal, follow",
        "the log ends where the primary was converted",
        "wait for the replay, stop (fast), assemble",
    ),
    row("follow, follow_archive", "the data are of another version", "clone, or restore"),
    row(
        "follow, or any of the only node",
        "an operator asked for a restore in place",
        "stop (fast), give up the data",
    ),
    row("maintenance", "PostgreSQL is writable", "stop (immediate)"),
    row("seal", "PostgreSQL is writable and draining", "checkpoint before the stop, once"),
    row(
        "seal",
        "PostgreSQL is writable and draining, a pre_demote hook has not answered yet",
        "wait for it, within its time limit",
    ),
    row("seal", "PostgreSQL is writable", "stop (fast if it drains, else immediate)"),
    row("seal", "standby with an upstream", "configure without upstream, wait for the replay"),
    row("seal", "replay stands still", "release replay"),
    row("seal", "replay still does nothing", "stop (immediate), start as a standby"),
    row(
        "seal",
        "PostgreSQL is stopped",
        "start as a standby without upstream; a drained primary stays down",
    ),
    row("fast_forward", "sealed, behind the target", "configure with the source as upstream"),
    row("fast_forward", "target reached", "configure without upstream, wait for the replay"),
    row("follow", "empty or incomplete data directory", "clone"),
    row("follow", "PostgreSQL is writable", "stop (immediate)"),
    row(
        "follow",
        "restored from a backup, and the archive may have newer WAL",
        "configure with the archive and without upstream, start as a standby",
    ),
    row(
        "follow",
        "the upstream lacks WAL, and the archive may have it",
        "catch up from the archive: no upstream, no admission",
    ),
    row(
        "follow",
        "the archive has no newer WAL",
        "configure without it, wait for the replay; clone if it never became consistent",
    ),
    row("follow", "the upstream lacks WAL, and so does the archive", "clone"),
    row(
        "follow",
        "it has over 32 MB to replay, and no upstream or commits wait for its stream",
        "seal, admission; the keeper receives WAL",
    ),
    row("follow", "commits wait for its stream, and its replay stands still", "release replay"),
    row("follow", "end of the log unknown", "seal"),
    row(
        "follow",
        "log of a running standby is a prefix of the primary's history",
        "admission; the keeper receives WAL",
    ),
    row("follow", "log is a prefix of the upstream's history", "admission, configure, stream"),
    row(
        "follow",
        "log on a timeline that was accepted as another node's, or that diverged and reached a number of the cluster's",
        "clone",
    ),
    row("follow", "log has diverged", "stop (fast), rewind; clone if that fails"),
    row(
        "follow",
        "a copy or a rewind is needed, the upstream is a standby",
        "wait for the primary as its upstream",
    ),
    row("follow_archive", "the site is shut down", "stop (fast)"),
    row("follow_archive", "the other site has given up WAL of this node by a restore", "restore"),
    row("follow_archive", "empty or incomplete data directory", "restore"),
    row("follow_archive", "an operator asked for a new copy", "restore"),
    row("follow_archive", "PostgreSQL is writable", "stop (immediate)"),
    row("follow_archive", "the log was written in an active site, its end is unknown", "seal"),
    row(
        "follow_archive",
        "the log was written in an active site, and the other site continues it",
        "catch up from the archive",
    ),
    row(
        "follow_archive",
        "the log was written in an active site, and has WAL that the other site lacks",
        "wait for an operator",
    ),
    row(
        "follow_archive",
        "anything else",
        "configure with the archive, and with the leader as upstream; start as a standby",
    ),
    row("primary of the first epoch", "empty or incomplete data directory", "initdb"),
    row("primary of the first epoch", "cluster that pgtandem did not create", "adopt"),
    row("primary", "sealed standby that was promoted manually", "wait for another primary"),
    row(
        "primary",
        "sealed standby, a pre_promote hook has not answered yet, or rejects",
        "wait for it, within its time limit; run it again later",
    ),
    row(
        "primary",
        "sealed standby that has replayed its log",
        "promote onto the reserved timeline, confirm promotion",
    ),
    row("primary", "promoted, stopped, lease held", "start as the primary"),
    row(
        "primary",
        "promoted, running",
        "block commits, set sync spec, wait for the barrier, checkpoint",
    ),
    row("primary", "lease expired", "suspend or stop (the guard), then wait for a new lease"),
];
