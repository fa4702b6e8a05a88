//! What may run beside what: one row for each kind of work, one column for each activity, and named exceptions.
//!
//! An automatic failover of a node has no row of its own, since no operation holds it back.

use crate::group::GroupSnapshot;
use crate::group::record::{GroupPhase, GroupRecord, OperationKind, TaskRecord};
use shared::backup::ArchiveTask;
use shared::ids::NodeId;
use shared::upgrade::UpgradeStage;

/// What is under way in a group. The first five are operations, of which there is one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupActivity {
    /// Work on one node.
    Node,
    /// A requested change of the primary.
    Primary,
    /// The election of a restored copy or of an accepted timeline.
    Data,
    /// A change of the site's role.
    Site,
    /// A change of the major version.
    Version,
    /// The group has had no primary yet.
    Forming,
    /// An election, automatic or requested.
    Election,
    /// The elected node is being promoted.
    Promotion,
    /// The newest sync set is not in force yet.
    SyncChange,
    /// A restore prepares its copy, which a change of the primary would discard.
    RestoreCopy,
    /// The other site may have read a declaration whose result is open.
    Declaration,
    /// Automation is paused.
    Paused,
    /// The site is shut down.
    ShutDown,
    /// A node is kept on the old version.
    KeptNode,
    /// The group follows a primary that pgtandem does not manage.
    Outside,
    /// `setup undo` has begun, so any server may run without its keeper.
    WayBack,
}

/// What a request or a rule wants to begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WantedWork {
    /// A planned change of the primary, also before its maintenance or its drop.
    Switchover,
    /// `promote` in an election that finds no candidate.
    Candidate,
    /// `failover`.
    Failover,
    /// `failover --allow-data-loss` that begins an election.
    FailoverWithLoss,
    /// The same during an election.
    AcceptLoss,
    /// `accept timeline`.
    AcceptTimeline,
    /// `maintenance on` of a standby, and `upgrade finish`.
    NodeChange,
    /// `maintenance off`. A running operation may be waiting for that node.
    Return(NodeId),
    /// `restart`.
    Restart(NodeId),
    /// `reinit`.
    Reinit(NodeId),
    /// `drop node` of a standby.
    Drop,
    /// `drop node --force`.
    ForcedDrop(NodeId),
    /// The copy of a restore, and then its election.
    Restore,
    /// `site init`, `site shutdown`, `site start`, and a new lease.
    SiteChange,
    /// `site demote` and `site switchover`.
    TurnEnd,
    /// `site promote` at a standby site, also for a `site switchover`.
    Takeover,
    /// `site promote` that accepts more than the declaration that waits.
    ForcedTakeover,
    /// The takeover from a lost site.
    AutomaticTakeover,
    /// `upgrade --to`.
    Upgrade,
    /// `upgrade rollback`.
    Rollback,
    /// `upgrade --key`.
    FollowUpgrade,
    /// `passwords rotate`. A return to the old version would bring the former ones back.
    Passwords,
    /// `setup undo`.
    WayBack,
    /// Each other request, and each rule that decides what nodes do next. Work with a row of its own needs both rows.
    AnyChange,
}

/// How wanted work relates to an activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkConflict {
    /// Both go on. Beside an operation, the work takes effect at once and has no operation of its own.
    Beside,
    /// The work does not begin.
    Refuse,
    /// The operation is withdrawn, and fails.
    Replace,
    /// The operation continues with what the work adds.
    Join,
}

