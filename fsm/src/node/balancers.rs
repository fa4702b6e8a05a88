//! The checks of load balancers at one keeper. The monitor compares those of all nodes.

use crate::Millis;
use shared::report::{BalancerChecks, CheckSeries};

/// The longest pause in a series of agent checks, of which `HAProxy` sends dozens each second.
pub(crate) const AGENT_PAUSE_MS: u64 = 1000;
/// The same for health checks. Most load balancers send one every 1 to 10 s.
pub(crate) const HEALTH_PAUSE_MS: u64 = 12_000;

/// The newest series of each kind of check.
#[derive(Clone, Copy, Debug, Default)]
pub struct BalancerLog {
    started: Millis,
    agent: Option<SeriesTimes>,
    health: Option<SeriesTimes>,
}

#[derive(Clone, Copy, Debug)]
struct SeriesTimes {
    first: Millis,
    last: Millis,
}

impl BalancerLog {
    /// For a keeper that answers from now on.
    pub fn new(now: Millis) -> Self {
        Self { started: now, agent: None, health: None }
    }

    /// Records an agent check of `HAProxy`.
    pub fn record_agent(&mut self, now: Millis) {
        self.agent = Some(extended(self.agent, AGENT_PAUSE_MS, now));
    }

    /// Records another request for the primary.
    pub fn record_health(&mut self, now: Millis) {
        self.health = Some(extended(self.health, HEALTH_PAUSE_MS, now));
    }

    /// The time of the last agent check.
    pub fn agent_asked_at(&self) -> Option<Millis> {
        self.agent.map(|series| series.last)
    }

    /// Its part of a report that is sent now.
    pub fn report(&self, now: Millis) -> BalancerChecks {
        let series = |times: Option<SeriesTimes>, pause_ms| {
            let regular_ms = ongoing(times, pause_ms, now).map_or(0, |it| it.last.since(it.first));
            CheckSeries(now.since(times.map_or(self.started, |it| it.last)), regular_ms)
        };
        BalancerChecks {
            agent: series(self.agent, AGENT_PAUSE_MS),
            health: series(self.health, HEALTH_PAUSE_MS),
        }
    }
}

fn ongoing(series: Option<SeriesTimes>, pause_ms: u64, now: Millis) -> Option<SeriesTimes> {
    series.filter(|series| now.since(series.last) <= pause_ms)
}

fn extended(series: Option<SeriesTimes>, pause_ms: u64, now: Millis) -> SeriesTimes {
    SeriesTimes { first: ongoing(series, pause_ms, now).map_or(now, |it| it.first), last: now }
}
