//! The keeper: one per data node. It observes the state of PostgreSQL, compares it with the goal from the monitor,
//! takes the next step, and reports. It also stops a primary whose lease has ended. `fsm::node` decides what the next
//! step is and whether the lease is valid.

mod agent;
mod archive;
mod attachment;
mod backoff;
mod certificate;
pub mod cli;
mod clock;
mod commands;
mod destroy;
mod guard;
mod health;
mod hooks;
mod link;
mod node;
mod options;
mod output;
mod rest;
mod restore;
mod run;
mod state;
mod steps;
mod trace;
mod watchdog;

pub use link::scripted::ScriptedLink;
