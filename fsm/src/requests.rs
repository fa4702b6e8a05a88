//! Operators' requests. Each is validated against the record and results in a decision or a refusal.

use crate::explain::{blockers, why_not_replaced};
use crate::group::GroupSnapshot;
use crate::group::eligibility::{Ineligible, NodeJob, has_data};
use crate::group::record::{
    ElectionKind, ElectionState, EventNote, GroupDecision, GroupPhase, GroupRecord, LossAccepted,
    NodeRecord, OperationKind, OperationRecord,
};
use crate::rules::primary_change::{begin, begin_draining};
use shared::api::{ApiError, ErrorReason, OperationOutcome, OperationResult, OperatorAction};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};
use sites::TurnRequest;

mod accept_timeline;
mod access_rules;
mod backups;
mod cancel;
mod drops;
mod maintenance;
mod orders;
mod pgsettings;
mod quarantine;
mod replacement;
mod replicate_from;
mod scope;
mod settings;
mod sites;
mod sync_demand;
mod upgrade;

pub use backups::no_archive;
pub use replacement::join;

/// The answer to a request that was accepted.
#[derive(Clone, Debug)]
pub enum RequestReply {
    /// The requested state already exists, so nothing has to be stored.
    Already(OperationResult),
    /// The decision to store. The result says whether the request is complete or only accepted.
    Decided(Box<GroupDecision>, OperationResult),
}

struct RequestContext<'a> {
    group: GroupSnapshot<'a>,
}

/// Decides on a request.
pub fn apply(group: &GroupSnapshot<'_>, action: &OperatorAction) -> Result<RequestReply, ApiError> {
    if let Some(refusal) = scope::refusal(group, action) {
        return Err(refusal);
    }
    let request = RequestContext { group: *group };
    if let Some(why) = group.record.quarantine() {
        return request.in_quarantine(action, why);
    }
    decide(&request, action)
}

#[expect(clippy::too_many_lines, reason = "a table with one row for each action")]
fn decide(request: &RequestContext<'_>, action: &OperatorAction) -> Result<RequestReply, ApiError> {
    match action {
        OperatorAction::Switchover { to } => {
            request.change_primary(OperationKind::Switchover, to.as_ref())
        }
        OperatorAction::Promote { node } => {
            request.change_primary(OperationKind::Promote, Some(node))
        }
        OperatorAction::Failover { allow_data_loss: false, .. } => {
            request.change_primary(OperationKind::Failover, None)
        }
        OperatorAction::Failover { allow_data_loss: true, fenced } => {
            request.fail_over_with_loss(LossAccepted { fenced: *fenced })
        }
        OperatorAction::Maintenance { node, on: true, allow_failover } => {
            request.maintenance_on(node, *allow_failover)
        }
        OperatorAction::Maintenance { node, on: false, .. } => request.maintenance_off(node),
        OperatorAction::SetNode { node, key, value } => request.set_node(node, key, value),
        OperatorAction::SetFormation { key, value, force } => {
            request.set_formation(key, value, *force)
        }
        OperatorAction::CreateApplication { login, from } => {
            request.create_application(login, from)
        }
        OperatorAction::Configure { node, changes, if_revision, by } => {
            request.configure(&pgsettings::SettingsRequest {
                node: node.as_ref(),
                changes,
                if_revision: *if_revision,
                by: by.as_deref(),
            })
        }
        OperatorAction::SetAccessRules { rules, if_revision, by } => {
            request.set_access_rules(rules, *if_revision, by.as_deref())
        }
        OperatorAction::Drop { node, force, destroy, .. } => request.remove(node, *force, *destroy),
        OperatorAction::AcceptTimeline { timeline, reason, fenced } => {
            request.accept_timeline(*timeline, reason.trim(), LossAccepted { fenced: *fenced })
        }
        OperatorAction::InitSite { name, lease_ms } => request.init_site(name, *lease_ms),
        OperatorAction::DemoteSite => request.demote_site(OperationKind::DemoteSite),
        OperatorAction::SwitchSite => request.switch_site(),
        OperatorAction::ShutDownSite => request.shut_down_site(),
        OperatorAction::StartSite => request.start_site(),
        OperatorAction::BeginDrill { node, port } => request.begin_drill(node.as_ref(), *port),
        OperatorAction::EndDrill => Ok(request.end_drill()),
        OperatorAction::Backup { kind } => request.back_up(*kind),
        OperatorAction::VerifyBackup { node } => request.verify_backup(node.as_ref()),
        OperatorAction::Restore { target, timeline, dry_run } => {
            request.restore(target, *timeline, *dry_run)
        }
        OperatorAction::Upgrade { options, keep } => request.upgrade(*options, keep.as_deref()),
        OperatorAction::FinishUpgrade => request.finish_upgrade(),
        OperatorAction::RollBackUpgrade { allow_data_loss } => {
            request.roll_back_upgrade(*allow_data_loss)
        }
        OperatorAction::FollowUpgrade { to, site, system_identifier } => {
            request.follow_upgrade(*to, site, *system_identifier)
        }
        OperatorAction::AcceptArchive => request.accept_archive(),
        OperatorAction::Cancel { id } => request.cancel(*id),
        OperatorAction::SetSiteLink { hosts } => request.set_site_link(hosts),
        OperatorAction::SetSiteFailover { automatic } => request.set_site_failover(*automatic),
        OperatorAction::PromoteSite { allow_data_loss, fenced, lease_ms, new_archive } => request
            .promote_site(&TurnRequest {
                loss: *allow_data_loss,
                fenced: *fenced,
                lease_ms: *lease_ms,
                new_archive: *new_archive,
            }),
        OperatorAction::Restart { node } => request.restart(node),
        OperatorAction::Reinit { node } => request.reinit(node),
        OperatorAction::Pause => Ok(request.pause()),
        OperatorAction::Resume => Ok(request.resume()),
    }
}

