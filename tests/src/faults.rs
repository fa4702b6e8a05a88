//! Faults that stay, one at a time, on the README's cluster: `make docs-faults`.
//!
//! A cell is a row of `table` at one place. It is judged by the application's clients while the fault lasts. If
//! `check` then finds the cluster ready for a failover, the primary's host is lost too. Cells share
//! a cluster until one fails, or leaves a fault that cannot be undone.

mod cell;
mod clients;
pub mod compare;
mod host;
mod inject;
mod lab;
mod layout;
pub mod page;
mod server;
mod table;

pub use cell::{CellResult, FaultCell};

use crate::network::TestNetwork;
use anyhow::{Context as _, Result, anyhow, ensure};
use lab::FaultLab;
use std::collections::VecDeque;

/// Each change of the primary leaves WAL on the small volumes.
const CELLS_OF_A_CLUSTER: usize = 16;

/// The cells whose name, such as `keeper-dead/primary`, contains one of these texts; without any, all.
pub fn cells(only: &[String]) -> Vec<FaultCell> {
    let of_three = table::ROWS.iter().flat_map(|row| {
        row.places.iter().map(move |place| FaultCell { row, place: *place, is_pair: false })
    });
    let of_pair = of_three.clone().filter(|cell| cell.row.suits_pair(cell.place));
    let all = of_three.chain(of_pair.map(|cell| FaultCell { is_pair: true, ..cell }));
    all.filter(|cell| only.is_empty() || only.iter().any(|text| cell.to_string().contains(text)))
        .collect()
}

/// Runs the cells and prints each result. A failed cell keeps the directory of its cluster.
pub fn run(cells: Vec<FaultCell>) -> Result<Vec<CellResult>> {
    let (mut open, mut results) = (VecDeque::from(cells), Vec::new());
    while !open.is_empty() {
        // A thread stays in the network that it has entered.
        let ended = std::thread::scope(|scope| {
            scope.spawn(|| on_one_cluster(&mut open, &mut results)).join()
        });
        if let Err(error) = ended.map_err(|_| anyhow!("a panic"))? {
            let result = CellResult::failed(open.pop_front().context("no cell")?, &error);
            eprintln!("{result}");
            results.push(result);
        }
    }
    Ok(results)
}

/// Runs these cells as a test: each must pass, and `status` must name its cause.
pub fn check(names: &[&str]) -> Result<()> {
    let all = cells(&[]);
    let named = |name: &&str| all.iter().find(|cell| cell.to_string() == *name).copied();
    for result in run(names.iter().map(named).collect::<Option<_>>().context("an unknown cell")?)? {
        ensure!(result.failure.is_none(), "{result}");
        ensure!(result.is_explained(), "{result}\n{}", result.summaries.join("\n"));
    }
    Ok(())
}

/// An error is that of the first open cell.
fn on_one_cluster(open: &mut VecDeque<FaultCell>, results: &mut Vec<CellResult>) -> Result<()> {
    let network = TestNetwork::new()?;
    let layout = open.front().context("no cell")?.layout();
    network.block_on(Box::pin(async {
        let mut lab = FaultLab::start(&network, layout, &[]).await?;
        for _ in 0..CELLS_OF_A_CLUSTER {
            let Some(cell) = open.pop_front_if(|cell| cell.layout() == layout) else {
                break;
            };
            let result = Box::pin(cell.run(&mut lab)).await;
            eprintln!("{result}");
            let has_failed = result.failure.is_some();
            results.push(result);
            if has_failed {
                return Ok(());
            }
            if !cell.row.can_end() {
                break;
            }
        }
        lab.has_passed = true;
        Ok(())
    }))
}
