//! `sim search`.

use clap::Args;
use shared::settings::GroupSettings;
use sim::Mutation;
use sim::search::{BoundedSearch, ConvergingStates, FaultBudget, SearchResult};
use std::process::ExitCode;
use std::sync::Arc;

/// The bounds of a search. Events that are not listed do not happen.
#[derive(Debug, Args)]
pub(crate) struct SearchOptions {
    /// Number of data nodes
    #[arg(long, default_value_t = 2)]
    nodes: u64,
    /// `number_sync_standbys`
    #[arg(long, default_value_t = 1)]
    required: u32,
    /// Events that may happen, with their maximum numbers: writes=1,crashes=1
    #[arg(long, default_value = "writes=1")]
    budget: FaultBudget,
    /// Mutation: the rule to switch off
    #[arg(long, default_value = "none")]
    without: Mutation,
    /// Stop a primary whose lease has expired
    #[arg(long)]
    guarded: bool,
    /// Let the processes of a primary load a changed sync set one after the other
    #[arg(long)]
    lags: bool,
    /// Check for every state that the group converges from it
    #[arg(long)]
    finds_back: bool,
    /// Stop after this many transitions
    #[arg(long)]
    limit: Option<usize>,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

impl SearchOptions {
    pub(crate) fn run(self) -> ExitCode {
        let number_sync_standbys = Some(self.required);
        let search = BoundedSearch {
            nodes: self.nodes,
            settings: GroupSettings { number_sync_standbys, ..GroupSettings::default() },
            budget: self.budget,
            mutation: self.without,
            guarded: self.guarded,
            lags: self.lags,
            finds_back: self.finds_back.then(|| Arc::new(ConvergingStates::new())),
        };
        let found = search.run(self.threads, self.limit);
        print(&found);
        if found.broken.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) }
    }
}

#[expect(clippy::print_stdout, reason = "the result")]
fn print(found: &SearchResult) {
    let bounded = if found.complete { "complete" } else { "NOT complete" };
    println!(
        "{} states, {} transitions, {bounded}, {:.1} s",
        found.states,
        found.transitions,
        found.took.as_secs_f64()
    );
    for (name, way) in &found.broken {
        println!("BROKEN: {name}");
        for line in way {
            println!("  {line}");
        }
    }
}
