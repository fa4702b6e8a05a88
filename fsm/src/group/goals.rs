//! The goal of each node, derived from the group's record. A goal is not stored as a state.

use super::eligibility::NodeJob;
use super::record::{GroupPhase, GroupRecord, NodeRecord};
use super::snapshot::GroupSnapshot;
use shared::backup::{ArchiveAssignment, digest};
use shared::goal::{Assignment, GroupMember, MonitorBackup, NodeGoal, NodePolicy, StandbyUpstream};
use shared::history::Lineage;
use shared::ids::{NodeId, TimelineId};
use shared::pgsettings::NodeSettings;
use shared::report::Lease;
use shared::site::SiteAssignment;
use shared::spec::SyncSpec;
use shared::state::NodeState;

/// All that reports contribute to an assignment. While these and the record are unchanged, so is the assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedTerms {
    is_set_back: bool,
    may_follow: bool,
    may_stop: bool,
    settings: NodeSettings,
}

impl GroupSnapshot<'_> {
    /// The assignment of a node; `None` for a node that is not in the record (dropped). It depends only on the record
    /// and on reports, not on the time.
    pub fn assignment(&self, id: NodeId) -> Option<Assignment> {
        self.observed_terms(id).assignment(self.record, id)
    }

    /// The newest timeline on which this node must not be a primary any more, if it has no keeper to see to that.
    /// Such a server acknowledges nothing, but clients with several hosts would choose it and wait for ever.
    pub fn timeline_to_stop(&self, id: NodeId) -> Option<TimelineId> {
        let record = self.record;
        let is_unkept = !self.is_reporting(id) && self.lacks_keeper(id);
        if !is_unkept || record.quarantined || !record.may_decide() || self.node(id)?.maintenance {
            return None;
        }
        let present = record.present_timeline()?.timeline;
        if record.phase.election().is_some_and(|election| !election.drains()) {
            return Some(present);
        }
        let is_replaced =
            record.primary.is_some_and(|primary| primary != id) && !record.is_first_epoch();
        is_replaced.then(|| TimelineId(present.0.saturating_sub(1)))
    }

    /// Far cheaper than the assignment.
    pub fn observed_terms(&self, id: NodeId) -> ObservedTerms {
        ObservedTerms {
            is_set_back: self.record.primary == Some(id) && self.is_primary_set_back(),
            may_follow: self.report(id).is_some() && !self.awaits_other_copy(id),
            may_stop: self.may_stop(id),
            settings: self.settings_of(id),
        }
    }

    /// Whether a keeper that is stopping may stop its PostgreSQL. A primary hands over first, if another node can
    /// take over.
    fn may_stop(&self, id: NodeId) -> bool {
        if self.report(id).is_none_or(|report| !report.leaving) {
            return false;
        }
        if self.record.primary != Some(id) {
            return !self.record.is_sync_member(id);
        }
        match self.record.phase {
            GroupPhase::Forming | GroupPhase::Following(_) => true,
            GroupPhase::Serving => {
                self.record.paused.is_some() || !self.has_standby_for(NodeJob::Successor)
            }
            GroupPhase::Electing(_) | GroupPhase::Forwarding { .. } | GroupPhase::Promoting => {
                false
            }
        }
    }
}

impl ObservedTerms {
    fn assignment(self, record: &GroupRecord, id: NodeId) -> Option<Assignment> {
        let node = record.nodes.get(&id)?;
        let (mut goal, mut goal_state) = goal_of(record, id, node);
        if self.is_set_back {
            (goal, goal_state) = (NodeGoal::Seal { drain: false }, NodeState::Demoted);
        }
        if matches!(goal, NodeGoal::FollowArchive { .. }) && !self.may_follow {
            (goal, goal_state) = (NodeGoal::Wait, NodeState::Init);
        }
        let is_primary = matches!(goal, NodeGoal::Primary { .. });
        let application = if is_primary { record.application.as_ref() } else { None };
        Some(Assignment {
            elected_at: if is_primary { record.elected_at } else { None },
            order: record.order(),
            epoch: record.epoch,
            goal_state,
            goal,
            members: members(record),
            lineage: lineage_for(record, id),
            system_identifier: record.system_identifier,
            timers: record.settings.timers(),
            may_stop: self.may_stop,
            orders: node.orders,
            settings: self.settings,
            site: site_assignment(record, id),
            archive: archive_assignment(record, id),
            replay_delay_ms: record.replay_delay_ms(id),
            application: application.map(|it| Box::new((it.accepted.id, it.login.clone()))),
            backup: Some(Box::new(backup(record))),
            versions: record.versions.clone(),
        })
    }
}

