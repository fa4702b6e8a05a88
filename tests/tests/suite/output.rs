//! What operators read.

pub mod commands;
pub mod dashboard;
pub mod metrics;
pub mod predictions;
pub mod readiness;
mod report;
mod verdict;
pub mod watch;
