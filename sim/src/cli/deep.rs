//! `sim deep`.

use clap::Args;
use sim::search::SearchResult;
use sim::search::family::{FamilyMember, deep};
use std::process::ExitCode;

/// Run all searches, one after the other.
#[derive(Debug, Args)]
pub(crate) struct DeepOptions {
    /// Run only searches whose row contains this text
    #[arg(long, default_value = "")]
    only: String,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

impl DeepOptions {
    pub(crate) fn run(self) -> ExitCode {
        let family = match deep() {
            Ok(family) => family,
            Err(error) => {
                say(&error.to_string());
                return ExitCode::from(1);
            }
        };
        say("| nodes | required | what may happen | P3 | states | transitions | seconds |");
        say("|---|---|---|---|---|---|---|");
        let mut fine = true;
        for member in family {
            if member.to_string().contains(&self.only) {
                fine &= run(&member, self.threads);
            }
        }
        if fine { ExitCode::SUCCESS } else { ExitCode::from(1) }
    }
}

fn run(member: &FamilyMember, threads: usize) -> bool {
    let found: SearchResult = member.search().run(threads, None);
    say(&format!(
        "{member} {} | {} | {:.1} |",
        found.states,
        found.transitions,
        found.took.as_secs_f64()
    ));
    for (name, way) in &found.broken {
        say(&format!("BROKEN: {name}\n  {}", way.join("\n  ")));
    }
    found.complete && found.broken.is_empty()
}

#[expect(clippy::print_stdout, reason = "the result")]
fn say(text: &str) {
    println!("{text}");
}
