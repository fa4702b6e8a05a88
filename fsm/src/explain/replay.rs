//! Nodes that are alive and only need time: they replay their WAL, or are not sealed yet. Waiting for them loses
//! nothing, so no text about them advises to give up commits.

use super::blocker;
use crate::group::GroupSnapshot;
use crate::group::eligibility::{has_data, has_old_data};
use shared::api::{Blocker, ReplayStatus};
use shared::ids::NodeId;
use shared::report::{NodeReport, StepView};
use shared::size::format_bytes;
use std::collections::BTreeSet;

/// What a live node has to replay, if that is notable or its keeper waits for it.
pub(crate) fn long_replay(group: &GroupSnapshot<'_>, id: NodeId) -> Option<ReplayStatus> {
    let report = group.report(id).filter(|report| has_data(report) && !group.is_dead(id))?;
    if group.record.is_delayed(id) {
        return None;
    }
    report.replay().filter(|replay| replay.is_notable() || replay_step(report).is_some())
}

/// That replay in a sentence, with its progress.
pub(super) fn describe(group: &GroupSnapshot<'_>, id: NodeId) -> Option<String> {
    let replay = long_replay(group, id)?;
    let progress = replay_step(group.report(id)?).and_then(|step| step.progress);
    let progress = progress.map(|(done, total)| {
        format!("; {} of {} are replayed", format_bytes(done), format_bytes(total))
    });
    Some(format!("{} has {replay}{}", group.record.name_of(id), progress.unwrap_or_default()))
}

/// One blocker for each of these nodes that has a long replay.
pub(super) fn replaying(
    group: &GroupSnapshot<'_>,
    ids: impl IntoIterator<Item = NodeId>,
) -> Vec<Blocker> {
    let of =
        |id| Some(blocker(group.record, "replaying", &BTreeSet::from([id]), describe(group, id)?));
    ids.into_iter().filter_map(of).collect()
}

/// The reporting nodes that are no witnesses of this election yet, and need no operator to become one.
pub(super) fn future_witnesses(group: &GroupSnapshot<'_>) -> BTreeSet<NodeId> {
    let ticket = group.record.ticket;
    let is_on_its_way = |id: &NodeId| {
        let Some(report) = group.report(*id).filter(|it| has_data(it) || has_old_data(it)) else {
            return false;
        };
        let may_count = !report.behind && report.diverged.is_none();
        // A sealed log whose end is known and that has no position proves nothing.
        let is_at_work = report.step.is_some() || long_replay(group, *id).is_some();
        let is_open = !group.view.is_sealed(*id, ticket) || report.end.is_none() && is_at_work;
        group.takes_part(*id)
            && group.silence(*id).is_none()
            && may_count
            && is_open
            && group.view.sealed_position(*id, ticket).is_none()
    };
    group.ids().filter(is_on_its_way).collect()
}

fn replay_step(report: &NodeReport) -> Option<&StepView> {
    report.step.as_ref().filter(|step| step.is_replay())
}
