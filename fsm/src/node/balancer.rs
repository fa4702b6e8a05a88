//! Whether a load balancer depends on this keeper, and since when. The monitor compares that between the nodes.

use crate::Millis;
use shared::report::{BalancerKind, BalancerSeries, CheckSeries};

/// A load balancer without an agent check for this long is gone.
const HAPROXY_SILENCE_MS: u64 = 2000;
/// The same for other load balancers, which usually ask at least every 30 s.
const OTHER_SILENCE_MS: u64 = 65_000;
/// The longest pause in a series of agent checks, of which `HAProxy` sends dozens each second.
pub(crate) const AGENT_PAUSE_MS: u64 = 1000;
/// The same for health checks. Most load balancers send one every 1 to 10 s.
pub(crate) const HEALTH_PAUSE_MS: u64 = 12_000;

/// The newest series of each kind of check.
#[derive(Clone, Copy, Debug, Default)]
pub struct BalancerChecks {
    started: Millis,
    agent: Option<SeriesTimes>,
    health: Option<SeriesTimes>,
    /// The last check from another host.
    remote: Option<Millis>,
}

#[derive(Clone, Copy, Debug)]
struct SeriesTimes {
    first: Millis,
    last: Millis,
}

impl BalancerChecks {
    /// For a keeper that answers from now on.
    pub fn new(now: Millis) -> Self {
        Self { started: now, agent: None, health: None, remote: None }
    }

    /// Records an agent check of `HAProxy`.
    pub fn record_agent(&mut self, now: Millis) {
        self.agent = Some(extended(self.agent, AGENT_PAUSE_MS, now));
    }

    /// Records any request for the primary.
    pub fn record_health(&mut self, now: Millis) {
        self.health = Some(extended(self.health, HEALTH_PAUSE_MS, now));
    }

    /// Records that a check has come from another host.
    pub fn record_remote(&mut self, now: Millis) {
        self.remote = Some(now);
    }

    /// Whether such checks still arrive.
    pub fn is_remote(&self, now: Millis) -> bool {
        let has_haproxy = self.kind(now) == Some(BalancerKind::Haproxy);
        let limit_ms = if has_haproxy { HAPROXY_SILENCE_MS } else { HEALTH_PAUSE_MS };
        self.remote.is_some_and(|last| now.since(last) < limit_ms)
    }

    /// What is asking at present.
    pub fn kind(&self, now: Millis) -> Option<BalancerKind> {
        let is_within =
            |series: Option<SeriesTimes>, ms| series.is_some_and(|it| now.since(it.last) < ms);
        if is_within(self.agent, HAPROXY_SILENCE_MS) {
            return Some(BalancerKind::Haproxy);
        }
        is_within(self.health, OTHER_SILENCE_MS).then_some(BalancerKind::Other)
    }

    /// Its part of a report that is sent now.
    pub fn report(&self, now: Millis) -> BalancerSeries {
        let series = |times: Option<SeriesTimes>, pause_ms| {
            let regular_ms = ongoing(times, pause_ms, now).map_or(0, |it| it.last.since(it.first));
            CheckSeries(now.since(times.map_or(self.started, |it| it.last)), regular_ms)
        };
        BalancerSeries {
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
