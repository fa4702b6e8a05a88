//! The order in which an election considers the candidates. The election and its explanation use the same order.
//!
//! Which nodes can be promoted is in `eligibility`, and whether the first candidate has every commit in `election`.
//!
//! The order is: the node that the operator named; a node that is not being dropped; in a planned change, a node other
//! than the old primary; a node without checksum failures; one with free disk space; one that has not been elected
//! twice in vain; one that meets the conditions of a failover, and has been found at its name since its keeper started;
//! one whose replay takes at most `max-replay-time`, or else the shortest; one that has not been elected once in vain;
//! one in `primary-zone`; the higher `candidate_priority` (0: only if an operator names it); more copies of the
//! primary's slots; the shorter replay, in whole seconds; the higher position; the shorter round trip to the old
//! primary; chance. A node that was being dropped stays in the group if it is elected. The election waits for a witness
//! in crash recovery only if the candidate needs its WAL.

use super::eligibility::{NodeJob, disk_full};
use super::record::{ElectionState, GroupPhase};
use super::snapshot::GroupSnapshot;
use shared::ids::{Epoch, NodeId};
use shared::lsn::LogPosition;
use shared::report::NodePort;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Distributes the ids, so that each `tie_break` gives another order.
const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;
/// Multiplied by `SPREAD`, with overflow, this gives the largest number.
const FIRST: u64 = 0x0E21_7C1E_66C8_8CC3;

/// A node's rank in an election: the greatest is considered first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::struct_excessive_bools, reason = "what comes first, one after the other")]
pub(crate) struct CandidateRank {
    /// An operator requested this node.
    pub(crate) preferred: bool,
    /// It is not being dropped. A node that is being dropped stays if no other node can be the primary.
    pub(crate) remains: bool,
    /// It is not the primary that is to be replaced.
    pub(crate) replaces: bool,
    /// No page of its data is known to be damaged, and no clone is to replace them.
    pub(crate) is_sound: bool,
    /// Its disks have free space.
    pub(crate) has_space: bool,
    /// The same as `last_attempt`, from the second attempt on.
    pub(crate) repeated_attempt: Reverse<Option<Epoch>>,
    /// It can be promoted and followed, as far as its conditions show.
    pub(crate) is_usable: bool,
    /// Its name is not suspected to lead to a former address.
    pub(crate) is_reachable: bool,
    /// It meets all conditions of a failover.
    pub(crate) is_ready: bool,
    /// The time that its replay needs if that is above `max-replay-time`, else 0.
    pub(crate) overdue_ms: Reverse<u64>,
    /// The last epoch for which it was elected in vain, since a primary last took writes.
    pub(crate) last_attempt: Reverse<Option<Epoch>>,
    /// It is in `primary-zone`.
    pub(crate) is_in_zone: bool,
    pub(crate) priority: u8,
    /// How many replication slots of other programs would be lost.
    pub(crate) lost_slots: Reverse<usize>,
    /// The time that its replay needs, in whole seconds: the estimates are no more exact.
    pub(crate) replay_s: Reverse<u64>,
    pub(crate) position: LogPosition,
    /// It is already fetching WAL and continues if other nodes are equal.
    pub(crate) begun: bool,
    /// The round trip to the former primary, in steps.
    pub(crate) distance: Reverse<u128>,
    /// A random number for each election, so that equal nodes have equal chances.
    pub(crate) chance: u64,
}

/// The first respect in which one node ranks above another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RankReason {
    /// An operator requested it.
    Preferred,
    /// The other one is being dropped.
    Remains,
    /// The other one is the primary that is to be replaced.
    Replaces,
    /// The other one has checksum failures, or awaits a clone.
    Sound,
    Room,
    /// The other one has just been elected in vain.
    Untried,
    /// The other one fails a condition.
    Ready,
    /// The replay of the other one takes longer than `max-replay-time`.
    Overdue,
    /// The other one has not been reached at its name.
    Reachable,
    /// It is in `primary-zone`.
    Zone,
    Priority,
    /// It has copies of more replication slots.
    Slots,
    /// It has less to replay.
    Replay,
    Position,
    /// It is already fetching WAL.
    Begun,
    /// It is nearer to the former primary.
    Distance,
    /// The nodes are equal, and a random number decides.
    Chance,
}

impl CandidateRank {
    /// Why this node ranks above the next one.
    pub(crate) fn reason_over(&self, next: &Self) -> RankReason {
        let Self {
            preferred,
            remains,
            replaces,
            is_sound,
            has_space,
            repeated_attempt,
            is_usable,
            is_reachable,
            is_ready,
            overdue_ms,
            last_attempt,
            is_in_zone,
            priority,
            lost_slots,
            replay_s,
            position,
            begun,
            distance,
            chance: _,
        } = *self;
        if preferred != next.preferred {
            RankReason::Preferred
        } else if remains != next.remains {
            RankReason::Remains
        } else if replaces != next.replaces {
            RankReason::Replaces
        } else if is_sound != next.is_sound {
            RankReason::Sound
        } else if has_space != next.has_space {
            RankReason::Room
        } else if repeated_attempt != next.repeated_attempt {
            RankReason::Untried
        } else if is_usable == next.is_usable && is_reachable != next.is_reachable {
            RankReason::Reachable
        } else if is_usable != next.is_usable || is_ready != next.is_ready {
            RankReason::Ready
        } else if overdue_ms != next.overdue_ms {
            RankReason::Overdue
        } else if last_attempt != next.last_attempt {
            RankReason::Untried
        } else if is_in_zone != next.is_in_zone {
            RankReason::Zone
        } else if priority != next.priority {
            RankReason::Priority
        } else if lost_slots != next.lost_slots {
            RankReason::Slots
        } else if replay_s != next.replay_s {
            RankReason::Replay
        } else if position != next.position {
            RankReason::Position
        } else if begun != next.begun {
            RankReason::Begun
        } else if distance != next.distance {
            RankReason::Distance
        } else {
            RankReason::Chance
        }
    }

