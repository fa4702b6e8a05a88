//! Tests with the simulator: walks, searches, and single scenarios.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "tests: a failure is a panic, and what was walked is shown with --nocapture"
)]

mod asynchronous;
mod counterexamples;
mod early_forks;
mod elections;
mod giving_way;
mod histories;
mod lasting;
mod monitors;
mod mutations;
mod outside;
mod patience;
mod readers;
mod receivers;
mod replay;
mod searches;
mod second;
mod sites;
mod takeovers;
mod traces;
mod upgrades;
mod walks;
mod way_back;
mod words;

/// Searches copy states all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
