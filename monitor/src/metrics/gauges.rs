//! The gauges of the monitor, its groups and their nodes.

use crate::verdict::MonitorVerdict;
use fsm::explain::status::status;
use fsm::group::GroupSnapshot;
use fsm::whatif::wal_at_risk;
use program::gauges::{GaugeText, seconds};
use shared::api::{GroupStatus, HealthLevel, NodeStatus};
use shared::report::Lease;

/// The gauges of the groups that were added so far.
pub(crate) struct GroupGauges {
    groups: GaugeText,
    nodes: GaugeText,
}

impl Default for GroupGauges {
    fn default() -> Self {
        Self { groups: GaugeText::new("pgtandem_group_"), nodes: GaugeText::new("pgtandem_node_") }
    }
}

impl GroupGauges {
    pub(crate) fn add(&mut self, group: &GroupSnapshot<'_>, verdict: &MonitorVerdict) {
        let (status, number) = (status(group), group.record.group.to_string());
        let (formation, number) =
            (("formation", status.formation.as_str()), ("group", number.as_str()));
        self.groups.set_labels(&[formation, number]);
        of_group(&mut self.groups, group, &status);
        let found = verdict.complete(group.record, fsm::explain::readiness(group, None));
        let is_ready = u8::from(found.failed.is_empty());
        self.groups.add("ready_for_failover", "Whether no check of the cluster fails.", is_ready);
        of_archive(&mut self.groups, &status);
        for node in &status.nodes {
            self.nodes.set_labels(&[formation, number, ("node", node.name.as_str())]);
            of_node(&mut self.nodes, group, node);
            let is_member = u8::from(status.sync.members.contains(&node.name));
            self.nodes.add(
                "sync_member",
                "Whether the node is in the sync set in force.",
                is_member,
            );
        }
    }

    pub(crate) fn families(self) -> impl Iterator<Item = String> {
        self.groups.families().chain(self.nodes.families())
    }
}

fn of_group(text: &mut GaugeText, group: &GroupSnapshot<'_>, status: &GroupStatus) {
    text.add("epoch", "The current epoch.", status.epoch);
    text.add("ticket", "The current ticket.", status.ticket);
    text.add("revision", "The record's revision.", status.revision);
    text.add("nodes", "The number of nodes.", status.nodes.len());
    text.add("writable", "Whether the cluster accepts writes.", u8::from(status.writable));
    text.add("paused", "Whether automation is paused.", u8::from(status.paused));
    text.add(
        "withheld_failovers",
        "Failovers that a pause has withheld.",
        group.view.withheld.count,
    );
    let rejected = group.record.lineage.0.iter().filter(|entry| entry.is_rejected).count();
    text.add("rejected_promotions", "Promotions that have left out WAL.", rejected);
    let follows = u8::from(status.standby_cluster.is_some());
    text.add("standby_cluster", "Whether the cluster follows another one.", follows);
    text.add_with(
        "phase",
        "1 for the current phase of the cluster.",
        &[("phase", status.phase.as_str())],
        1,
    );
    text.add("sync_members", "Standbys in the sync set in force.", status.sync.members.len());
    text.add("sync_required", "Number of standbys that a commit waits for.", status.sync.required);
    text.add("sync_configured", "The same by number-sync-standbys.", status.number_sync_standbys);
    let help = "WAL that may be acknowledged, and that the best candidate lacks.";
    text.add_known("at_risk_bytes", help, wal_at_risk(group));
    if let Some(Lease::For { ms }) = status.lease_left {
        text.add(
            "lease_left_seconds",
            "The longest time that the last lease can still last.",
            seconds(ms),
        );
    }
}

fn of_archive(text: &mut GaugeText, status: &GroupStatus) {
    if let Some(site) = &status.site {
        text.add_known(
            "site_lag_bytes",
            "WAL of the active site that the other one lacks.",
            site.lag_bytes,
        );
        // By the clock, so that it also grows while the archive cannot be read.
        let both = status.taken_at.zip(site.other.as_ref());
        let age = both.map(|(now, other)| (now - other.beat.at).num_seconds().max(0));
        text.add_known("site_silent_seconds", "The age of the other site's last heartbeat.", age);
    }
    let Some(backups) = &status.backups else { return };
    let verified = backups.verification.as_ref();
    for (name, help, time) in [
        (
            "backup_timestamp_seconds",
            "The end of the last backup; 0: none.",
            backups.last_backup_at.or(Some(shared::Timestamp::UNIX_EPOCH)),
        ),
        (
            "backup_next_timestamp_seconds",
            "When the next scheduled backup is due.",
            backups.next.values().min().copied(),
        ),
        (
            "backup_verify_timestamp_seconds",
            "The end of the last backup verify.",
            verified.map(|it| it.at),
        ),
        (
            "restorable_from_timestamp_seconds",
            "The earliest time that can be restored.",
            backups.restorable_from,
        ),
        (
            "restorable_until_timestamp_seconds",
            "The latest time that the archive has.",
            backups.restorable_until,
        ),
    ] {
        text.add_known(name, help, time.map(|time| time.timestamp()));
    }
    text.add(
        "backup_failed",
        "Whether the last requested or scheduled backup has failed.",
        u8::from(backups.failure.is_some()),
    );
    text.add_known(
        "backup_verify_failed",
        "Whether the last backup verify has failed.",
        verified.map(|it| u8::from(!it.succeeded)),
    );
    text.add_known(
        "backup_verify_duration_seconds",
        "How long it took.",
        verified.map(|it| seconds(it.duration_ms)),
    );
}

fn of_node(text: &mut GaugeText, group: &GroupSnapshot<'_>, node: &NodeStatus) {
    let state = [
        ("reported", node.reported_state.as_str()),
        ("goal", node.goal_state.as_str()),
        ("role", &node.role),
    ];
    text.add_with("state", "1 for the node's reported and goal state.", &state, 1);
    if node.health != HealthLevel::Unknown {
        text.add(
            "healthy",
            "1 for ok, 0 for bad, absent while unknown.",
            u8::from(node.health == HealthLevel::Ok),
        );
    }
    let help = "Conditions of a failover that the node does not meet.";
    text.add("failed_conditions", help, group.failed_conditions(node.id).len());
    let help = "Whether the node may have the only copy of commits, and waits for an operator.";
    text.add("data_kept", help, u8::from(group.kept_data(node.id).is_some()));
    let help = "How far a standby is behind the primary.";
    text.add_known("lag_bytes", help, node.lag_bytes);
    text.add_known("lag_seconds", help, node.lag_ms.map(seconds));
    let evidence = group.view.nodes.get(&node.id).filter(|evidence| evidence.report.is_some());
    let since = evidence.map_or(group.view.watching_since, |evidence| evidence.reported_at);
    let help = "Time since the last report, or since the monitor began to wait for one.";
    text.add("report_age_seconds", help, seconds(group.now.mono.since(since)));
    let help = "The longest silence from which the node has recovered in the last day.";
    text.add("longest_silence_seconds", help, seconds(group.longest_silence_ms(node.id)));
    for gauge in group.report(node.id).iter().flat_map(|report| report.gauges()) {
        text.add_with(gauge.name, gauge.help, gauge.label.as_slice(), gauge.value);
    }
}
