//! `accept timeline`: the operator accepts the data of a node whose timeline was created outside pgtandem.

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply};
use super::ends::{OperationFamily, Withdrawal};
use super::primary;
use crate::group::accepted_timeline::DivergedTimeline;
use crate::group::record::{
    ElectionKind, ElectionState, EventNote, GroupPhase, GroupRecord, LossAccepted, OperationKind,
};
use crate::group::transitions::begin;
use serde_json::json;
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::history::HistorySegment;
use shared::ids::{NodeId, TimelineId};

/// The limit for the operator's reason, which is stored in an event.
const LONGEST_REASON: usize = 500;

pub(super) const ACCEPTANCE: OperationFamily = OperationFamily { withdraw, ..primary::CHANGE };

impl RequestContext<'_> {
    pub(crate) fn accept_timeline(
        &self,
        timeline: TimelineId,
        why: &str,
        loss: LossAccepted,
    ) -> Result<RequestReply, ApiError> {
        if why.is_empty() || why.len() > LONGEST_REASON {
            let message = format!("a reason has 1 to {LONGEST_REASON} characters");
            return Err(ApiError::new(ErrorReason::BadValue, message));
        }
        let record = self.group.record;
        let present = record.present_timeline().map(|entry| entry.timeline);
        let is_kept_on = |id: &NodeId| {
            self.group.kept_data(*id).is_some()
                && self.group.report(*id).is_some_and(|it| it.postgres.timeline == Some(timeline))
        };
        if present == Some(timeline)
            && let Some(id) = self.group.ids().find(is_kept_on)
        {
            let message = format!(
                "the cluster has a timeline {timeline} of its own, so it cannot accept that of {}; see \"If a node has newer data\" in docs/start/adopt.md",
                record.name_of(id)
            );
            return Err(ApiError::about(ErrorReason::IsKnown, message, &[]));
        } else if present == Some(timeline) && record.phase == GroupPhase::Serving {
            return Ok(self.already(format!("timeline {timeline} is the cluster's present one")));
        }
        if let Some(reply) = self.is_being_accepted(timeline, loss) {
            return Ok(reply);
        }
        if let Some(epoch) = record.lineage.epoch_of(timeline) {
            let message = format!(
                "timeline {timeline} is that of epoch {epoch} of this cluster: there is nothing to accept; `pgtandem timelines` shows the others"
            );
            return Err(ApiError::about(ErrorReason::IsKnown, message, &[]));
        }
        let all = self.group.diverged_timelines();
        let diverged = self.only_node_on(timeline, &all)?;
        let Some(fork) = diverged.fork() else {
            return Err(ApiError::about(
                ErrorReason::UnknownTimeline,
                "its beginning is not known",
                &[],
            ));
        };
        self.elect_on(diverged, fork, why, loss)
    }

    /// The election for this timeline is already in progress. Only the operator's statement about the old primary can
    /// be new.
    fn is_being_accepted(&self, timeline: TimelineId, loss: LossAccepted) -> Option<RequestReply> {
        let record = self.group.record;
        let election = record.phase.election().filter(|it| it.timeline() == Some(timeline))?;
        let id = record.operation.as_ref()?.id;
        let reason = format!("the operator accepts timeline {timeline}, as before");
        if election.loss() == Some(loss) {
            let result = self.result(id, OperationOutcome::Accepted, reason);
            return Some(RequestReply::Already(result));
        }
        let election =
            ElectionState { kind: ElectionKind::OnTimeline(timeline, loss), ..election.clone() };
        let next = GroupRecord { phase: GroupPhase::Electing(election), ..record.clone() };
        let fenced = if loss.fenced { "" } else { " not" };
        let reason = format!("{reason}, and says that the old primary is{fenced} fenced");
        let note = EventNote::new(EventKind::Operation, "operator", reason);
        Some(self.continued(next, id, note))
    }

    /// Two nodes that were promoted separately may have the same timeline number, with the same files.
    fn only_node_on<'a>(
        &self,
        timeline: TimelineId,
        all: &'a [DivergedTimeline<'a>],
    ) -> Result<&'a DivergedTimeline<'a>, ApiError> {
        let on = all.iter().filter(|diverged| diverged.log.history.timeline == timeline);
        let on: Vec<_> = on.collect();
        let nodes: Vec<_> = on.iter().filter_map(|it| self.group.node(it.node)).collect();
        let names: Vec<_> = nodes.iter().map(|node| &node.name).collect();
        let described = || names.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(", ");
        match on.as_slice() {
            [diverged] if nodes.iter().all(|node| !node.dropping) => Ok(diverged),
            [] => {
                let message = format!(
                    "no node that reports is on a timeline {timeline} of its own; `pgtandem timelines` lists the timelines"
                );
                Err(ApiError::about(ErrorReason::UnknownTimeline, message, &[]))
            }
            [_] => {
                let message = format!("{} is being dropped", described());
                Err(ApiError::about(ErrorReason::IsDropping, message, &names))
            }
            [_, _, ..] => {
                let message = format!(
                    "{} are each on a timeline {timeline} of their own; stop the keepers of all but the one whose data you want, and repeat the command",
                    described()
                );
                Err(ApiError::about(ErrorReason::AmbiguousTimeline, message, &names))
            }
        }
    }

    fn elect_on(
        &self,
        diverged: &DivergedTimeline<'_>,
        fork: HistorySegment,
        why: &str,
        loss: LossAccepted,
    ) -> Result<RequestReply, ApiError> {
        let permit = self.group.permit(WantedWork::AcceptTimeline)?;
        let record = self.group.record;
        let (id, timeline) = (diverged.node, diverged.log.history.timeline);
        let kind = OperationKind::AcceptTimeline;
        let election = ElectionState {
            preferred: Some(id),
            kind: ElectionKind::OnTimeline(timeline, loss),
            ..ElectionState::because(kind.name())
        };
        let mut next = begin(&permit.begin(kind, Some(id)), election);
        if let Some(node) = next.nodes.get_mut(&id) {
            node.maintenance = false;
        }
        let given_up = self.group.logs_behind_fork(id, fork);
        let lost = given_up.iter().map(|log| format!("{} bytes of {}", log.bytes, log.node));
        let lost: Vec<_> = lost.collect();
        let lost = if lost.is_empty() { "no known data".to_owned() } else { lost.join(", ") };
        let reason = format!(
            "the operator accepts timeline {timeline} of {}, which left timeline {} at {}, and gives up {lost}: {why}",
            record.name_of(id),
            fork.timeline,
            fork.end
        );
        let given_up = given_up
            .iter()
            .map(|log| json!({ "node": log.node, "lsn": log.end, "bytes": log.bytes }));
        let mut note = self.phase_note(&next, reason).about(id).evidence(json!({
            "accepted_timeline": timeline,
            "continues": { "timeline": fork.timeline, "lsn": fork.end },
            "why": why,
            "fenced": loss.fenced,
            "given_up": given_up.collect::<Vec<_>>(),
        }));
        note.timeline = Some(timeline);
        note.lsn = Some(fork.end);
        Ok(permit.reply(next, note))
    }
}

pub(super) fn withdraw(next: &mut GroupRecord, _: OperationKind) -> Withdrawal {
    if next.phase == GroupPhase::Serving {
        return Withdrawal::Election;
    }
    Withdrawal::TooLate(
        "the primary has stopped; if its node cannot continue, stop that keeper, and the other nodes elect with their data",
    )
}