    /// The same for operators; `next` is the name of the other node.
    pub(crate) fn why_above(&self, next: &str, other: &Self) -> String {
        let (priority, replay_s) = (self.priority, other.replay_s.0);
        match self.reason_over(other) {
            RankReason::Preferred => "an operator asked for it".to_owned(),
            RankReason::Remains => format!("{next} is being dropped"),
            RankReason::Replaces => format!("{next} is the one to be replaced"),
            RankReason::Sound => format!("{next} has damaged pages, or awaits a clone"),
            RankReason::Room => format!("a disk of {next} is full"),
            RankReason::Untried => format!("{next} was elected last, and took no writes"),
            RankReason::Ready => format!("{next} fails a condition of `pgtandem check`"),
            RankReason::Reachable => {
                format!("{next} has not been reached at its name since its start")
            }
            RankReason::Zone => format!("{next} is outside primary-zone"),
            RankReason::Overdue => {
                format!("{next} needs about {replay_s} s to replay, more than max-replay-time")
            }
            RankReason::Priority => format!("its candidate priority, {priority}, is the highest"),
            RankReason::Slots => format!("{next} lacks copies of replication slots"),
            RankReason::Replay => format!("{next} needs longer to replay, about {replay_s} s"),
            RankReason::Position => {
                format!("its log goes furthest among those with candidate priority {priority}")
            }
            RankReason::Begun => "it is fetching already".to_owned(),
            RankReason::Distance => format!("{next} is further from the former primary"),
            RankReason::Chance => format!("it ties with {next}, so chance decides"),
        }
    }
}

/// The job for which an election considers a node.
pub(crate) fn candidacy(id: NodeId, preferred: Option<NodeId>) -> NodeJob {
    if preferred == Some(id) { NodeJob::NamedCandidate } else { NodeJob::Candidate }
}

/// Those of these nodes that can be promoted, in the order of their rank.
pub(crate) fn rank(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    positions: &BTreeMap<NodeId, LogPosition>,
    tie_break: u64,
) -> Vec<(NodeId, CandidateRank)> {
    let record = group.record;
    let mut ranked = Vec::new();
    for (id, position) in positions {
        let Some(node) = group.node(*id) else { continue };
        if !group.is_eligible(*id, candidacy(*id, election.preferred)) {
            continue;
        }
        // Under asynchronous commits no election is proved without the old primary, so it stays a witness.
        let has_failed = election.without_primary && group.loss_limit().is_some();
        let is_replaced = (election.planned || has_failed) && record.primary == Some(*id);
        let replay_ms = group.replay_ms(*id);
        let is_overdue = replay_ms > group.timers.max_replay_time_ms;
        let rank = CandidateRank {
            preferred: election.preferred == Some(*id),
            remains: !node.dropping,
            replaces: !is_replaced,
            is_sound: group.report(*id).is_none_or(|it| it.damage.is_sound() && !it.old_data),
            has_space: disk_full(group, *id).is_none(),
            repeated_attempt: Reverse(group.attempts_of(*id).skip(1).max()),
            is_usable: group.blocking_condition(*id).is_none()
                && node.failed_logins.is_empty()
                && group.has_address_link(*id) != Some(false)
                && (record.primary == Some(*id) || !group.is_closed(*id, NodePort::Postgres)),
            is_reachable: !group.is_name_unproven(*id),
            is_in_zone: record.is_in_primary_zone(*id),
            is_ready: group.failed_conditions(*id).is_empty(),
            overdue_ms: Reverse(if is_overdue { replay_ms } else { 0 }),
            last_attempt: Reverse(group.attempts_of(*id).max()),
            priority: node.preferences.candidate_priority,
            lost_slots: Reverse(group.slots_left_behind(*id).len()),
            replay_s: Reverse(replay_ms / 1000),
            position: *position,
            begun: is_fetching(&record.phase, *id),
            distance: Reverse(group.steps_from_primary(*id)),
            chance: (id.0 ^ tie_break).wrapping_mul(SPREAD),
        };
        ranked.push((*id, rank));
    }
    ranked.sort_by_key(|(_, rank)| Reverse(*rank));
    ranked
}

fn is_fetching(phase: &GroupPhase, id: NodeId) -> bool {
    match phase {
        GroupPhase::Forwarding { candidate, .. } => *candidate == id,
        GroupPhase::Forming
        | GroupPhase::Following(_)
        | GroupPhase::Serving
        | GroupPhase::Electing(_)
        | GroupPhase::Promoting => false,
    }
}

/// The `tie_break` with which this node wins if all nodes are equal.
pub(crate) fn chance_for(id: NodeId) -> u64 {
    id.0 ^ FIRST
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_node_can_win_by_the_tie_break() {
        for id in [1, 2, 3, 77, u64::MAX].map(NodeId) {
            assert_eq!((id.0 ^ chance_for(id)).wrapping_mul(SPREAD), u64::MAX);
        }
    }
}
