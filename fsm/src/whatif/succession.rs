//! Which node would become the primary if the current one failed now: all nodes in the order that an election uses,
//! each with the reason for its rank.

use super::{if_dies, outage};
use crate::explain::set_back;
use crate::group::GroupSnapshot;
use crate::group::eligibility::NodeJob;
use crate::group::ranking::{CandidateRank, RankReason, rank};
use crate::group::record::{ElectionState, NodeRecord};
use crate::group::timings::FailoverTimings;
use shared::api::{RankedNode, Succession};
use shared::ids::NodeId;
use shared::report::NodeReport;
use std::collections::BTreeSet;

/// Predicts the effect of a failure of the primary. `past` are the last changes of the primary. `None` if no primary
/// is serving.
pub fn succession(group: &GroupSnapshot<'_>, past: &[FailoverTimings]) -> Option<Succession> {
    let primary = group.record.primary.filter(|id| group.is_serving_primary(*id))?;
    let prediction = if_dies(group, &BTreeSet::from([primary]));
    let outage = outage::estimate(&prediction, past);
    Some(Succession { ranking: ranking(group), outage, prediction })
}

/// All nodes except the primary, in the order of their rank.
fn ranking(group: &GroupSnapshot<'_>) -> Vec<RankedNode> {
    let ranked = rank(group, &ElectionState::because(""), &group.successors(), 0);
    let mut rows = Vec::new();
    for (index, (id, own)) in ranked.iter().enumerate() {
        let before = index.checked_sub(1).and_then(|index| ranked.get(index));
        let mut reason = match (before, ranked.get(index + 1)) {
            (Some((other, better)), _) => below(&group.record.name_of(*other), better, own),
            (None, Some((other, next))) => own.why_above(&group.record.name_of(*other), next),
            (None, None) => "the only one that may be promoted".to_owned(),
        };
        for remark in remarks(group, *id) {
            reason = format!("{reason}; {remark}");
        }
        rows.extend(row(group, *id, Some(index + 1), reason));
    }
    let is_ranked = |id: NodeId| ranked.iter().any(|(ranked, _)| *ranked == id);
    for (id, node) in group.record.nodes.iter().filter(|(id, _)| !is_ranked(**id)) {
        if group.record.primary != Some(*id) {
            rows.extend(row(group, *id, None, why_without_place(group, *id, node)));
        }
    }
    rows
}

fn row(
    group: &GroupSnapshot<'_>,
    id: NodeId,
    place: Option<usize>,
    reason: String,
) -> Option<RankedNode> {
    let end = group.primary_report().and_then(|report| report.postgres.lsn);
    let own = group.report(id).and_then(|report| report.postgres.lsn);
    let lag_bytes = end.zip(own).map(|(end, own)| end.bytes_since(own));
    let replay = group.report(id).and_then(NodeReport::replay);
    Some(RankedNode { node: group.node(id)?.name.clone(), place, reason, lag_bytes, replay })
}

/// Why another node ranks above this one.
fn below(better: &str, other: &CandidateRank, own: &CandidateRank) -> String {
    match other.reason_over(own) {
        RankReason::Preferred => format!("an operator asked for {better}"),
        RankReason::Remains => "it is being dropped: only if no other node can".to_owned(),
        RankReason::Replaces => "it is the one to be replaced".to_owned(),
        RankReason::Sound => {
            "its pages are damaged, or it awaits a clone: only if no other node can".to_owned()
        }
        RankReason::Room => "its disk is full".to_owned(),
        RankReason::Untried => "it was elected last, and took no writes".to_owned(),
        RankReason::Ready => "it fails a condition of `pgtandem check`".to_owned(),
        RankReason::Reachable => "it has not been reached at its name since its start".to_owned(),
        RankReason::Zone => "it is outside primary-zone".to_owned(),
        RankReason::Slots => format!("it lacks copies of replication slots that {better} has"),
        RankReason::Overdue => {
            format!("it needs about {} s to replay, more than max-replay-time", own.replay_s.0)
        }
        RankReason::Replay => {
            format!("it needs about {} s to replay, longer than {better}", own.replay_s.0)
        }
        RankReason::Priority => {
            let (own, other) = (own.priority, other.priority);
            format!("its candidate priority, {own}, is below {better}'s, {other}")
        }
        RankReason::Position if own.position.epoch < other.position.epoch => {
            format!("its log ends in epoch {}, before {better}'s", own.position.epoch)
        }
        RankReason::Position => {
            let bytes = other.position.lsn.bytes_since(own.position.lsn);
            format!("its log ends {bytes} bytes before {better}'s")
        }
        RankReason::Begun => format!("{better} is fetching already"),
        RankReason::Distance => format!("it is further from the primary than {better}"),
        RankReason::Chance => format!("it ties with {better}, so chance decides"),
    }
}

/// Facts that do not change the rank but are important to operators.
fn remarks(group: &GroupSnapshot<'_>, id: NodeId) -> Vec<&'static str> {
    let mut remarks = Vec::new();
    if group.report(id).is_none_or(|report| !report.streaming) {
        remarks.push("it is not streaming now");
    }
    if group.node(id).is_some_and(|node| !node.preferences.replication_quorum) {
        remarks.push("commits never wait for it: it would first fetch what it lacks");
    }
    remarks
}

fn why_without_place(group: &GroupSnapshot<'_>, id: NodeId, node: &NodeRecord) -> String {
    if let Some(why) = group.ineligible(id, NodeJob::Candidate) {
        return why.describe(&node.name);
    }
    set_back(group, id).unwrap_or_else(|| {
        "it has not reported where on the cluster's history its log ends".to_owned()
    })
}
