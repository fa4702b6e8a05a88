//! A simulator for the `fsm` crate: a monitor, keepers that carry out the real plan on abstract PostgreSQL nodes, a
//! network that delays and loses messages, and hosts and processes that crash. Every walk is determined by one seed,
//! and the promises of `docs/internals/safety.md` are checked after every action.
//!
//! The details of a keeper's step (fsync, the order of the signs of rule 3) are not simulated; they are tested on
//! real clusters. WAL is counted in whole records.

pub mod actions;
mod copied_monitor;
pub mod copied_node;
pub mod disturb;
pub mod keeper;
pub mod ledger;
pub mod log;
pub mod machine;
pub mod monitor;
pub mod node;
pub mod orders;
pub mod outside;
pub mod partial;
pub mod random;
pub mod search;
mod shared_part;
pub mod sites;
pub mod tasks;
pub mod upgrade;
pub mod walk;
pub mod world;

mod archive;
mod faults;
mod hook;
mod mutation;
mod reload;
mod replacement;
pub mod replay;
mod replication;
mod requests;
mod tamper;
mod way_back;

pub use walk::{WalkFailure, WalkPlan, WalkSummary};
pub use world::{Mutation, SimWorld};

use fsm::{Millis, Now};
use shared::Timestamp;

/// The time of a decision, from the simulated time in milliseconds.
pub fn at(ms: u64) -> Now {
    Now { mono: Millis(ms), wall: Timestamp::default() }
}
