//! The events that may happen in a search, with their maximum numbers.

use super::action::{SearchFault, SearchRequest};
use std::fmt;
use std::str::FromStr;

/// How often each event may still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FaultBudget {
    /// Commits of clients.
    pub writes: u8,
    /// PostgreSQL, a keeper or a whole host crashes. It can be started again.
    pub crashes: u8,
    /// The connection between two hosts is cut. It can be restored.
    pub cuts: u8,
    /// The monitor is killed and started again.
    pub monitor_crashes: u8,
    /// Every timer expires.
    pub ticks: u8,
    /// A disk is lost, with or without the keeper's state.
    pub lost_disks: u8,
    /// A keeper's state is lost, but not the data.
    pub lost_states: u8,
    /// An answer of the monitor arrives twice, or late.
    pub late: u8,
    /// An operator requests a switchover, with or without a named node.
    pub switchovers: u8,
    /// Maintenance of a node begins.
    pub maintenances: u8,
    /// A node is dropped.
    pub drops: u8,
    /// `number_sync_standbys` is set to 0, 1 or 2, or a node is excluded from the quorum.
    pub changes: u8,
    /// A node joins.
    pub joins: u8,
    /// The operator accepts data loss.
    pub overrides: u8,
    /// A standby is promoted outside pgtandem.
    pub promotions: u8,
    /// The replay on a standby is blocked.
    pub held: u8,
    /// An operator requests a restart of PostgreSQL, or a new copy of a standby.
    pub orders: u8,
    /// Automatic failover is paused. It can be resumed.
    pub pauses: u8,
    /// Another monitor takes over, which has received the same reports.
    pub takeovers: u8,
    /// The outcome of a decision stays open. It can be stored or lost.
    pub proposals: u8,
}

impl FaultBudget {
    /// How often this fault may still happen.
    pub fn of_fault(&mut self, fault: SearchFault) -> &mut u8 {
        match fault {
            SearchFault::Postgres(_) | SearchFault::Keeper(_) | SearchFault::Host(_) => {
                &mut self.crashes
            }
            SearchFault::Monitor => &mut self.monitor_crashes,
            SearchFault::Takeover => &mut self.takeovers,
            SearchFault::SlowStore => &mut self.proposals,
            SearchFault::Cut(..) => &mut self.cuts,
            SearchFault::Disk { .. } => &mut self.lost_disks,
            SearchFault::State(_) => &mut self.lost_states,
            SearchFault::Copy(_) => &mut self.late,
            SearchFault::PromoteByHand(_) => &mut self.promotions,
            SearchFault::HoldReplay(_) => &mut self.held,
        }
    }

    /// How often this request may still be made.
    pub fn of_request(&mut self, request: SearchRequest) -> &mut u8 {
        match request {
            SearchRequest::Switchover(_) => &mut self.switchovers,
            SearchRequest::Maintenance(_) => &mut self.maintenances,
            SearchRequest::Drop(_) => &mut self.drops,
            SearchRequest::Number(_) | SearchRequest::Quorum(..) => &mut self.changes,
            SearchRequest::Join => &mut self.joins,
            SearchRequest::AcceptLoss { .. } => &mut self.overrides,
            SearchRequest::Restart(_) | SearchRequest::Copy(_) => &mut self.orders,
            SearchRequest::Pause => &mut self.pauses,
        }
    }
}

/// An invalid text for a bound.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not one of NAME=NUMBER with a name among {names}", names = NAMES.join(", "))]
pub struct InvalidBudget(String);

/// The names of the bounds: writes, and each kind of fault or request.
pub(super) const NAMES: [&str; 20] = [
    "writes",
    "crashes",
    "cuts",
    "monitor-crashes",
    "ticks",
    "lost-disks",
    "lost-states",
    "late",
    "switchovers",
    "maintenances",
    "drops",
    "changes",
    "joins",
    "overrides",
    "promotions",
    "held",
    "orders",
    "pauses",
    "takeovers",
    "proposals",
];

impl FaultBudget {
    fn counts(&mut self) -> [&mut u8; NAMES.len()] {
        [
            &mut self.writes,
            &mut self.crashes,
            &mut self.cuts,
            &mut self.monitor_crashes,
            &mut self.ticks,
            &mut self.lost_disks,
            &mut self.lost_states,
            &mut self.late,
            &mut self.switchovers,
            &mut self.maintenances,
            &mut self.drops,
            &mut self.changes,
            &mut self.joins,
            &mut self.overrides,
            &mut self.promotions,
            &mut self.held,
            &mut self.orders,
            &mut self.pauses,
            &mut self.takeovers,
            &mut self.proposals,
        ]
    }
}

/// `writes=1,crashes=2`.
impl FromStr for FaultBudget {
    type Err = InvalidBudget;

    fn from_str(text: &str) -> Result<Self, InvalidBudget> {
        let mut budget = Self::default();
        for word in text.split(',').filter(|word| !word.is_empty()) {
            let invalid = || InvalidBudget(word.to_owned());
            let (name, number) = word.split_once('=').ok_or_else(invalid)?;
            let index = NAMES.iter().position(|known| *known == name).ok_or_else(invalid)?;
            let number = number.parse().map_err(|_| invalid())?;
            if let Some(count) = budget.counts().into_iter().nth(index) {
                *count = number;
            }
        }
        Ok(budget)
    }
}

impl fmt::Display for FaultBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut copy = *self;
        let words: Vec<_> = NAMES
            .iter()
            .zip(copy.counts())
            .filter(|(_, count)| **count > 0)
            .map(|(name, count)| format!("{name}={count}"))
            .collect();
        f.write_str(&words.join(","))
    }
}