fn destroyed_by_force(node: &NodeName) -> ApiError {
    let message = format!(
        "a node that is dropped by force does not destroy its data; run `pgtandem-keeper drop --destroy` on the host of {node}"
    );
    ApiError::about(ErrorReason::ByForce, message, &[node])
}

fn no_primary_yet() -> ApiError {
    ApiError::about(ErrorReason::NoPrimary, "the group has no primary yet", &[])
}

/// The error for an unknown node name.
pub fn unknown_node(record: &GroupRecord, name: &NodeName) -> ApiError {
    let known: Vec<_> = record.nodes.values().map(|node| node.name.to_string()).collect();
    let (formation, known) = (&record.formation, known.join(", "));
    let message = format!("there is no node {name} in formation {formation}; it has {known}");
    ApiError::new(ErrorReason::UnknownNode, message)
}

impl RequestContext<'_> {
    fn remove(
        &self,
        node: &NodeName,
        force: bool,
        destroy: bool,
    ) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        if !force
            && record.nodes.iter().any(|(id, it)| it.name == *node && record.versions.keeps(*id))
        {
            let message = format!(
                "{node} is kept for a rollback: run `pgtandem upgrade finish` first, or add --force"
            );
            return Err(ApiError::about(ErrorReason::InMaintenance, message, &[node]));
        }
        match (force, destroy) {
            (false, destroy) => self.drop_node(node, destroy),
            (true, false) => self.drop_by_force(node),
            (true, true) => Err(destroyed_by_force(node)),
        }
    }

    fn named(&self, name: &NodeName) -> Result<(NodeId, &NodeRecord), ApiError> {
        let record = self.group.record;
        record.node_named(name).ok_or_else(|| unknown_node(record, name))
    }

    /// Refuses a request that needs a primary if there is none, since it would never complete.
    fn has_primary(&self) -> Result<(), ApiError> {
        if !self.group.is_stuck() {
            return Ok(());
        }
        let why = blockers(&self.group).into_iter().next();
        let why = why.map(|blocker| format!(": {}", blocker.text)).unwrap_or_default();
        Err(ApiError::about(ErrorReason::NoPrimary, format!("the group has no primary{why}"), &[]))
    }

    /// Refuses a second operation while one is in progress that can still end, or during an election.
    fn free(&self) -> Result<(), ApiError> {
        let record = self.group.record;
        if let Some(operation) = record.operation.as_ref()
            && !self.group.is_stuck()
        {
            let (id, kind) = (operation.id, operation.kind.name());
            let or_cancel =
                if self.cancel(Some(id)).is_ok() { ", or run `pgtandem cancel`" } else { "" };
            let message =
                format!("operation {id} ({kind}) is in progress; wait until it ends{or_cancel}");
            return Err(ApiError::new(ErrorReason::Busy, message));
        }
        match record.phase {
            GroupPhase::Serving | GroupPhase::Following(_) => Ok(()),
            GroupPhase::Forming => Err(no_primary_yet()),
            GroupPhase::Electing(_) | GroupPhase::Forwarding { .. } | GroupPhase::Promoting => {
                self.has_primary()
                    .map_err(|refused| ApiError::new(ErrorReason::Busy, refused.message))?;
                let phase = record.phase.stored_name();
                Err(ApiError::new(
                    ErrorReason::Busy,
                    format!("the group is {phase}; wait until it serves"),
                ))
            }
        }
    }

    fn already(&self, reason: impl Into<String>) -> RequestReply {
        RequestReply::Already(self.result(0, OperationOutcome::Done, reason.into()))
    }

    fn result(&self, id: u64, outcome: OperationOutcome, reason: String) -> OperationResult {
        let GroupSnapshot { record, now, .. } = self.group;
        OperationResult {
            id,
            outcome,
            reason,
            old_primary: record.primary_name(),
            new_primary: record.primary_name(),
            timeline: record.present_timeline().map(|entry| entry.timeline),
            started_at: now.wall,
            finished_at: (outcome == OperationOutcome::Done).then_some(now.wall),
        }
    }

    /// The reply for a change that is effective immediately.
    fn done(&self, next: GroupRecord, note: EventNote) -> RequestReply {
        let reason = note.reason.clone();
        let decision = self.group.record.decide(next, vec![note], self.group.now);
        RequestReply::Decided(Box::new(decision), self.result(0, OperationOutcome::Done, reason))
    }

    /// The reply for a change that takes time. It is recorded as the current operation.
    fn accepted(
        &self,
        mut next: GroupRecord,
        kind: OperationKind,
        target: Option<NodeId>,
        note: EventNote,
    ) -> RequestReply {
        let GroupSnapshot { record, now, .. } = self.group;
        // The previous operation could not end.
        next.finish(OperationOutcome::Failed, &format!("given up for {}", kind.name()), now);
        let id = next.next_operation;
        next.next_operation += 1;
        next.operation = Some(OperationRecord {
            id,
            kind,
            target,
            requested_at: now.wall,
            old_primary: record.primary_name(),
            old_epoch: record.epoch,
            refused: None,
        });
        self.continued(next, id, note)
    }

    /// The reply for a change to the current operation.
    fn continued(&self, next: GroupRecord, operation: u64, note: EventNote) -> RequestReply {
        let reason = note.reason.clone();
        let decision = self.group.record.decide(next, vec![note], self.group.now);
        let result = self.result(operation, OperationOutcome::Accepted, reason);
        RequestReply::Decided(Box::new(decision), result)
    }

    fn phase_note(&self, next: &GroupRecord, reason: impl Into<String>) -> EventNote {
        EventNote::new(EventKind::Phase, "operator", reason)
            .change(self.group.record.phase.stored_name(), next.phase.stored_name())
    }

    fn change_primary(
        &self,
        kind: OperationKind,
        to: Option<&NodeName>,
    ) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        let target = to.map(|name| self.named(name)).transpose()?;
        if let Some((id, node)) = target {
            if self.group.is_serving_primary(id) {
                return Ok(self.already(format!("{} is the primary already", node.name)));
            }
            if let Some(election) = record.phase.election()
                && self.group.is_stuck()
            {
                return self.join_election(election, kind, id, node);
            }
        }
        if kind != OperationKind::Failover || !self.yields_to_failover() {
            self.free()?;
        }
        let can_drain = |id: NodeId| !self.group.is_dead(id) && self.is_whole(id);
        let without_primary = self.skips_drain(kind);
        let drain = record.primary.is_some_and(can_drain) && !without_primary;
        if !drain {
            self.could_elect(target)?;
        } else if let Some((id, node)) = target {
            self.check(id, node, NodeJob::SwitchoverTarget)?;
        } else {
            self.has_switchover_target()?;
        }
        let target = target.map(|(id, _)| id);
        let next = if drain {
            begin_draining(record, kind.name(), target)
        } else {
            let election = ElectionState::because(kind.name());
            begin(record, ElectionState { preferred: target, without_primary, ..election })
        };
        let to = target.map(|id| format!(" to {}", next.name_of(id))).unwrap_or_default();
        let note = self.phase_note(&next, format!("the operator asked for a {}{to}", noun(kind)));
        Ok(self.accepted(next, kind, target, note))
    }

    /// A node completes a restart or a copy that it has begun. The clean stop of a primary may hang.
    fn yields_to_failover(&self) -> bool {
        use OperationKind::{Failover, Promote, Reinit, Restart, Switchover};
        let record = self.group.record;
        let kind = record.operation.as_ref().map(|operation| operation.kind);
        let Some(election) = record.phase.election() else {
            return record.phase == GroupPhase::Serving && matches!(kind, Some(Restart | Reinit));
        };
        matches!(kind, None | Some(Switchover | Promote | Failover | Restart))
            && election.drains()
            && !election.ends_turn()
            && election.loss().is_none()
            && record.versions.upgrade.is_none()
            && self.group.prompt_successors().is_some()
    }

    /// Whether the others elect at once. A failover stops the primary in order only if that is sure to be quick.
    fn skips_drain(&self, kind: OperationKind) -> bool {
        let group = &self.group;
        let is_urgent = if kind == OperationKind::Failover {
            group.record.phase.election().is_some()
                || group.is_primary_in_doubt()
                || !self.can_hand_over()
        } else {
            group.service_fault().is_some()
        };
        is_urgent && group.prompt_successors().is_some()
    }

    /// Whether the primary has all of its data.
    fn is_whole(&self, primary: NodeId) -> bool {
        self.group.report(primary).is_some_and(has_data) && !self.group.is_primary_set_back()
    }

    fn could_elect(&self, target: Option<(NodeId, &NodeRecord)>) -> Result<(), ApiError> {
        let group = &self.group;
        let is_possible = match target {
            Some((id, _)) => group.could_promote(id),
            None => group.could_replace_primary(),
        };
        if is_possible {
            return Ok(());
        }
        if let Some((id, node)) = target {
            self.check(id, node, NodeJob::NamedCandidate)?;
        }
        let why = match group.record.phase.election() {
            Some(_) => blockers(group).into_iter().next(),
            None => group.record.primary.map(|primary| why_not_replaced(group, primary)),
        };
        let why = why.ok_or_else(no_primary_yet)?;
        Err(ApiError { code: 3, reason: why.code, message: why.text, nodes: why.nodes })
    }

    /// Refuses a request if the node cannot do the job.
    fn check(&self, id: NodeId, node: &NodeRecord, job: NodeJob) -> Result<(), ApiError> {
        let Some(why) = self.group.ineligible(id, job) else { return Ok(()) };
        let message =
            format!("{} cannot become the primary: {}", node.name, why.describe(&node.name));
        Err(ApiError::about(ErrorReason::NotACandidate, message, &[&node.name]))
    }

    /// The current election finds no candidate automatically, and the operator names one.
    fn join_election(
        &self,
        election: &ElectionState,
        kind: OperationKind,
        id: NodeId,
        node: &NodeRecord,
    ) -> Result<RequestReply, ApiError> {
        self.could_elect(Some((id, node)))?;
        let election = ElectionState { preferred: Some(id), ..election.clone() };
        let phase = GroupPhase::Electing(election);
        let next = GroupRecord { phase, ..self.group.record.clone() };
        let reason = format!("the operator asked for a {} to {}", noun(kind), node.name);
        let note = EventNote::new(EventKind::Operation, "operator", reason).about(id);
        Ok(self.accepted(next, kind, Some(id), note))
    }

    /// Whether a standby can take over from the primary without being named by an operator.
    fn can_hand_over(&self) -> bool {
        let is_able = |id: NodeId| {
            self.group.record.primary != Some(id)
                && self.group.is_eligible(id, NodeJob::Candidate)
                && self.group.is_eligible(id, NodeJob::SwitchoverTarget)
        };
        self.group.ids().any(is_able)
    }

    fn has_switchover_target(&self) -> Result<(), ApiError> {
        if self.can_hand_over() {
            return Ok(());
        }
        let record = self.group.record;
        let standbys = record.nodes.iter().filter(|(id, _)| record.primary != Some(**id));
        let whys = standbys.filter_map(|(id, node)| {
            let why = self.group.ineligible(*id, NodeJob::SwitchoverTarget);
            let why = why.or_else(|| self.group.ineligible(*id, NodeJob::Candidate));
            why.map(|why: Ineligible| why.describe(&node.name))
        });
        let whys: Vec<_> = whys.collect();
        let message = if whys.is_empty() {
            "no standby can take over: the group has none".to_owned()
        } else {
            format!("no standby can take over: {}", whys.join("; "))
        };
        Err(ApiError::about(ErrorReason::NoCandidate, message, &[]))
    }

    fn fail_over_with_loss(&self, loss: LossAccepted) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        let kind = OperationKind::Failover;
        if record.versions.in_outage().is_some() {
            self.free()?;
        }
        if let Some(rollback) = crate::explain::upgrade::only_way_back(&self.group) {
            return Err(ApiError::new(ErrorReason::NoCandidate, rollback.text));
        }
        if let Some(election) = record.phase.election() {
            // The current election continues, with the data loss that the operator accepts.
            let election = ElectionState { kind: ElectionKind::WithLoss(loss), ..election.clone() };
            let next = GroupRecord { phase: GroupPhase::Electing(election), ..record.clone() };
            let reason = "the operator accepts data loss in this election";
            let note = EventNote::new(EventKind::Operation, "operator", reason);
            return Ok(match &record.operation {
                Some(operation) => self.continued(next, operation.id, note),
                None => self.accepted(next, kind, None, note),
            });
        }
        let is_healthy = |id: NodeId| self.group.is_reporting(id) && self.is_whole(id);
        if record.primary.is_some_and(is_healthy) {
            return self.change_primary(kind, None);
        }
        if record.phase != GroupPhase::Serving && !self.group.is_stuck() {
            self.free()?;
        }
        let election = ElectionState::because(kind.name());
        let mut next =
            begin(record, ElectionState { kind: ElectionKind::WithLoss(loss), ..election });
        // The operation may be waiting for the failed primary.
        let given_up = "given up for a failover with accepted loss";
        next.finish(OperationOutcome::Failed, given_up, self.group.now);
        let reason = "the operator asked for a failover and accepts data loss";
        let note = self.phase_note(&next, reason);
        Ok(self.accepted(next, kind, None, note))
    }
}

fn noun(kind: OperationKind) -> &'static str {
    if kind == OperationKind::Promote { "change of the primary" } else { kind.name() }
}
