//! `switchover`, `promote` and `failover`.

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply, no_primary_yet};
use super::ends::{OperationEnd, OperationFamily, all_followers_stream, is_settled};
use crate::explain::kept::only_others_left;
use crate::explain::{blockers, bystander_advice, why_not_replaced};
use crate::group::GroupSnapshot;
use crate::group::detector::NodeHealth;
use crate::group::eligibility::{Ineligible, NodeJob, has_data};
use crate::group::record::{
    ElectionKind, ElectionState, EventNote, GroupPhase, GroupRecord, LossAccepted, NodeRecord,
    OperationKind, OperationRecord,
};
use crate::group::transitions::{begin, begin_draining};
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};

pub(super) const CHANGE: OperationFamily = OperationFamily::ending(end_of_primary_change);

impl RequestContext<'_> {
    pub(crate) fn change_primary(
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
        let is_failover = kind == OperationKind::Failover;
        let permit = self.group.permit(if is_failover {
            WantedWork::Failover
        } else {
            WantedWork::Switchover
        })?;
        if !is_failover {
            self.knows_primary()?;
        }
        let can_drain = |id: NodeId| !self.group.is_dead(id) && self.is_whole(id);
        let without_primary = self.skips_drain(kind);
        let drain = record.primary.is_some_and(can_drain) && !without_primary;
        if drain {
            self.may_drain_for(target)?;
        } else {
            self.could_elect(target)?;
            if record.primary.is_some_and(|id| !self.group.is_dead(id)) {
                self.can_do_without_silent_primary(target)?;
            }
        }
        let target = target.map(|(id, _)| id);
        let begun = permit.begin(kind, target);
        let next = if drain {
            begin_draining(&begun, kind.name(), target)
        } else {
            let election = ElectionState::because(kind.name());
            begin(&begun, ElectionState { preferred: target, without_primary, ..election })
        };
        let to = target.map_or_default(|id| format!(" to {}", next.name_of(id)));
        let note = self.phase_note(&next, format!("the operator asked for a {}{to}", noun(kind)));
        Ok(permit.reply(next, note))
    }

    pub(crate) fn fail_over_with_loss(&self, loss: LossAccepted) -> Result<RequestReply, ApiError> {
        if let Some(why) = only_others_left(&self.group) {
            return Err(ApiError::new(ErrorReason::NoCandidate, why));
        }
        let record = self.group.record;
        let kind = OperationKind::Failover;
        if let Some(rollback) = crate::explain::upgrade::only_way_back(&self.group) {
            return Err(ApiError::new(ErrorReason::NoCandidate, rollback.text));
        }
        let is_healthy = |id: NodeId| self.group.is_reporting(id) && self.is_whole(id);
        if !record.primary.is_some_and(is_healthy)
            && let Some((_, message)) = bystander_advice(&self.group)
        {
            return Err(ApiError::new(ErrorReason::NoCandidate, message));
        }
        if let Some(election) = record.phase.election() {
            return self.accept_loss(election, loss);
        }
        if record.primary.is_some_and(is_healthy) {
            return self.change_primary(kind, None);
        }
        let permit = self.group.permit(WantedWork::FailoverWithLoss)?;
        let election = ElectionState {
            kind: ElectionKind::WithLoss(loss),
            ..ElectionState::because(kind.name())
        };
        let next = begin(&permit.begin(kind, None), election);
        let reason = "the operator asked for a failover and accepts data loss";
        let note = self.phase_note(&next, reason);
        Ok(permit.reply(next, note))
    }

    /// Whether a standby can take over from the primary without being named by an operator.
    pub(super) fn can_hand_over(&self) -> bool {
        let is_able = |id: NodeId| {
            self.group.record.primary != Some(id)
                && self.group.is_eligible(id, NodeJob::Candidate)
                && self.group.is_eligible(id, NodeJob::SwitchoverTarget)
        };
        self.group.ids().any(is_able)
    }

    /// Refuses to stop the primary unless the named node, or else any node, will take over.
    pub(super) fn may_drain_for(
        &self,
        target: Option<(NodeId, &NodeRecord)>,
    ) -> Result<(), ApiError> {
        self.can_do_without_silent_primary(target)?;
        match target {
            Some((id, node)) => self.check(id, node, NodeJob::SwitchoverTarget),
            None => self.has_switchover_target(),
        }
    }

    /// A silent primary loses its right to serve by the request, and may never report where its log ends.
    fn can_do_without_silent_primary(
        &self,
        target: Option<(NodeId, &NodeRecord)>,
    ) -> Result<(), ApiError> {
        let group = &self.group;
        if let Err(mut refusal) = self.has_reporting_primary()
            && !group.could_elect_by_reporting_nodes(target.map(|(id, _)| id))
        {
            if let Err(cause) = self.could_elect(target) {
                refusal.message += &format!("; without it, {}", cause.message);
            }
            return Err(refusal);
        }
        Ok(())
    }

    /// Before the first report of the primary, it cannot be stopped in order, and no standby is known to stream.
    pub(super) fn knows_primary(&self) -> Result<(), ApiError> {
        let record = self.group.record;
        let is_awaited = |id: &NodeId| self.group.health(*id) == NodeHealth::Unknown;
        let Some(node) = record.primary.filter(is_awaited).and_then(|id| self.group.node(id))
        else {
            return Ok(());
        };
        let why = Ineligible::Unheard.describe(&node.name);
        Err(ApiError::new(ErrorReason::Busy, format!("{why}: try again in a moment")))
    }

    pub(super) fn has_reporting_primary(&self) -> Result<(), ApiError> {
        let record = self.group.record;
        let Some(id) = record.primary.filter(|id| self.group.is_unheard(*id)) else {
            return Ok(());
        };
        let message = format!(
            "the keeper of {} does not report, so it cannot hand over: start it, or check its path to the monitors",
            record.name_of(id)
        );
        Err(ApiError::new(ErrorReason::NoCandidate, message))
    }

    pub(super) fn has_switchover_target(&self) -> Result<(), ApiError> {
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
            "no standby can take over: the cluster has none".to_owned()
        } else {
            format!("no standby can take over: {}", whys.join("; "))
        };
        Err(ApiError::about(ErrorReason::NoCandidate, message, &[]))
    }

    /// The current election continues. A restored copy or an accepted timeline stays its choice as long as that can
    /// win: only the statement about the old primary is new then.
    fn accept_loss(
        &self,
        election: &ElectionState,
        loss: LossAccepted,
    ) -> Result<RequestReply, ApiError> {
        let permit = self.group.permit(WantedWork::AcceptLoss)?;
        let kind = match election.timeline() {
            Some(timeline) if self.group.can_elect_timeline(election) => {
                ElectionKind::OnTimeline(timeline, loss)
            }
            Some(_) | None => ElectionKind::WithLoss(loss),
        };
        let phase = GroupPhase::Electing(ElectionState { kind, ..election.clone() });
        let next = GroupRecord { phase, ..permit.begin(OperationKind::Failover, None) };
        let reason = "the operator accepts data loss in this election";
        Ok(permit.reply(next, EventNote::new(EventKind::Operation, "operator", reason)))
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
        let permit = self.group.permit(WantedWork::Candidate)?;
        let election = ElectionState { preferred: Some(id), ..election.clone() };
        let phase = GroupPhase::Electing(election);
        let next = GroupRecord { phase, ..permit.begin(kind, Some(id)) };
        let reason = format!("the operator asked for a {} to {}", noun(kind), node.name);
        let note = EventNote::new(EventKind::Operation, "operator", reason).about(id);
        Ok(permit.reply(next, note))
    }
}

