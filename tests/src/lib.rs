//! Tests on real clusters: real processes and a real PostgreSQL on loopback.
//!
//! [`harness`] starts a monitor and keepers in a temporary directory, causes faults while clients write, and checks
//! the result at the end. The scenarios are in `tests/suite/`, one file per subject; the benchmarks are in `tools/`.
//! With a [`network`] of simulated hosts, nodes can be cut off and powered off; [`chaos`] does all of that at random.

#![expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")]
#![expect(
    clippy::print_stderr,
    reason = "what is said about a failed test goes where the test runner looks for it"
)]

pub mod chaos;
pub mod clients;
pub mod faults;
pub mod fleet;
pub mod harness;
pub mod network;
