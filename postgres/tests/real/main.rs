//! Tests the crate on real servers, one property per test. Every test has its own directories and Unix socket, and
//! ends its processes even if it fails.

#![expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")]
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test may fail by panicking, in its helpers too"
)]

mod buffers;
mod embedded;
mod fencing;
mod harness;
mod lifecycle;
mod outside;
mod overview;
mod places;
mod probes;
mod replication;

impl harness::TestPlace {
    /// Uses the installed programs.
    pub fn new() -> Self {
        let parent = std::env::var("PGTANDEM_TEST_DIR").unwrap_or_else(|_| "/tmp".to_owned());
        Self::within(&parent, postgres::programs::ProgramDirectory::find(None).unwrap())
    }
}