/// A switchover is complete when the next one would be possible: all live standbys stream from the new primary.
fn end_of_primary_change(
    group: &GroupSnapshot<'_>,
    operation: &OperationRecord,
) -> Option<OperationEnd> {
    let record = group.record;
    let (is_settled, all_stream) = (is_settled(group), all_followers_stream(group));
    // Writes that wait for a missing standby are a separate problem: the change of the primary is complete.
    let is_late =
        record.phase == GroupPhase::Serving && group.phase_ms() >= group.timers.stall_timeout_ms;
    if record.epoch == operation.old_epoch || !(is_settled && all_stream || is_late) {
        return None;
    }
    let primary = record.primary?;
    let is_as_asked = match operation.target {
        Some(wanted) => wanted == primary,
        // An accepted loss asks for the best node that is left, which may be a primary that was set back.
        None => {
            record.primary_name() != operation.old_primary
                || record.lineage.entry(record.epoch).is_some_and(|it| it.accepts_loss)
        }
    };
    let name = record.name_of(primary);
    if !is_as_asked {
        let why = operation.refused.as_deref().unwrap_or("it was the best available candidate");
        return Some((OperationOutcome::Failed, format!("{name} was elected: {why}")));
    }
    let rest = match (is_settled, all_stream) {
        (true, true) => "",
        (true, false) => "; not all standbys follow it yet",
        (false, _) => "; writes wait for its standbys",
    };
    Some((OperationOutcome::Done, format!("{name} is the primary{rest}")))
}

fn noun(kind: OperationKind) -> &'static str {
    if kind == OperationKind::Promote { "change of the primary" } else { kind.name() }
}
