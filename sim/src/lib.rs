//! A simulator for the `fsm` crate: a monitor, keepers that carry out the real plan on abstract PostgreSQL nodes, a
//! network that delays and loses messages, and hosts and processes that crash. Every walk is determined by one seed,
//! and the promises of `docs/internals/safety.md` are checked after every action.
//!
//! The details of a keeper's step (fsync, the order of the signs of rule 3) are not simulated; they are tested on
//! real clusters. WAL is counted in whole records.
//!
//! # What the simulation assumes, and what ensures it
//!
//! - A decision is durable before any part of it is sent (`monitor/src/store/decisions.rs`: one transaction with the
//!   events. Answers are made from the stored record only).
//! - Two monitors cannot both store a decision (`monitor/src/store/decisions.rs`: the same statement compares the
//!   revision. A monitor with an old revision reads the record again).
//! - A keeper's assignment and seal are on disk before the keeper acts (`keeper/src/state.rs`: temporary file, fsync,
//!   rename, fsync of the directory).
//! - An answer is accepted only by the keeper process that sent the report (one HTTP call for each report, and the
//!   answer repeats its nonce. `PersistedState::accept` also rejects older assignments).
//! - A configuration file is complete and durable before the reload (`postgres/src/durable.rs`).
//! - The signs of rule 9 are reliable (`postgres/src/session/primary.rs`; facts `rule_9`, `rule_9_block`,
//!   `rule_9_mixed`).
//! - A sealed standby acknowledges nothing, and its position is the end of its log (`SealSigns` in
//!   `postgres/src/session/standby.rs`; facts `rule_3`, `rule_4`).
//! - A standby whose slot does not exist cannot stream (fact `rule_10`).
//! - A promotion takes the reserved timeline number (placeholder files in `postgres/src/timelines.rs`; fact `rule_8`.
//!   The keeper verifies the number afterwards).
//! - A promoted standby starts with commits blocked (fact `rule_9_block`).
//! - A copy is made only from the running primary of the epoch (`confirm_upstream` in
//!   `keeper/src/replication/confirm.rs`).
//! - Flushed data survives a crash (PostgreSQL with `fsync = on`, on storage that honors fsync).
//! - The keeper stops a primary in time (a separate task on `CLOCK_BOOTTIME` (`keeper/src/fencing/guard.rs`). Only the
//!   second sentence of P2 and accepted loss depend on it).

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
mod readers;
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
