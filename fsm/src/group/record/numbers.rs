//! Ranges of numbers that no decision uses (docs/internals/safety.md, rule 18). A store that has lost its last
//! decisions would assign their numbers again. So each start of the monitor skips a range. If a keeper has accepted a
//! number from a skipped range, that number comes from a decision that the store has lost.

use super::GroupRecord;
use serde::{Deserialize, Serialize};
use shared::goal::AssignmentVersion;
use shared::ids::{Gen, Ticket};
use std::ops::Range;

/// How many tickets and generations are skipped at a start. If a store has lost more decisions than that, the keepers
/// report numbers above its own.
pub const SKIPPED_AT_START: u64 = 1000;
/// How many ranges are kept. They do not identify a keeper that was away for more starts of the monitor.
const RANGES_KEPT: usize = 16;

/// The numbers that one start of the monitor skipped.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SkippedNumbers {
    /// The tickets.
    pub tickets: Range<Ticket>,
    /// The generations of specs.
    pub generations: Range<Gen>,
}

impl SkippedNumbers {
    /// Whether an assignment has one of these numbers.
    pub fn contains(&self, order: AssignmentVersion) -> bool {
        self.tickets.contains(&order.ticket) || self.generations.contains(&order.generation)
    }
}

impl GroupRecord {
    /// Raises the ticket and the next generation at a start of the monitor. Before the first start no keeper has
    /// received a number, so nothing is skipped.
    pub(super) fn skip_numbers(&mut self) {
        if self.ticket == Ticket(0) {
            self.ticket = self.ticket.next();
            return;
        }
        let ticket = self.ticket.plus(SKIPPED_AT_START);
        let generation = self.next_generation.plus(SKIPPED_AT_START);
        self.skipped.push(SkippedNumbers {
            tickets: self.ticket.next()..ticket,
            generations: self.next_generation..generation,
        });
        let older = self.skipped.len().saturating_sub(RANGES_KEPT);
        self.skipped.drain(..older);
        (self.ticket, self.next_generation) = (ticket, generation);
    }
}
