//! The test harness: starts a cluster, causes faults, writes to it, and checks the result.
//!
//! No process survives its test, however the test ends. Clusters of concurrent tests are independent. Every wait has
//! a time limit, and its error says what was last seen.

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
pub(crate) mod programs;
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