/// A case in which a cell of the table does not apply.
type ConflictException = fn(&GroupSnapshot<'_>, WantedWork, GroupActivity) -> Option<WorkConflict>;

/// The first that applies counts.
const EXCEPTIONS: &[ConflictException] = &[
    // No loss is accepted while an upgrade converts the data.
    in_conversion,
    // A node that restores in place accepts no restart or reinit.
    on_overwritten_node,
    // `maintenance off` replaces `maintenance on` of its node, `reinit` an operation that waits for its node to follow,
    // and `drop node --force` each operation on its node.
    on_same_node,
    // `failover` replaces a restart, a reinit, and a change of the primary that waits for a clean stop.
    before_failover,
    // A rollback replaces the upgrade that it takes back. A standby cluster that is getting a new version accepts
    // another key and its passwords.
    of_same_upgrade,
    // In a group that has no primary by design, `drop node` replaces work on a node.
    without_primary,
    // If the group cannot get a primary, its operation gives way, and its election does not hold back the work that
    // could end it.
    in_stuck_group,
];

impl GroupActivity {
    /// The columns of the table. Of several refusals, the first is given.
    pub const ALL: [Self; 16] = [
        Self::Node,
        Self::Primary,
        Self::Data,
        Self::Site,
        Self::Version,
        Self::Forming,
        Self::Election,
        Self::Promotion,
        Self::SyncChange,
        Self::RestoreCopy,
        Self::Declaration,
        Self::Paused,
        Self::ShutDown,
        Self::KeptNode,
        Self::Outside,
        Self::WayBack,
    ];

    pub(super) fn is_operation(self) -> bool {
        matches!(self, Self::Node | Self::Primary | Self::Data | Self::Site | Self::Version)
    }

    fn of(kind: OperationKind) -> Self {
        use OperationKind as Kind;
        match kind {
            Kind::MaintenanceOn
            | Kind::MaintenanceOff
            | Kind::Drop
            | Kind::Restart
            | Kind::Reinit
            | Kind::FinishUpgrade => Self::Node,
            Kind::Switchover | Kind::Failover | Kind::Promote => Self::Primary,
            Kind::Restore | Kind::AcceptTimeline => Self::Data,
            Kind::InitSite
            | Kind::DemoteSite
            | Kind::PromoteSite
            | Kind::SwitchSite
            | Kind::ShutDownSite => Self::Site,
            Kind::Upgrade | Kind::RollBackUpgrade | Kind::FollowUpgrade => Self::Version,
        }
    }

    /// Nothing is stored for this: it follows from the record.
    pub(super) fn is_under_way(self, record: &GroupRecord) -> bool {
        match self {
            Self::Node | Self::Primary | Self::Data | Self::Site | Self::Version => {
                record.operation.as_ref().is_some_and(|it| Self::of(it.kind) == self)
            }
            Self::Forming => record.phase == GroupPhase::Forming,
            Self::Election => record.phase.election().is_some(),
            Self::Promotion => record.phase == GroupPhase::Promoting,
            Self::SyncChange => record.phase == GroupPhase::Serving && !record.is_sync_settled(),
            Self::RestoreCopy => restore_copy(record).is_some(),
            Self::Declaration => {
                let takeover = record.standby_cluster().and_then(|cluster| cluster.takeover);
                takeover.is_some_and(|it| it.is_declared)
                    || record.site.as_ref().is_some_and(|site| site.claim.is_some())
            }
            Self::Paused => record.paused.is_some(),
            Self::ShutDown => record.site.as_ref().is_some_and(|site| site.is_shut_down),
            Self::KeptNode => record.nodes.keys().any(|id| record.versions.keeps(*id)),
            Self::Outside => record.follows_outside(),
            Self::WayBack => record.is_on_way_back(),
        }
    }
}

impl WantedWork {
    /// Its row, in the order of [`GroupActivity::ALL`].
    #[rustfmt::skip]
    pub fn conflicts(self) -> [WorkConflict; 16] {
        use WorkConflict::{Beside as o, Join as J, Refuse as X, Replace as R};
        match self {
            //                          node prim data site vers  form elec prom sync  copy decl  paus down kept  outs back
            Self::Switchover
            | Self::Upgrade
            | Self::Rollback        => [X,   X,   X,   X,   X,    X,   X,   X,   o,    X,   o,    o,   o,   o,    X,   X],
            Self::Failover
            | Self::Restore
            | Self::SiteChange      => [X,   X,   X,   X,   X,    X,   X,   X,   o,    o,   o,    o,   o,   o,    X,   X],
            Self::NodeChange        => [X,   X,   X,   X,   X,    X,   X,   X,   o,    o,   o,    o,   o,   o,    o,   X],
            Self::Restart(_)
            | Self::Reinit(_)       => [X,   X,   X,   X,   X,    X,   X,   X,   o,    o,   o,    o,   X,   o,    o,   X],
            Self::FollowUpgrade     => [X,   X,   X,   X,   X,    X,   X,   X,   o,    o,   o,    o,   X,   o,    X,   X],
            Self::Drop              => [X,   X,   X,   X,   X,    o,   X,   X,   o,    o,   o,    o,   o,   o,    o,   X],
            Self::TurnEnd           => [X,   X,   X,   X,   X,    X,   X,   X,   o,    X,   o,    o,   o,   X,    X,   X],
            Self::Return(_)
            | Self::ForcedDrop(_)
            | Self::AnyChange       => [o,   o,   o,   o,   o,    o,   o,   o,   o,    o,   o,    o,   o,   o,    o,   X],
            Self::Candidate         => [R,   R,   R,   R,   R,    X,   o,   X,   o,    o,   o,    o,   o,   o,    X,   X],
            Self::FailoverWithLoss  => [R,   R,   R,   R,   R,    X,   X,   X,   o,    o,   o,    o,   o,   o,    X,   X],
            Self::AcceptLoss        => [J,   J,   X,   J,   J,    X,   o,   X,   o,    o,   o,    o,   o,   o,    X,   X],
            Self::AcceptTimeline    => [R,   R,   R,   X,   X,    X,   o,   X,   o,    X,   o,    o,   o,   o,    X,   X],
            Self::Takeover          => [R,   R,   R,   R,   R,    X,   X,   X,   o,    o,   X,    o,   X,   o,    o,   X],
            Self::ForcedTakeover    => [R,   R,   R,   R,   R,    o,   o,   o,   o,    o,   o,    o,   X,   o,    X,   X],
            Self::AutomaticTakeover => [R,   R,   R,   X,   R,    X,   X,   X,   o,    o,   X,    X,   X,   o,    X,   X],
            Self::Passwords         => [o,   o,   o,   o,   X,    o,   o,   o,   o,    o,   o,    o,   o,   X,    o,   X],
            Self::WayBack           => [X,   X,   X,   X,   X,    X,   X,   X,   X,    X,   X,    o,   X,   X,    X,   o],
        }
    }
}

/// Each activity that is under way, with its relation to the wanted work.
pub(super) fn conflicts(
    group: &GroupSnapshot<'_>,
    wanted: WantedWork,
) -> impl Iterator<Item = (GroupActivity, WorkConflict)> {
    let row = GroupActivity::ALL.into_iter().zip(wanted.conflicts());
    row.filter(|(activity, _)| activity.is_under_way(group.record)).map(move |(activity, cell)| {
        let exception = EXCEPTIONS.iter().find_map(|exception| exception(group, wanted, activity));
        (activity, exception.unwrap_or(cell))
    })
}

pub(super) fn restore_copy(record: &GroupRecord) -> Option<&TaskRecord> {
    record.tasks().find(|it| matches!(it.task, ArchiveTask::Restore { .. }) && !it.is_ready)
}

fn in_conversion(
    group: &GroupSnapshot<'_>,
    wanted: WantedWork,
    running: GroupActivity,
) -> Option<WorkConflict> {
    let is_converting =
        running == GroupActivity::Version && group.record.versions.in_outage().is_some();
    (wanted == WantedWork::AcceptLoss && is_converting).then_some(WorkConflict::Refuse)
}

fn on_overwritten_node(
    group: &GroupSnapshot<'_>,
    wanted: WantedWork,
    running: GroupActivity,
) -> Option<WorkConflict> {
    let (WantedWork::Restart(id) | WantedWork::Reinit(id)) = wanted else { return None };
    let copy = restore_copy(group.record).filter(|_| running == GroupActivity::RestoreCopy)?;
    let in_place = matches!(copy.task, ArchiveTask::Restore { in_place: true, .. });
    (in_place && copy.node == id).then_some(WorkConflict::Refuse)
}

fn on_same_node(
    group: &GroupSnapshot<'_>,
    wanted: WantedWork,
    running: GroupActivity,
) -> Option<WorkConflict> {
    use OperationKind::{MaintenanceOff, MaintenanceOn, Restart};
    let operation = group.record.operation.as_ref()?;
    let (id, kind) = (operation.target?, operation.kind);
    let replaces = wanted == WantedWork::ForcedDrop(id)
        || wanted == WantedWork::Return(id) && kind == MaintenanceOn
        || wanted == WantedWork::Reinit(id) && matches!(kind, MaintenanceOff | Restart);
    (replaces && running.is_operation()).then_some(WorkConflict::Replace)
}

/// A node completes a restart or a copy that it has begun. The clean stop of a primary may hang.
fn before_failover(
    group: &GroupSnapshot<'_>,
    wanted: WantedWork,
    running: GroupActivity,
) -> Option<WorkConflict> {
    use OperationKind::{Failover, Promote, Reinit, Restart, Switchover};
    if wanted != WantedWork::Failover {
        return None;
    }
    let record = group.record;
    let kind = record.operation.as_ref().map(|operation| operation.kind);
    let gives_way = match record.phase.election() {
        None => record.phase == GroupPhase::Serving && matches!(kind, Some(Restart | Reinit)),
        Some(election) => {
            matches!(kind, None | Some(Switchover | Promote | Failover | Restart))
                && election.drains()
                && !election.ends_turn()
                && election.loss().is_none()
                && record.versions.upgrade.is_none()
                && group.prompt_successors().is_some()
        }
    };
    gives_way.then(|| giving_way(running))
}

fn of_same_upgrade(
    group: &GroupSnapshot<'_>,
    wanted: WantedWork,
    running: GroupActivity,
) -> Option<WorkConflict> {
    let operation = group.record.operation.as_ref()?;
    if operation.kind == OperationKind::FollowUpgrade && running.is_operation() {
        let passwords = (wanted == WantedWork::Passwords).then_some(WorkConflict::Beside);
        return passwords
            .or((wanted == WantedWork::FollowUpgrade).then_some(WorkConflict::Replace));
    }
    let decided = group.record.versions.at(UpgradeStage::Decided)?;
    (wanted == WantedWork::Rollback && decided.id == operation.id).then(|| giving_way(running))
}

/// The other drop continues without its operation.
fn without_primary(
    group: &GroupSnapshot<'_>,
    wanted: WantedWork,
    running: GroupActivity,
) -> Option<WorkConflict> {
    let has_none = matches!(group.record.phase, GroupPhase::Forming | GroupPhase::Following(_));
    (has_none && wanted == WantedWork::Drop && running == GroupActivity::Node)
        .then_some(WorkConflict::Replace)
}

fn in_stuck_group(
    group: &GroupSnapshot<'_>,
    wanted: WantedWork,
    running: GroupActivity,
) -> Option<WorkConflict> {
    use GroupActivity::{Election, Promotion, RestoreCopy};
    use WantedWork::{AcceptLoss, FailoverWithLoss, Passwords, Restore, Return, Rollback};
    let conflict = match (wanted, running) {
        (Passwords | Return(_) | WantedWork::WayBack | WantedWork::AnyChange, _) => return None,
        (AcceptLoss, _) if running.is_operation() => WorkConflict::Join,
        (_, _) if running.is_operation() => WorkConflict::Replace,
        (FailoverWithLoss | Restore | Rollback, Election | Promotion) | (_, RestoreCopy) => {
            WorkConflict::Beside
        }
        (_, _) => return None,
    };
    group.is_stuck().then_some(conflict)
}

fn giving_way(running: GroupActivity) -> WorkConflict {
    if running.is_operation() { WorkConflict::Replace } else { WorkConflict::Beside }
}
