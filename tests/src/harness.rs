//! The test harness: starts a cluster, causes faults, writes to it, and checks the result.
//!
//! No process survives its test, however the test ends. Clusters of concurrent tests are independent. Every wait has
//! a time limit, and its error says what was last seen.
//!
//! # Writing a test
//!
//! - A test that changes a primary or a site starts a `workload()` and ends with its `verdict`. The workload has
//!   writers that hurry around each fault, and a job that changes a table of a megabyte.
//! - Starting a cluster takes as long as most scenarios. Add a scenario as a `phase` of a test that has a suitable one.
//! - `TestCluster::builder()` and `start` have twice the default `node-timeout`, since three tests share two cores. A
//!   test that waits for a timer to pass uses `timed()`, and one with a narrow margin runs alone
//!   (`.config/nextest.toml`).
//! - Each fault leaves a mark (`tests/src/harness/marks.rs`), and `settled()` needs a later report of each running
//!   node.
//! - A standby that streams may not have replayed a row yet (`catches_up_with`), and sessions outlive their postmaster
//!   (`crash_postgres`).
//! - Watch a state that must last only until its first timer has passed. `sim/tests/patience.rs` watches it for
//!   minutes.
//! - Assert the order of events. Durations belong to benchmarks.
//!
//! Keepers and monitors get an `initdb` that copies a template (`tests/src/bin/quick_initdb.rs`), unless a test gives
//! them `--bin-dir`.

pub mod access;
pub mod binaries;
pub mod browser;
pub mod certificates;
pub mod clock;
pub mod cluster;
pub mod distribution;
pub mod faults;
pub mod haproxy;
pub mod history;
pub mod interruption;
pub mod load;
pub mod manual;
pub mod marks;
pub mod metrics;
pub mod monitor;
pub mod monitors;
pub mod node;
pub mod operator;
pub mod pair;
pub mod place;
pub mod ports;
pub mod process;
pub mod programs;
pub mod repository;
pub mod roles;
pub mod sandbox;
pub mod scratch;
pub mod site;
pub mod sql;
mod strains;
pub mod template;
pub mod terminal;
pub mod verdict;
pub mod versions;
pub mod volume;
pub mod wait;
pub mod workload;

pub use cluster::{ClusterBuilder, TestCluster};
pub use history::{InsertAttempt, InsertOutcome, WorkloadHistory};
pub use node::{ClusterNode, NodeOptions};
pub use place::ProcessPlace;
pub use terminal::TestTerminal;
pub use verdict::ClusterVerdict;
pub use volume::{FileSystem, NodeDisk, NodeStorage, TestVolume, VolumeOptions};
pub use workload::ClientWorkload;
