//! Predictions: what the state machine would decide if some nodes failed now, or if an operator made a request.
//!
//! The rules run on copies of the current record and view, in a small simulation with its own clock. The failed nodes
//! do not answer, like a host without power, and all other nodes carry out their assignments at once. Nothing is
//! stored. A prediction cannot include what was written since the newest reports, or further failures.

mod conditions;
mod node;
pub mod outage;
mod replay;
mod succession;
mod world;

pub use succession::succession;

use crate::explain::blockers;
use crate::explain::status::sync_status;
use crate::group::GroupSnapshot;
use crate::group::eligibility::NodeJob;
use crate::group::ranking::{chance_for, rank};
use crate::group::record::{ElectionState, GroupPhase};
use crate::requests::RequestReply;
use shared::api::{
    ApiError, OperationOutcome, OperationResult, OperatorAction, PredictedOutcome, Prediction,
};
use shared::ids::{NodeId, NodeName};
use shared::lsn::Lsn;
use std::collections::BTreeSet;
use world::PredictedWorld;

/// Predicts what happens if these nodes fail now.
pub fn if_dies(group: &GroupSnapshot<'_>, gone: &BTreeSet<NodeId>) -> Prediction {
    let begin = |tie_break| PredictedWorld::begin(group, gone, tie_break);
    let mut prediction = foresee(group, begin, &chances(group, gone), None);
    // The positions do not show how many commits would be lost that waited for no standby.
    let primary_dies = group.record.primary.is_some_and(|id| gone.contains(&id));
    if primary_dies && let Some(limit) = group.loss_limit() {
        prediction.warnings.push(format!(
            "commits are asynchronous: up to {limit} of WAL may be lost, and what is written after the primary's last report"
        ));
    }
    if primary_dies && (group.weak_commits().is_some() || group.loss_limit().is_some()) {
        prediction.bytes_at_risk = prediction.bytes_at_risk.filter(|bytes| *bytes > 0);
    }
    prediction
}

/// The WAL that may be acknowledged and that the best candidate lacks, without a simulation. `None`: there is no primary
/// or no candidate.
pub fn wal_at_risk(group: &GroupSnapshot<'_>) -> Option<u64> {
    let end = group.primary_report()?.postgres.lsn?;
    let all_wait = group.record.specs.iter().all(|spec| !spec.is_asynchronous());
    if all_wait && group.weak_commits().is_none() {
        return Some(0);
    }
    best_left(group).map(|best| end.bytes_since(best))
}

/// Predicts the result of a request: the same refusal as for the request itself, or what would happen.
pub fn ask(group: &GroupSnapshot<'_>, action: &OperatorAction) -> Result<Prediction, ApiError> {
    let (decision, result) = match crate::advice::apply(group, action)? {
        RequestReply::Already(result) => return Ok(unchanged(group, result.reason)),
        RequestReply::Decided(decision, result) => (decision, result),
    };
    let gone = BTreeSet::new();
    let begin = |tie_break| {
        let mut world = PredictedWorld::begin(group, &gone, tie_break);
        world.adopt(decision.as_ref().clone());
        world
    };
    let mut prediction = foresee(group, begin, &chances(group, &gone), Some(&result));
    // The only request in quarantine gives up nodes, and the record does not show what they have.
    if group.record.quarantined {
        prediction.bytes_at_risk = None;
        prediction
            .warnings
            .push("commits that only the dropped nodes have would be lost".to_owned());
    }
    Ok(prediction)
}

/// For each node that can be elected, the `tie_break` with which it wins if all nodes are equal.
fn chances(group: &GroupSnapshot<'_>, gone: &BTreeSet<NodeId>) -> Vec<u64> {
    let may_win =
        |id: &NodeId| !gone.contains(id) && group.is_eligible(*id, NodeJob::NamedCandidate);
    group.ids().filter(may_win).map(chance_for).collect()
}

/// One possible sequence of decisions, and the alternatives that depend on chance.
fn foresee(
    now: &GroupSnapshot<'_>,
    begin: impl Fn(u64) -> PredictedWorld,
    chances: &[u64],
    asked: Option<&OperationResult>,
) -> Prediction {
    let run = |tie_break| {
        let mut world = begin(tie_break);
        world.run();
        describe(now, world, asked)
    };
    let mut prediction = run(chances.first().copied().unwrap_or_default());
    for other in chances.iter().skip(1).map(|tie_break| run(*tie_break)) {
        let is_known = |prediction: &Prediction| prediction.primary == other.primary;
        if !is_known(&prediction) && !prediction.alternatives.iter().any(is_known) {
            prediction.alternatives.push(other);
        }
    }
    prediction
}

