//! `sim walk` and `sim replay`.

use clap::Args;
use shared::settings::GroupSettings;
use sim::disturb::{DisturbanceMix, MIXES};
use sim::walk::{WalkFailure, WalkSummary};
use sim::{Mutation, WalkPlan};
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The interval between progress messages.
const PROGRESS: Duration = Duration::from_secs(10);
/// A limit that no trace reaches.
const WHOLE_TRACE: usize = 1_000_000;

/// A range of seeds, without the upper end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SeedRange {
    from: u64,
    to: u64,
}

/// A text that is not a range of seeds.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a range of seeds such as 0..1000")]
struct InvalidSeeds(String);

impl FromStr for SeedRange {
    type Err = InvalidSeeds;

    fn from_str(text: &str) -> Result<Self, InvalidSeeds> {
        let invalid = || InvalidSeeds(text.to_owned());
        let (from, to) = text.split_once("..").ok_or_else(invalid)?;
        let number = |text: &str| text.replace('_', "").parse().map_err(|_| invalid());
        let seeds = Self { from: number(from)?, to: number(to)? };
        if seeds.from < seeds.to { Ok(seeds) } else { Err(invalid()) }
    }
}

fn mix(name: &str) -> Result<DisturbanceMix, String> {
    let named = MIXES.iter().find(|(known, _)| *known == name).map(|(_, mix)| *mix);
    named
        .ok_or_else(|| format!("{name:?} is not one of {}", MIXES.map(|(name, _)| name).join(", ")))
}

/// The parameters of a walk.
#[derive(Clone, Debug, Args)]
struct WalkShape {
    /// Initial number of nodes in a group; by default from 2 to 7, depending on the seed
    #[arg(long)]
    nodes: Option<u64>,
    /// Number of groups that one monitor process manages
    #[arg(long, default_value_t = 1)]
    groups: u64,
    /// `number_sync_standbys`; by default it depends on the number of nodes
    #[arg(long)]
    required: Option<u32>,
    /// Number of actions while faults happen
    #[arg(long, default_value_t = 3000)]
    actions: usize,
    /// One in this many actions is a fault
    #[arg(long, default_value_t = 70)]
    calm: u64,
    /// Mutation: the rule to switch off
    #[arg(long, default_value = "none")]
    without: Mutation,
    /// Events that may happen: everything, operations, way-back, lost-records, sync-changes, losses, changes, cascades, promotions, upgrades or other-data
    #[arg(long, default_value = "everything", value_parser = mix)]
    mix: DisturbanceMix,
    /// Let standbys stream from standbys before the first fault
    #[arg(long)]
    cascading: bool,
    /// Another program streams the WAL, so timeline numbers are consecutive
    #[arg(long)]
    streamed: bool,
    /// Do not require that the groups converge at the end
    #[arg(long)]
    unhealed: bool,
}

impl WalkShape {
    fn walk(&self, seed: u64) -> WalkPlan {
        let walk = WalkPlan::new(self.nodes.unwrap_or(2 + seed % 6));
        let settings =
            GroupSettings { number_sync_standbys: self.required, ..walk.settings.clone() };
        WalkPlan {
            groups: self.groups,
            actions: self.actions,
            calm: self.calm,
            mutation: self.without,
            mix: self.mix,
            heals: !self.unhealed,
            cascades: self.cascading,
            is_streamed: self.streamed,
            settings,
            ..walk
        }
    }
}

/// Run random walks from many seeds.
#[derive(Debug, Args)]
pub(crate) struct WalkOptions {
    #[command(flatten)]
    shape: WalkShape,
    /// Range of seeds, such as 0..1000
    #[arg(long, default_value = "0..10000")]
    seeds: SeedRange,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    threads: u64,
    /// Continue after up to this many failures
    #[arg(long, default_value_t = 0)]
    tolerate: usize,
}

/// Repeat the walk of one seed, step by step.
#[derive(Debug, Args)]
pub(crate) struct ReplayOptions {
    /// The seed
    seed: u64,
    #[command(flatten)]
    shape: WalkShape,
}

/// The results of all threads so far.
#[derive(Debug, Default)]
struct WalkTotal {
    walks: u64,
    sum: WalkSummary,
    failures: Vec<WalkFailure>,
}

impl WalkOptions {
    pub(crate) fn run(self) -> ExitCode {
        let began = Instant::now();
        let next = AtomicU64::new(self.seeds.from);
        let total = Mutex::new((WalkTotal::default(), began));
        std::thread::scope(|scope| {
            for _ in 0..self.threads {
                scope.spawn(|| while self.walk_next(&next, &total, began) {});
            }
        });
        let (total, _) = total.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
        show(&total, began);
        for failure in &total.failures {
            report(&self.shape.walk(failure.seed), failure);
        }
        if total.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) }
    }

    /// Runs the walk of the next seed; `false` if there is none left, or enough failures were found.
    fn walk_next(
        &self,
        next: &AtomicU64,
        total: &Mutex<(WalkTotal, Instant)>,
        began: Instant,
    ) -> bool {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= self.seeds.to {
            return false;
        }
        let outcome = self.shape.walk(seed).run(seed);
        let mut guard = total.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let (total, shown) = &mut *guard;
        total.walks += 1;
        match outcome {
            Ok(summary) => {
                total.sum.acknowledged += summary.acknowledged;
                total.sum.promotions += summary.promotions;
                total.sum.disturbances += summary.disturbances;
                total.sum.cascaded += summary.cascaded;
                total.sum.rounds = total.sum.rounds.max(summary.rounds);
            }
            Err(failure) => total.failures.push(*failure),
        }
        if shown.elapsed() > PROGRESS {
            *shown = Instant::now();
            show(total, began);
        }
        total.failures.len() <= self.tolerate
    }
}

#[expect(clippy::print_stdout, reason = "the result")]
fn show(total: &WalkTotal, began: Instant) {
    println!(
        "{} walks, {} disturbances, {} commits, {} promotions, {} moves to a standby, {} rounds at most to heal, {} failures, {:.1} s",
        total.walks,
        total.sum.disturbances,
        total.sum.acknowledged,
        total.sum.promotions,
        total.sum.cascaded,
        total.sum.rounds,
        total.failures.len(),
        began.elapsed().as_secs_f64()
    );
}

/// Prints the failure with as few faults as can be found.
#[expect(clippy::print_stdout, reason = "the result")]
fn report(walk: &WalkPlan, failure: &WalkFailure) {
    let shorter = walk.shorten(failure);
    println!(
        "BROKEN, {} of {} disturbances are needed: {shorter}",
        shorter.disturbed.len(),
        failure.disturbed.len()
    );
    println!("again: sim replay {} --nodes {} and the other options", failure.seed, walk.nodes);
}

impl ReplayOptions {
    #[expect(clippy::print_stdout, reason = "the result")]
    pub(crate) fn run(self) -> ExitCode {
        let walk = self.shape.walk(self.seed);
        match walk.run_without(self.seed, &BTreeSet::new(), WHOLE_TRACE) {
            Ok(summary) => {
                println!("seed {}: {summary:?}", self.seed);
                ExitCode::SUCCESS
            }
            Err(failure) => {
                println!("{failure}");
                report(&walk, &failure);
                ExitCode::from(1)
            }
        }
    }
}