/// What the node does for its site. The primary or the leader reads and declares for it.
fn site_assignment(record: &GroupRecord, id: NodeId) -> Option<Box<SiteAssignment>> {
    let site = record.site.as_ref()?;
    let cluster = record.standby_cluster();
    let speaker = record.archiver();
    let takeover = cluster.and_then(|cluster| cluster.takeover);
    let asked = takeover.filter(|it| !it.is_declared).map(|it| it.operation);
    let election = record.phase.election();
    Some(Box::new(SiteAssignment {
        name: site.name.clone(),
        number: site.number,
        terms: site.terms.clone(),
        automatic: site.automatic,
        read_only: site.read_only,
        is_undeclared: site.is_undeclared,
        is_shut_down: site.is_shut_down,
        link: site.link.clone(),
        claim: if speaker == Some(id) { site.claim.clone() } else { None },
        question: if speaker == Some(id) { asked } else { None },
        fenced: takeover.is_some_and(|takeover| takeover.fenced),
        hands_over: election.is_some_and(super::record::phase::ElectionState::ends_turn)
            && record.primary == Some(id),
        takes_over: takeover.is_some_and(|takeover| takeover.is_declared),
    }))
}

fn archive_assignment(record: &GroupRecord, id: NodeId) -> Option<Box<ArchiveAssignment>> {
    let archive = record.archive.as_ref()?;
    let own = record.tasks().filter(|task| task.node == id);
    Some(Box::new(ArchiveAssignment {
        owner: archive.owner.clone(),
        tasks: own.map(|task| (task.id, task.task.clone())).collect(),
        listed: (record.archiver() == Some(id) && !record.follows_outside())
            .then(|| digest(&archive.catalog)),
        retention: record.settings.backups.retention,
        restores: archive.restores.clone(),
        version_changes: archive.version_changes.clone(),
        repositories: archive.repositories().into_iter().collect(),
        failed_tests: archive.failed_tests.clone(),
        gap: archive.gap,
        newest_point: if record.archiver() == Some(id) {
            archive.points.last().map(|it| it.at)
        } else {
            None
        },
    }))
}

/// The settings that keepers store, in case the monitor loses its record.
fn backup(record: &GroupRecord) -> MonitorBackup {
    let policy = |node: &NodeRecord| NodePolicy {
        preferences: node.preferences.clone(),
        maintenance: node.maintenance,
        dropping: node.dropping,
        cascade: node.cascade,
    };
    let own = record.lineage.0.iter().map(|entry| entry.timeline).max();
    let is_foreign = own.is_some_and(|own| own < record.highest_timeline);
    MonitorBackup {
        settings: record.settings.clone(),
        postgres: record.postgres.clone(),
        paused: record.paused.is_some(),
        nodes: record.nodes.iter().map(|(id, node)| (*id, policy(node))).collect(),
        next_node: record.next_node,
        demands_standby: record.demands_standby,
        standby_of: record.standby_cluster().map(|cluster| cluster.of.clone()),
        follows_outside: record.follows_outside(),
        is_way_back: record.is_on_way_back(),
        foreign_timeline: is_foreign.then_some(record.highest_timeline),
    }
}

/// The lineage as sent to one node. The node's own log needs no proof that it is the one that was accepted.
fn lineage_for(record: &GroupRecord, id: NodeId) -> Lineage {
    let mut lineage = record.lineage.clone();
    for entry in lineage.0.iter_mut().filter(|entry| entry.accepted == Some(id)) {
        entry.accepted = None;
    }
    lineage
}

/// All nodes of a group, as its members see them.
pub fn members(record: &GroupRecord) -> Vec<GroupMember> {
    let member = |(id, node): (&NodeId, &NodeRecord)| GroupMember {
        id: *id,
        name: node.name.clone(),
        host: node.host.clone(),
        port: node.port,
        rest: node.rest.clone(),
        admission: node.admission,
        certified: node.certified,
    };
    record.nodes.iter().map(member).collect()
}

