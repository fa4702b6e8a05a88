//! The monitor: keeps the durable record of every group, runs the group's state machine (`fsm::group`) on it, and
//! sends the keepers their assignments. See `docs/internals/architecture.md`.

#![cfg_attr(
    test,
    expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")
)]

mod access;
mod budget;
mod catalogues;
mod certificate;
pub mod cli;
mod clock;
mod config;
mod dashboard;
mod error;
mod group;
mod hooks;
mod http;
mod https;
mod kubernetes;
mod lags;
mod leadership;
mod lock;
mod metrics;
mod outages;
mod peers;
mod positions;
mod raft;
mod rejections;
pub mod report_interval;
mod run;
mod secret;
mod service;
mod store;
mod trace;
mod verdict;

#[cfg(test)]
#[cfg(feature = "servers")]
mod tests;
