//! The results, as one table in Markdown with a column for each size.

use crate::say;
use crate::size::DatabaseSize;
use anyhow::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// In the order of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResultRow {
    Switchover,
    HostOff,
    WholeAfterHost,
    PostmasterKilled,
    WholeAfterPostmaster,
    SessionKilled,
    WholeAfterSession,
    OneBacklog,
    BothBacklogs,
    OwnReplay,
    PowerCut,
    OwnRecovery,
    Throughput,
}

impl ResultRow {
    pub fn name(self) -> &'static str {
        match self {
            Self::Switchover => "switchover: no writes for",
            Self::HostOff => "primary's host off",
            Self::WholeAfterHost => "from its power-on until all three nodes are whole",
            Self::PostmasterKilled => "postmaster killed",
            Self::SessionKilled => "one session killed",
            Self::WholeAfterPostmaster | Self::WholeAfterSession => {
                "from the kill until all three nodes are whole"
            }
            Self::OneBacklog => "one standby has a backlog to replay, the primary loses power",
            Self::BothBacklogs => "both standbys have a backlog to replay, the primary loses power",
            Self::OwnReplay => "PostgreSQL's own replay of that backlog",
            Self::PowerCut => "power cut of all hosts, from power-on",
            Self::OwnRecovery => "PostgreSQL's own recovery from that power cut",
            Self::Throughput => "pgbench's throughput, as a ratio to PostgreSQL alone",
        }
    }
}

/// The results at one size: seconds or a ratio for each round, and infinity for never.
pub struct ResultColumn {
    pub size: DatabaseSize,
    values: BTreeMap<ResultRow, Vec<f64>>,
}

impl ResultColumn {
    pub fn of(size: DatabaseSize) -> Self {
        Self { size, values: BTreeMap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Adds and prints the time of one round; `None`: never.
    pub fn add(&mut self, row: ResultRow, time: Option<Duration>) -> Result<()> {
        self.push(row, time.map_or(f64::INFINITY, |time| time.as_secs_f64()))
    }

    /// Adds and prints the throughput of one round.
    pub fn add_ratio(&mut self, ratio: f64) -> Result<()> {
        self.push(ResultRow::Throughput, ratio)
    }

    fn push(&mut self, row: ResultRow, value: f64) -> Result<()> {
        self.values.entry(row).or_default().push(value);
        say(&format!("{}: {}: {}", self.size.name(), row.name(), number(value)))
    }

    /// The median. One round that never ended is not hidden by the others.
    fn cell(&self, row: ResultRow) -> String {
        let mut values = self.values.get(&row).cloned().unwrap_or_default();
        values.sort_by(f64::total_cmp);
        let never = values.last().filter(|value| value.is_infinite());
        never.or(values.get(values.len() / 2)).map_or_else(|| "-".to_owned(), |it| number(*it))
    }
}

pub fn render(columns: &[ResultColumn]) -> String {
    let line = |first: &str, cell: &dyn Fn(&ResultColumn) -> String| {
        format!("| {first} | {} |\n", columns.iter().map(cell).collect::<Vec<_>>().join(" | "))
    };
    let mut text = line("", &|column| column.size.name().to_owned());
    text.push_str(&line("---", &|_| "---:".to_owned()));
    let rows: BTreeSet<_> = columns.iter().flat_map(|column| column.values.keys()).collect();
    for row in rows {
        text.push_str(&line(row.name(), &|column| column.cell(*row)));
    }
    text
}

fn number(value: f64) -> String {
    match value {
        f64::INFINITY => "never".to_owned(),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}
