//! Hooks that can refuse a change of this node's role: whether one has to run, and how long a refusal counts.
//!
//! A hook starts when the assignment arrives, in parallel with the steps that come first. Only the step that changes
//! the role waits for it; the lease, the guard and the reports never do. How a hook is run, and its time limit, is in
//! `keeper/src/hooks/`.
//!
//! A `pre_promote` hook may refuse before the promotion has begun. The election is then abandoned like any other: the
//! ticket is raised first, the start spec stays in the record, the timeline number is never reused, and the candidate
//! is sealed again as a witness. If the hook agrees before the new ticket arrives, the promotion is a late one
//! (rule 6).

use super::view::{LocalView, PersistedState, StopCheckpoint};
use shared::backoff::RetryDelays;
use shared::goal::NodeGoal;

/// How long the first refusal of a promotion counts before the hook is run again: long enough to elect another node
/// meanwhile, and short enough if there is no other.
const FIRST_HOLD_MS: u64 = 5000;
/// The maximum for later refusals. If every candidate refuses, each refusal costs an election.
const LONGEST_HOLD_MS: u64 = 60_000;

/// A change of the role that a hook can refuse or delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RoleChange {
    /// This node is about to be promoted (rule 7).
    Promotion,
    /// This primary is about to stop, so that another node can take over.
    Demotion,
}

/// The change that the assignment requires and that has not been made yet.
pub fn coming(view: &LocalView, persisted: &PersistedState) -> Option<RoleChange> {
    match &persisted.assignment.goal {
        // The hook may hold up clients, so it runs after the checkpoint.
        NodeGoal::Seal { drain: true }
            if view.is_primary() && view.stop_checkpoint == StopCheckpoint::Done =>
        {
            Some(RoleChange::Demotion)
        }
        // A promotion that may have begun must not be stopped.
        NodeGoal::Primary { timeline: Some(_), .. }
            if !persisted.is_promoted() && !view.is_primary() =>
        {
            Some(RoleChange::Promotion)
        }
        NodeGoal::Seal { .. }
        | NodeGoal::Primary { .. }
        | NodeGoal::Wait
        | NodeGoal::Follow { .. }
        | NodeGoal::FastForward { .. }
        | NodeGoal::FollowArchive { .. }
        | NodeGoal::Maintenance
        | NodeGoal::Dropped => None,
    }
}

/// How many earlier refusals still count when the hook is run for another promotion, `over_for_ms` after the last
/// refusal expired. After a long time none counts, since the group could have elected another node.
pub fn still_in_a_row(refusals: u32, over_for_ms: u64) -> u32 {
    if over_for_ms > LONGEST_HOLD_MS { 0 } else { refusals }
}

/// How long a refusal counts, after this many refusals in a row.
pub fn hold_ms(refusals: u32) -> u64 {
    RetryDelays::from_millis(FIRST_HOLD_MS, LONGEST_HOLD_MS).after_ms(refusals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_count_longer_each_time_up_to_a_limit() {
        let seconds: Vec<_> = [1, 2, 3, 4, 5, 4000].map(|count| hold_ms(count) / 1000).into();
        assert_eq!(seconds, [5, 10, 20, 40, 60, 60]);
        assert_eq!(still_in_a_row(3, 30_000), 3);
        assert_eq!(still_in_a_row(3, 3_600_000), 0, "last night's batch");
    }
}
