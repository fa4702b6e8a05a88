//! Measures how long writes are interrupted on a large and busy database, beside an empty one: `make bench-load`.
//!
//! The first rows are those of `application`, with Patroni in columns of its own. For the others, each size has one
//! cluster: three nodes and a monitor, each on a simulated host, with HTTPS, and with their data in
//! `PGTANDEM_TEST_DIR` or `/tmp`. An outage is the longest time around the fault in which no writer got an
//! acknowledgement. A cluster that does not recover is replaced by a new one for the remaining scenarios. After all other
//! scenarios the acknowledged rows are checked.

#![expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")]

mod application;
mod bench;
mod cache;
mod contender;
mod distance;
mod limits;
mod node;
mod patroni;
mod probe;
mod scenario;
mod size;
mod table;
mod throughput;

use anyhow::{Result, ensure};
use application::ApplicationFault;
use bench::LoadBench;
use cache::CacheScenario;
use clap::Parser as _;
use contender::{ClusterManager, Contender, HostLayout};
use distance::DistantScenario;
use rustix::process::{Resource, getrlimit, setrlimit};
use scenario::LoadScenario;
use size::DatabaseSize;
use std::collections::VecDeque;
use std::io::Write as _;
use std::time::Instant;
use table::{ResultColumn, ResultRow};
use tests::network::TestNetwork;

/// Measures outages at several sizes of the database, and prints one table
#[derive(Debug, clap::Parser)]
struct BenchOptions {
    /// The columns of the table
    #[arg(long, value_delimiter = ',', default_value = "empty,full,large")]
    size: Vec<DatabaseSize>,
    /// The programs to measure, each in columns of its own; Patroni only at the sizes `tenth` and `full`
    #[arg(long, value_delimiter = ',', default_value = "pgtandem,patroni,fast-patroni")]
    manager: Vec<ClusterManager>,
    /// Only the rows whose names contain one of these texts
    #[arg(long, value_delimiter = ',', default_value = "")]
    only: Vec<String>,
    /// How often most rows are measured
    #[arg(long, default_value_t = 1)]
    rounds: usize,
}

impl BenchOptions {
    fn wants(&self, row: ResultRow) -> bool {
        self.only.iter().any(|text| row.name().contains(text))
    }

    /// The scenarios to run at a size, in their order.
    fn scenarios(&self, column: &ResultColumn) -> VecDeque<LoadScenario> {
        let is_wanted = |it: &LoadScenario| {
            column.manager == ClusterManager::Pgtandem
                && it.applies_to(column.size)
                && self.wants(it.row())
        };
        let rounds =
            |it: LoadScenario| std::iter::repeat_n(it, it.rounds(self.rounds, column.size));
        LoadScenario::ALL.into_iter().filter(is_wanted).flat_map(rounds).collect()
    }
}

fn main() -> Result<()> {
    let options = BenchOptions::parse();
    // Each idle session needs a descriptor.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let begun = Instant::now();
    let of_manager = |it| options.size.iter().map(move |size| ResultColumn::of(*size, it));
    let mut columns: Vec<_> = options.manager.iter().copied().flat_map(of_manager).collect();
    columns.retain(ResultColumn::is_measured);
    let measured = columns.iter_mut().try_for_each(|column| measure(&options, column));
    // After an error too, since the rows so far took minutes.
    say(&format!("\n{}", table::render(&columns)))?;
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let seconds = begun.elapsed().as_secs();
    say(&format!(
        "In seconds; the median and the worst of the rounds, on {cores} cores. The run took {seconds} s."
    ))?;
    measured?;
    ensure!(
        columns.iter().any(|column| !column.is_empty()),
        "no row has such a name at these sizes"
    );
    Ok(())
}

fn measure(options: &BenchOptions, column: &mut ResultColumn) -> Result<()> {
    let (size, is_ours) = (column.size, column.manager == ClusterManager::Pgtandem);
    let mut faults = ApplicationFault::ALL.to_vec();
    faults.retain(|it| {
        options.wants(ResultRow::Seen(*it, "")) && (is_ours || *it != ApplicationFault::Drivers)
    });
    if matches!(size, DatabaseSize::Tenth | DatabaseSize::Full) && !faults.is_empty() {
        application::measure(&faults.repeat(options.rounds), column)?;
    }
    let mut throughputs = 0;
    if is_ours && size == DatabaseSize::Full && options.wants(ResultRow::Throughput) {
        throughputs = options.rounds;
    }
    let mut left = options.scenarios(column);
    while throughputs > 0 || !left.is_empty() {
        let network = TestNetwork::new()?;
        network.block_on(async {
            let site =
                Contender::start(&network, column.manager, HostLayout::Bare, &size.parameters())
                    .await?;
            size.fill(&site).await?;
            if let Some(cluster) = site.cluster() {
                for _ in 0..std::mem::take(&mut throughputs) {
                    column.add_ratio(throughput::ratio(cluster).await?)?;
                }
            }
            run(&site, &mut left, column).await
        })?;
    }
    for scenario in CacheScenario::ALL {
        // Patroni's standbys are equally cold in all of them.
        let applies = is_ours
            || (column.manager == ClusterManager::Patroni
                && scenario.row == ResultRow::CacheSwitchover);
        if applies && size == DatabaseSize::Full && options.wants(scenario.row) {
            scenario.measure(options.rounds, column)?;
        }
    }
    let distant = DistantScenario::ALL.into_iter().filter(|it| options.wants(it.row));
    let distant: Vec<_> = distant.flat_map(|it| std::iter::repeat_n(it, options.rounds)).collect();
    if is_ours && size == DatabaseSize::Empty && !distant.is_empty() {
        distance::measure(&distant, column)?;
    }
    Ok(())
}

/// Runs scenarios until none is left, or the cluster does not recover.
async fn run(
    site: &Contender<'_>,
    left: &mut VecDeque<LoadScenario>,
    column: &mut ResultColumn,
) -> Result<()> {
    let load = bench::transfers(site, column.size).await;
    let bench = LoadBench::start(site, column.size, load).await?;
    while let Some(scenario) = left.pop_front() {
        if !Box::pin(scenario.run(&bench, column)).await? {
            left.retain(|other| *other != scenario);
            return bench.abandon().await;
        }
        if scenario == LoadScenario::OwnRecovery {
            return bench.conclude().await;
        }
        bench.check_rows().await?;
    }
    bench.conclude().await
}

fn say(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}
