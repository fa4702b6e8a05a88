//! `/metrics`: what this node observes, also while no monitor runs.

use super::snapshot::{LagOrigin, NodeSnapshot};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use program::gauges::{GaugeText, TEXT_FORMAT, seconds};
use shared::report::NodeReport;

pub(super) fn metrics(snapshot: &NodeSnapshot) -> Response {
    let mut text = GaugeText::new("pgtandem_keeper_");
    let help = "Time since the node was last checked.";
    text.add("look_age_seconds", help, seconds(snapshot.look_age_ms()));
    text.add("look_age_ms", help, snapshot.look_age_ms());
    let age = snapshot.link_state.at.map(|at| seconds(snapshot.now.since(at)));
    text.add_known("report_age_seconds", "Age of the last report that a monitor answered.", age);
    let has_answer = snapshot.link_state.unreachable.is_none() && age.is_some();
    text.add("monitor_reachable", "Whether a monitor answers reports.", u8::from(has_answer));
    if let Some(assignment) = snapshot.assignment() {
        text.add_with(
            "goal",
            "1 for the node's goal.",
            &[("goal", assignment.goal_state.as_str())],
            1,
        );
    }
    if snapshot.primary_epoch.is_some() {
        let left = snapshot.lease_end.map(|end| seconds(end.since(snapshot.now)));
        text.add_known("lease_left_seconds", "Time until the lease of this primary ends.", left);
    }
    if let Some(spec) = &snapshot.in_force {
        text.add("sync_members", "Standbys in the sync set in force.", spec.standbys.len());
        text.add("sync_required", "Number of standbys that a commit waits for.", spec.required);
    }
    if let Some(report) = &snapshot.report {
        of_report(&mut text, snapshot, report);
        of_replicas(&mut text, report);
    }
    ([(CONTENT_TYPE, TEXT_FORMAT)], text.families().collect::<String>()).into_response()
}

fn of_report(text: &mut GaugeText, snapshot: &NodeSnapshot, report: &NodeReport) {
    text.add_with(
        "state",
        "1 for the node's current state.",
        &[("state", report.state.as_str())],
        1,
    );
    for (name, help, holds) in [
        ("postgres_running", "Whether PostgreSQL accepts connections.", report.postgres.running),
        ("serves_as_primary", "Whether /primary answers 200.", snapshot.is_primary()),
        ("serves_as_replica", "Whether /replica answers 200.", snapshot.is_replica()),
        ("streaming", "Whether the standby is streaming.", report.streaming),
    ] {
        text.add(name, help, u8::from(holds));
    }
    text.add_known("epoch", "The newest epoch known to the node.", snapshot.epoch());
    if snapshot.is_replica() {
        let lag = snapshot.lag(LagOrigin::Apply);
        text.add_known("lag_bytes", "WAL that the standby has not replayed yet.", lag);
    }
    for gauge in report.gauges() {
        text.add_with(gauge.name, gauge.help, gauge.label.as_slice(), gauge.value);
    }
}

fn of_replicas(text: &mut GaugeText, report: &NodeReport) {
    for row in &report.replicas {
        text.set_labels(&[("node_id", &row.node.to_string())]);
        let help = "Time for which a standby has been behind without moving.";
        text.add("replica_stalled_seconds", help, seconds(row.stalled_ms));
        text.add("replica_stalled_ms", help, row.stalled_ms);
        let lag = seconds(row.replay_lag_ms.unwrap_or(0));
        text.add("replica_lag_seconds", "Time that a standby took to replay recent WAL.", lag);
    }
}
