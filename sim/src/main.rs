//! `sim`: runs searches and walks manually; see docs/internals/testing.md.

mod cli {
    pub(crate) mod deep;
    pub(crate) mod search;
    pub(crate) mod walk;
}

use clap::{Parser, Subcommand};
use std::process::ExitCode;

/// Searches copy states all the time. With the system's allocator they take twice as long.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run pgtandem's decision code in a simulation.
#[derive(Debug, Parser)]
#[command(name = "sim", arg_required_else_help = true)]
struct SimCli {
    #[command(subcommand)]
    command: SimCommand,
}

#[derive(Debug, Subcommand)]
enum SimCommand {
    /// Search every state that can be reached within given bounds.
    Search(cli::search::SearchOptions),
    /// Run the whole family of searches, and print the rows of a table.
    Deep(cli::deep::DeepOptions),
    /// Run random walks from many seeds.
    Walk(cli::walk::WalkOptions),
    /// Repeat the walk of one seed, with its trace.
    Replay(cli::walk::ReplayOptions),
}

fn main() -> ExitCode {
    match SimCli::parse().command {
        SimCommand::Search(options) => options.run(),
        SimCommand::Deep(options) => options.run(),
        SimCommand::Walk(options) => options.run(),
        SimCommand::Replay(options) => options.run(),
    }
}
