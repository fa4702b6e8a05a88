//! Checks that each order exists that an application has stored with success, or has read on a primary.
//!
//! As for acknowledged rows, only an election that has accepted a loss excuses a missing one. [`super::losses`] checks
//! the amount of that loss, by the writers' rows.

use super::losses::RecordedLoss;
use crate::harness::history::ServerReign;
use crate::harness::history::orders::{
    OrderAnswer, OrderAttempt, OrderEvidence, OrderHistory, OrderKey,
};
use shared::lsn::Lsn;
use std::collections::{BTreeMap, HashMap};

/// The orders on the primary, each with the attempt that inserted it.
pub type StoredOrders = HashMap<OrderKey, OrderAttempt>;

/// How many lost orders of a reign are shown.
const SHOWN: usize = 8;

/// Compares the orders of the primary with the answers that were given before they were read.
pub fn check(
    history: &OrderHistory,
    stored: &StoredOrders,
    recorded: &[RecordedLoss],
) -> Vec<String> {
    let mut lost: BTreeMap<ServerReign, Vec<(&OrderAnswer, Lsn)>> = BTreeMap::new();
    for (answer, lsn) in &history.answers {
        let is_kept = match answer.evidence {
            OrderEvidence::Success(_) => stored.contains_key(&answer.key),
            // A later attempt may have inserted a lost order again.
            OrderEvidence::Read(attempt) => stored.get(&answer.key) == Some(&attempt),
        };
        if !is_kept {
            lost.entry(answer.reign).or_default().push((answer, *lsn));
        }
    }
    lost.retain(|reign, lost| {
        RecordedLoss::first_fork(*reign, recorded).is_none_or(|fork| !are_after(lost, fork))
    });
    lost.iter().map(|(reign, lost)| describe(*reign, lost)).collect()
}

/// A fork can lie between the location and the commit of one success, since a server has one buyer.
fn are_after(lost: &[(&OrderAnswer, Lsn)], fork: Lsn) -> bool {
    let before: Vec<_> =
        lost.iter().filter(|(_, lsn)| *lsn <= fork).map(|(answer, _)| answer.evidence).collect();
    matches!(before.as_slice(), [] | [OrderEvidence::Success(_)])
}

fn describe(reign: ServerReign, lost: &[(&OrderAnswer, Lsn)]) -> String {
    let show = |(answer, lsn): &(&OrderAnswer, Lsn)| {
        format!("\n    order {} at {lsn}: {:?}", answer.key.0, answer.evidence)
    };
    let first: String = lost.iter().take(SHOWN).map(show).collect();
    format!(
        "{} answers of {reign:?} are about lost orders, and no event has that loss:{first}",
        lost.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::verdict::losses::made_up::loss;

    const FIRST: OrderAttempt = OrderAttempt(1);
    const RETRY: OrderAttempt = OrderAttempt(2);
    const SUCCESS: OrderEvidence = OrderEvidence::Success(FIRST);
    const READ: OrderEvidence = OrderEvidence::Read(FIRST);

    /// Answers about the orders 1, 2, ... at the locations 100, 200, ...
    fn answers(timeline: u32, evidence: &[OrderEvidence]) -> OrderHistory {
        let reign = ServerReign { timeline, port: 1 };
        let answer = |(number, evidence): (u32, &OrderEvidence)| {
            let key = OrderKey(number.into());
            (OrderAnswer { reign, key, evidence: *evidence }, Lsn(u64::from(number) * 100))
        };
        let answers = (1..).zip(evidence).map(answer).collect();
        OrderHistory { answers, ..OrderHistory::default() }
    }

    fn passes(evidence: OrderEvidence, stored: Option<OrderAttempt>) -> bool {
        let stored = stored.map(|attempt| (OrderKey(1), attempt)).into_iter().collect();
        check(&answers(1, &[evidence]), &stored, &[]).is_empty()
    }

    fn is_excused(history: &OrderHistory, fork: u64) -> bool {
        check(history, &StoredOrders::new(), &[loss(fork, 0)]).is_empty()
    }

    #[test]
    fn a_success_needs_the_row_of_any_attempt() {
        for evidence in [SUCCESS, OrderEvidence::Success(RETRY)] {
            assert!(passes(evidence, Some(FIRST)));
            assert!(!passes(evidence, None));
        }
    }

    #[test]
    fn a_read_needs_the_row_that_it_returned() {
        assert!(passes(READ, Some(FIRST)));
        assert!(!passes(READ, Some(RETRY)));
        assert!(!passes(READ, None));
    }

    #[test]
    fn an_accepted_loss_excuses_earlier_timelines_only() {
        assert!(is_excused(&answers(1, &[SUCCESS, READ]), 99));
        assert!(!is_excused(&answers(2, &[SUCCESS, READ]), 99));
    }

    #[test]
    fn an_accepted_loss_excuses_one_success_before_its_fork() {
        assert!(is_excused(&answers(1, &[SUCCESS, SUCCESS]), 100));
        assert!(!is_excused(&answers(1, &[SUCCESS, SUCCESS]), 200));
        assert!(!is_excused(&answers(1, &[READ]), 100));
    }
}