/// The goal of a node and its name.
pub fn goal_of(record: &GroupRecord, id: NodeId, node: &NodeRecord) -> (NodeGoal, NodeState) {
    let sync_member = record.is_sync_member(id);
    let is_primary = record.primary == Some(id);
    if node.dropping && !is_primary && !sync_member {
        return (NodeGoal::Dropped, NodeState::Dropped);
    }
    match &record.phase {
        GroupPhase::Following(_) if node.maintenance => {
            (NodeGoal::Maintenance, NodeState::Maintenance)
        }
        GroupPhase::Following(cluster) => cluster.goal_of(id),
        GroupPhase::Forming => (NodeGoal::Wait, NodeState::Init),
        GroupPhase::Serving if is_primary => primary_goal(record, node),
        GroupPhase::Serving => standby_goal(record, node, sync_member),
        GroupPhase::Promoting if is_primary => {
            let (goal, _) = primary_goal(record, node);
            (goal, NodeState::PreparePromotion)
        }
        GroupPhase::Promoting => hold_still(node, sync_member, NodeState::JoinSecondary),
        GroupPhase::Electing(election) if election.drains() => {
            if is_primary {
                let is_target = record.operation.as_ref().is_some_and(|it| it.target == Some(id));
                let state = if is_target && election.timeline().is_none() {
                    NodeState::PrepareMaintenance
                } else {
                    NodeState::Draining
                };
                (NodeGoal::Seal { drain: true }, state)
            } else {
                standby_goal(record, node, sync_member)
            }
        }
        // This must come before the next arm, since the last primary may be the candidate.
        GroupPhase::Forwarding { candidate, source, target, .. } if *candidate == id => {
            (NodeGoal::FastForward { source: *source, target: *target }, NodeState::FastForward)
        }
        GroupPhase::Electing(_) | GroupPhase::Forwarding { .. } if is_primary => {
            (NodeGoal::Seal { drain: false }, NodeState::Demoted)
        }
        GroupPhase::Electing(_) | GroupPhase::Forwarding { .. } => {
            hold_still(node, sync_member, NodeState::ReportLsn)
        }
    }
}

/// A node in maintenance takes no part in elections. Once it has left the sync set, it does not count at all.
fn hold_still(node: &NodeRecord, sync_member: bool, state: NodeState) -> (NodeGoal, NodeState) {
    if node.maintenance && !sync_member {
        (NodeGoal::Maintenance, NodeState::Maintenance)
    } else {
        (NodeGoal::Seal { drain: false }, state)
    }
}

fn primary_goal(record: &GroupRecord, node: &NodeRecord) -> (NodeGoal, NodeState) {
    let Some(spec) = record.newest_spec() else { return (NodeGoal::Wait, NodeState::Init) };
    let state =
        if node.maintenance { NodeState::PrepareMaintenance } else { primary_state(record, spec) };
    let reserved = record.present_timeline().map(|entry| entry.timeline);
    let timeline = if record.is_first_epoch() { None } else { reserved };
    (NodeGoal::Primary { timeline, spec: spec.clone() }, state)
}

fn primary_state(record: &GroupRecord, spec: &SyncSpec) -> NodeState {
    if record.nodes.len() == 1 {
        NodeState::Single
    } else if spec.is_asynchronous() && record.settings.max_data_loss.is_none() {
        NodeState::WaitPrimary
    } else {
        NodeState::Primary
    }
}

fn standby_goal(
    record: &GroupRecord,
    node: &NodeRecord,
    sync_member: bool,
) -> (NodeGoal, NodeState) {
    if node.maintenance && !sync_member {
        return (NodeGoal::Maintenance, NodeState::Maintenance);
    }
    let Some(primary) = record.primary else { return (NodeGoal::Wait, NodeState::Init) };
    let confirmed = record.lineage.entry(record.epoch).is_some_and(|entry| entry.start.is_some());
    if node.joined.is_some() || !confirmed {
        return (NodeGoal::Wait, NodeState::WaitStandby);
    }
    let state = if node.maintenance { NodeState::WaitMaintenance } else { NodeState::Secondary };
    (NodeGoal::Follow { upstream: upstream_of(record, node, primary, sync_member) }, state)
}

/// A member of the sync set streams from the primary, whatever its next goal.
fn upstream_of(
    record: &GroupRecord,
    node: &NodeRecord,
    primary: NodeId,
    sync_member: bool,
) -> StandbyUpstream {
    let standby = if sync_member { None } else { node.cascade.upstream };
    match standby.filter(|id| *id != primary && record.nodes.contains_key(id)) {
        Some(node) => StandbyUpstream::Standby { node, primary },
        None => StandbyUpstream::Primary { node: primary },
    }
}

/// The lease that an answer to this node grants (rule 12). Only the primary of the epoch gets one, with the answer
/// that assigns this role.
pub fn lease(record: &GroupRecord, id: NodeId) -> Option<Lease> {
    let serving = match &record.phase {
        GroupPhase::Serving | GroupPhase::Promoting => true,
        // The primary serves until it has stopped, however long its hooks take: no other node is elected before that.
        GroupPhase::Electing(election) => election.drains(),
        GroupPhase::Forming | GroupPhase::Following(_) | GroupPhase::Forwarding { .. } => false,
    };
    if !serving || record.primary != Some(id) || record.quarantined || record.is_superseded() {
        return None;
    }
    if record.nodes.len() == 1 {
        return Some(Lease::Unlimited);
    }
    Some(Lease::For { ms: record.settings.timers().lease_ms })
}
