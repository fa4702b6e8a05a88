//! Logs that end before a position that they had already reached, each with advice for the operator.

use super::blocker;
use super::replay::{future_witnesses, long_replay};
use crate::group::GroupSnapshot;
use crate::group::positions::{min_position, missing_from_primary};
use shared::api::Blocker;
use shared::ids::NodeId;
use std::collections::BTreeSet;

/// What the log of a node lacks. A standby that was just restarted also lacks WAL until it has replayed its own log.
/// For the primary, the established end of its log decides (`missing_from_primary`).
pub(crate) fn set_back(group: &GroupSnapshot<'_>, id: NodeId) -> Option<String> {
    if let Some(early) = group.report(id).and_then(|report| report.early_fork) {
        return Some(format!(
            "the promotion of {} has left out the WAL from {} to {}",
            group.record.name_of(id),
            early.fork.lsn,
            early.elected_at.lsn
        ));
    }
    let name = group.record.name_of(id);
    if group.record.primary == Some(id) {
        let missing = missing_from_primary(group.record, group.view)?;
        return Some(format!("{name} is sealed, since {}", missing.describe(group.record)));
    }
    let end = group.expected_end(id)?;
    let had = min_position(group.record, group.view, id).filter(|had| *had > end)?;
    Some(format!(
        "the log of {name} ends at {} (epoch {}) and was known to go to {} (epoch {}): its data was set back to an older state, or it is still replaying; it is not promoted before it has the rest",
        end.lsn, end.epoch, had.lsn, had.epoch
    ))
}

/// The nodes that cannot be promoted because their logs were set back. A node that still replays, or is about to be
/// sealed, has not shown where its log ends.
pub(super) fn lacking(group: &GroupSnapshot<'_>) -> Option<Blocker> {
    let is_electing = group.record.phase.election().is_some();
    let future = if is_electing { future_witnesses(group) } else { BTreeSet::new() };
    let has_ended = |id: &NodeId| {
        let is_sealed = group.view.sealed_position(*id, group.record.ticket).is_some();
        is_sealed || !future.contains(id) && long_replay(group, *id).is_none()
    };
    let set_back = group.ids().filter(has_ended).filter_map(|id| Some((id, set_back(group, id)?)));
    let (nodes, texts): (BTreeSet<_>, Vec<_>) = set_back.unzip();
    let text = format!(
        "{}; start a node that has it, or continue without it by `pgtandem failover --allow-data-loss`",
        texts.join("; ")
    );
    (!nodes.is_empty()).then(|| blocker(group.record, "set_back", &nodes, text))
}