/// Describes the end of a sequence of decisions.
fn describe(
    now: &GroupSnapshot<'_>,
    world: PredictedWorld,
    asked: Option<&OperationResult>,
) -> Prediction {
    let group = world.snapshot();
    let primary = primary_of(&world);
    let (mut outcome, mut reason) = outcome(&world, asked);
    let obstacle = conditions::obstacle(now, &world);
    if let (PredictedOutcome::TakesWrites, Some(primary), Some(why)) =
        (outcome, &primary, &obstacle)
    {
        outcome = PredictedOutcome::Waits;
        reason = format!("{primary} would be elected, and writes would wait: {why}");
    }
    let writable_since = if obstacle.is_none() { world.writable_since } else { None };
    Prediction {
        outcome,
        reason,
        alternatives: Vec::new(),
        sync: sync_status(&world.record),
        writable: group.is_writable() && obstacle.is_none(),
        writable_after_ms: writable_since.map(|since| world.since_began(since)),
        replays: replay::awaited(now, &world),
        blocked_by: blockers(&group),
        bytes_at_risk: bytes_at_risk(&world, primary.is_some()),
        warnings: conditions::warnings(now, &world),
        primary,
        steps: world.steps,
    }
}

/// The requested state already exists.
fn unchanged(group: &GroupSnapshot<'_>, reason: String) -> Prediction {
    let writable = group.is_writable();
    let is_serving = |id: &NodeId| group.is_serving_primary(*id) && !group.is_dead(*id);
    let serving = group.record.primary.filter(is_serving);
    Prediction {
        steps: Vec::new(),
        outcome: PredictedOutcome::ChangesNothing,
        reason,
        primary: serving.and_then(|_| group.record.primary_name()),
        alternatives: Vec::new(),
        sync: sync_status(group.record),
        writable,
        writable_after_ms: writable.then_some(0),
        replays: Vec::new(),
        blocked_by: blockers(group),
        bytes_at_risk: Some(0),
        warnings: Vec::new(),
    }
}

fn primary_of(world: &PredictedWorld) -> Option<NodeName> {
    let record = &world.record;
    let serves = |id: &NodeId| record.phase == GroupPhase::Serving && world.is_living(*id);
    record.primary.filter(serves)?;
    record.primary_name()
}

fn outcome(world: &PredictedWorld, asked: Option<&OperationResult>) -> (PredictedOutcome, String) {
    let recorded = asked.and_then(|result| world.record.operation_result(result.id));
    match recorded.map(|result| (result.outcome, result.reason)) {
        Some((OperationOutcome::Failed | OperationOutcome::Refused, reason)) => {
            return (PredictedOutcome::Fails, reason);
        }
        Some((OperationOutcome::Accepted | OperationOutcome::Timeout, _)) => {
            let text = format!("it would not end by itself: {}", obstacle(world));
            return (PredictedOutcome::DoesNotEnd, text);
        }
        Some((OperationOutcome::Done, _)) | None => {}
    }
    let Some(primary) = primary_of(world) else {
        let text = format!("there would be no primary: {}", obstacle(world));
        return (PredictedOutcome::StandsStill, text);
    };
    if !world.snapshot().is_writable() {
        let text =
            format!("{primary} would be the primary, and writes would wait: {}", obstacle(world));
        return (PredictedOutcome::Waits, text);
    }
    let spec = world.record.newest_spec();
    let standbys = spec.map_or_default(|spec| crate::explain::awaited(&world.record, spec));
    let text = format!("{primary} would be the primary, and commits would wait for {standbys}");
    (PredictedOutcome::TakesWrites, text)
}

/// The reason why no primary takes writes in the end.
fn obstacle(world: &PredictedWorld) -> String {
    if waits_for_operator(world) {
        return "automation is paused, so it would take `pgtandem failover`".to_owned();
    }
    let first = blockers(&world.snapshot()).into_iter().next();
    first.map_or_else(
        || "some nodes have not reached their goals".to_owned(),
        |blocker| blocker.text,
    )
}

/// Only a pause prevents an election that would lose nothing.
fn waits_for_operator(world: &PredictedWorld) -> bool {
    let group = world.snapshot();
    world.record.paused.is_some()
        && world.record.primary.is_some_and(|id| group.is_dead(id))
        && group.could_replace_primary()
        && blockers(&group).is_empty()
}

/// How many bytes of WAL may be lost, by the newest reports: the log of the old primary compared with the new one, or
/// with the best remaining node if none was elected.
fn bytes_at_risk(world: &PredictedWorld, has_primary: bool) -> Option<u64> {
    let record = &world.record;
    let end = |id: NodeId| world.view.report(id).and_then(|report| report.postgres.lsn);
    if !has_primary {
        let end = end(record.primary.filter(|_| !waits_for_operator(world))?)?;
        return best_left(&world.snapshot()).map(|best| end.bytes_since(best));
    }
    let Some(old) = world.gave_up.filter(|old| Some(*old) != record.primary) else {
        return Some(0);
    };
    let start = record.lineage.entry(record.epoch)?.start?.lsn;
    let bytes = end(old)?.bytes_since(start);
    // It may have written more since its last report.
    (bytes > 0 || world.snapshot().is_reporting(old)).then_some(bytes)
}

fn best_left(group: &GroupSnapshot<'_>) -> Option<Lsn> {
    let ranked = rank(group, &ElectionState::because(""), &group.successors(), 0);
    ranked.first().map(|(_, rank)| rank.position.lsn)
}
