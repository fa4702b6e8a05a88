//! Tests of pgtandem's promises with real processes and a real PostgreSQL on loopback.
//!
//! Each test is one scenario, or several phases on one cluster, and ends with the verdict (see `tests::harness::verdict`). Waits have time limits, and
//! their errors contain the last observed state. A failed test keeps its directory and prints its path.

#![expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")]

mod access;
mod applications;
mod archive;
mod control;
mod data;
mod faults;
mod harness;
mod installation;
mod operations;
mod output;
mod two_sites;
mod versions;
