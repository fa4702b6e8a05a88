//! The counters and histograms since the start of the process. The gauges are read from the groups (`gauges`).

pub(crate) mod gauges;

use fsm::group::timings::FailoverTimings;
use fsm::group::{GroupPhase, GroupRecord};
use program::gauges::seconds;
use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry, TextEncoder,
};
use shared::event::GroupEvent;
use shared::ids::NodeId;

/// The upper bounds of the buckets, in seconds.
const CALL_BUCKETS: [f64; 8] = [0.001, 0.002, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0];
const OUTAGE_BUCKETS: [f64; 11] = [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 120.0];

/// The counters and histograms.
#[derive(Debug)]
pub struct MonitorMetrics {
    registry: Registry,
    pub(crate) reports: IntCounter,
    pub(crate) report_delay: Histogram,
    pub(crate) commits: Histogram,
    pub(crate) store_check: Histogram,
    pub(crate) requests: HistogramVec,
    events: IntCounterVec,
    decisions: IntCounterVec,
    changes: IntCounterVec,
    stages: HistogramVec,
    outages: Histogram,
}

/// A change of the primary that has not ended.
#[derive(Debug)]
pub(crate) struct RunningChange {
    cause: String,
    former: Option<NodeId>,
}

impl Default for MonitorMetrics {
    fn default() -> Self {
        let all = Registry::new();
        let named = |name: &str, help: &str| Opts::new(name, help).namespace("pgtandem");
        let timed = |name, help, buckets: &[f64]| {
            HistogramOpts::from(named(name, help)).buckets(buckets.to_vec())
        };
        let counters =
            |name, help, labels| add(&all, IntCounterVec::new(named(name, help), labels));
        let calls = |name, help| add(&all, Histogram::with_opts(timed(name, help, &CALL_BUCKETS)));
        let reports = named("reports_total", "Reports accepted from keepers.");
        let requests = timed("http_request_seconds", "Time to answer a request.", &CALL_BUCKETS);
        let stages =
            timed("change_stage_seconds", "A stage of a change of the primary.", &OUTAGE_BUCKETS);
        let outages =
            timed("write_outage_seconds", "A whole change of the primary.", &OUTAGE_BUCKETS);
        Self {
            reports: add(&all, IntCounter::with_opts(reports)),
            report_delay: calls("report_delay_seconds", "How late a report was answered."),
            commits: calls("decision_seconds", "Time to store a decision."),
            store_check: calls("store_check_seconds", "Time of a check of the database."),
            requests: add(&all, HistogramVec::new(requests, &["route"])),
            events: counters("events_total", "Events stored since the start.", &["kind"]),
            decisions: counters("decisions_total", "Decisions stored since the start.", &["rule"]),
            changes: counters(
                "primary_changes_total",
                "Elections that have ended.",
                &["cause", "outcome"],
            ),
            stages: add(&all, HistogramVec::new(stages, &["stage"])),
            outages: add(&all, Histogram::with_opts(outages)),
            registry: all,
        }
    }
}

impl MonitorMetrics {
    /// Counts a stored decision with these events.
    pub(crate) fn decision(&self, events: &[GroupEvent]) {
        if let Some(first) = events.first() {
            self.decisions.with_label_values(&[&first.rule]).inc();
        }
        for event in events {
            self.events.with_label_values(&[&event.kind]).inc();
        }
        for timings in events.iter().filter_map(FailoverTimings::of) {
            self.outages.observe(seconds(timings.total()));
            for (stage, ms) in timings.stages() {
                self.stages.with_label_values(&[stage]).observe(seconds(ms));
            }
        }
    }

    /// Counts an election that ends with this decision. Returns the change that continues after it.
    pub(crate) fn follow_change(
        &self,
        running: Option<RunningChange>,
        before: &GroupRecord,
        after: &GroupRecord,
    ) -> Option<RunningChange> {
        let change = running.or_else(|| {
            let cause = before.phase.election()?.cause.clone();
            Some(RunningChange { cause, former: before.primary })
        })?;
        let outcome = match after.phase {
            GroupPhase::Serving if after.primary == change.former => "same_primary",
            GroupPhase::Serving => "new_primary",
            GroupPhase::Forming | GroupPhase::Following(_) => "other_site",
            GroupPhase::Electing(_) if before.phase == GroupPhase::Promoting => "abandoned",
            GroupPhase::Electing(_) | GroupPhase::Forwarding { .. } | GroupPhase::Promoting => {
                return Some(change);
            }
        };
        self.changes.with_label_values(&[change.cause.as_str(), outcome]).inc();
        after.phase.election().is_some().then_some(change)
    }

    /// In the text format of Prometheus.
    pub(crate) fn text(&self) -> String {
        let text = TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap_or_default();
        // Prometheus 2 compares bounds as texts, and these were released with three decimals.
        let name = "pgtandem_decision_seconds_bucket{le=";
        CALL_BUCKETS.iter().fold(text, |text, le| {
            text.replace(&format!("{name}\"{le}\""), &format!("{name}\"{le:.3}\""))
        })
    }
}

#[expect(clippy::expect_used, reason = "names and buckets are constants")]
fn add<M: Collector + Clone + 'static>(all: &Registry, metric: prometheus::Result<M>) -> M {
    metric
        .and_then(|metric| all.register(Box::new(metric.clone())).map(|()| metric))
        .expect("a valid metric")
}

#[cfg(test)]
mod tests {
    use super::*;
    use fsm::group::record::ElectionState;
    use shared::ids::GroupId;
    use shared::settings::GroupSettings;

    #[test]
    fn the_released_buckets_keep_their_names() {
        let text = MonitorMetrics::default().text();
        for le in ["0.005", "0.010", "0.500", "1.000", "+Inf"] {
            assert!(
                text.contains(&format!("pgtandem_decision_seconds_bucket{{le=\"{le}\"}} 0\n")),
                "{text}"
            );
        }
    }

    #[test]
    fn an_abandoned_promotion_keeps_the_first_cause() {
        use GroupPhase::{Electing, Promoting, Serving};
        let new = GroupRecord::new("f".parse().unwrap(), GroupId(0), GroupSettings::default());
        let [dead, again] = ["dead", "again"].map(|cause| Electing(ElectionState::because(cause)));
        let records = [
            (Serving, 1),
            (dead, 1),
            (Promoting, 2),
            (again, 2),
            (Promoting, 1),
            (Serving, 1),
            (Serving, 1),
        ]
        .map(|(phase, id)| GroupRecord { phase, primary: Some(NodeId(id)), ..new.clone() });
        let metrics = MonitorMetrics::default();
        records
            .windows(2)
            .fold(None, |change, pair| metrics.follow_change(change, &pair[0], &pair[1]));
        let count = |outcome| metrics.changes.with_label_values(&["dead", outcome]).get();
        assert_eq!(["abandoned", "same_primary", "new_primary"].map(count), [1, 1, 0]);
    }
}
