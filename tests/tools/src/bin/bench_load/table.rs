//! The results, as one table in Markdown with a column for each size.

use crate::application::ApplicationFault;
use crate::contender::ClusterManager;
use crate::say;
use crate::size::DatabaseSize;
use anyhow::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// In the order of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResultRow {
    /// A fault, and where or by what it is seen.
    Seen(ApplicationFault, &'static str),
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
    CacheSwitchover,
    CacheHostOff,
    CacheScattered,
    SwitchoverAt0,
    SwitchoverAt32,
    SwitchoverAt80,
    HostOffAt80,
    ThinAtStart,
    ThinInSegment,
    Throughput,
}

impl ResultRow {
    pub fn name(self) -> String {
        let name = match self {
            Self::Seen(fault, by) => return format!("{}: {by}", fault.name()),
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
            Self::CacheSwitchover => {
                "cache: from a switchover's first commit until 0.8 of the reads"
            }
            Self::CacheHostOff => "cache: the same after a failover",
            Self::CacheScattered => "cache: the same with a third as much memory as data",
            Self::SwitchoverAt0 => "three monitors: switchover at a round trip of 0 ms",
            Self::SwitchoverAt32 => "three monitors: switchover at a round trip of 32 ms",
            Self::SwitchoverAt80 => "three monitors: switchover at a round trip of 80 ms",
            Self::HostOffAt80 => "three monitors: host off at a round trip of 80 ms",
            Self::ThinAtStart => {
                "three monitors: switchover at 100 Mbit/s, at the start of a segment"
            }
            Self::ThinInSegment => "three monitors: switchover at 100 Mbit/s, 14 MB into a segment",
            Self::Throughput => "pgbench's throughput, as a ratio to PostgreSQL alone",
        };
        name.to_owned()
    }
}

/// The results at one size: seconds or a ratio for each round, and infinity for never.
pub struct ResultColumn {
    pub size: DatabaseSize,
    pub manager: ClusterManager,
    values: BTreeMap<ResultRow, Vec<f64>>,
}

impl ResultColumn {
    pub fn of(size: DatabaseSize, manager: ClusterManager) -> Self {
        Self { size, manager, values: BTreeMap::new() }
    }

    fn name(&self) -> String {
        match self.manager {
            ClusterManager::Pgtandem => self.size.name().to_owned(),
            ClusterManager::FastPatroni => format!("{}, fastest Patroni", self.size.name()),
            ClusterManager::Patroni => format!("{}, Patroni", self.size.name()),
        }
    }

    pub fn is_measured(&self) -> bool {
        self.manager == ClusterManager::Pgtandem
            || matches!(self.size, DatabaseSize::Tenth | DatabaseSize::Full)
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
        say(&format!("{}: {}: {}", self.name(), row.name(), number(value)))
    }

    /// The median, and the worst of several rounds.
    fn cell(&self, row: ResultRow) -> String {
        let mut values = self.values.get(&row).cloned().unwrap_or_default();
        values.sort_by(f64::total_cmp);
        let worst = if row == ResultRow::Throughput { values.first() } else { values.last() };
        match values.get(values.len() / 2).zip(worst) {
            None => "-".to_owned(),
            Some((only, _)) if values.len() == 1 => number(*only),
            Some((median, worst)) => format!("{} ({})", number(*median), number(*worst)),
        }
    }
}

pub fn render(columns: &[ResultColumn]) -> String {
    let line = |first: &str, cell: &dyn Fn(&ResultColumn) -> String| {
        format!("| {first} | {} |\n", columns.iter().map(cell).collect::<Vec<_>>().join(" | "))
    };
    let mut text = line("", &ResultColumn::name);
    text.push_str(&line("---", &|_| "---:".to_owned()));
    let rows: BTreeSet<_> = columns.iter().flat_map(|column| column.values.keys()).collect();
    for row in rows {
        text.push_str(&line(&row.name(), &|column| column.cell(*row)));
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
