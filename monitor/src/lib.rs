//! The monitor: keeps the durable record of every group, runs the group's state machine (`fsm::group`) on it, and
//! sends the keepers their assignments. See `docs/internals/architecture.md`.

pub mod access;
mod budget;
mod catalogues;
pub mod certificate;
pub mod cli;
pub mod clock;
pub mod config;
mod dashboard;
pub mod group;
pub mod hooks;
pub mod http;
pub mod https;
pub mod leadership;
pub mod lock;
pub mod metrics;
mod peers;
mod positions;
pub mod probe;
mod raft;
pub mod rejections;
pub mod run;
pub mod secret;
pub mod service;
pub mod store;
pub mod stretch;
pub mod trace;

#[cfg(test)]
mod tests;
