//! The page of one formation.

use super::picture::GroupPicture;
use super::{GroupCondition, GroupHistory, badge, connect, fact, monitors, warnings};
use crate::lags::GroupLags;
use crate::verdict::MonitorVerdict;
use fsm::advice::{explain, readiness, status};
use fsm::group::GroupSnapshot;
use fsm::whatif;
use maud::{Markup, html};
use shared::api::{Blocker, FailedCheck, GroupStatus, Prediction};
use shared::balancer::BalancerAddress;
use shared::ids::NodeName;
use shared::settings::GroupTimers;
use shared::size::format_bytes;
use shared::span::format_ms;
use std::collections::BTreeSet;

/// A group at one moment.
pub(crate) struct GroupPage {
    pub status: GroupStatus,
    pub timers: GroupTimers,
    /// A node, and what would follow its failure.
    pub what_if: Option<(String, Prediction)>,
    blocked_by: Vec<Blocker>,
    at_risk: Option<u64>,
    /// The checks of `pgtandem check` that fail.
    failed_checks: Vec<FailedCheck>,
    balancer: Option<Box<BalancerAddress>>,
    pub lags: GroupLags,
}

impl GroupPage {
    /// Predicts the failure of `if_dies`, or else of the primary.
    pub(crate) fn of(
        group: &GroupSnapshot<'_>,
        if_dies: Option<&NodeName>,
        verdict: &MonitorVerdict,
    ) -> Self {
        let record = group.record;
        let victim = if_dies.and_then(|name| Some(record.node_named(name)?.0)).or(record.primary);
        let predict = |id| (record.name_of(id), whatif::if_dies(group, &BTreeSet::from([id])));
        let mut status = status(group);
        status.warnings.extend(verdict.warning(record));
        Self {
            status,
            timers: group.timers,
            what_if: if verdict.undecided.is_none() { victim.map(predict) } else { None },
            blocked_by: explain(group, None).blocked_by,
            at_risk: whatif::wal_at_risk(group),
            failed_checks: verdict.complete(record, readiness(group, None)).failed,
            balancer: record.settings.balancer.clone(),
            lags: GroupLags::new(),
        }
    }

    pub(crate) fn render(&self, history: &GroupHistory, may_act: bool) -> Markup {
        let status = &self.status;
        let blockers = self.blocked_by.iter().map(|it| &it.text);
        let is_new =
            |text: &&String| status.summary.as_ref().is_none_or(|it| !it.text.contains(*text));
        html! {
            h1 data-formation=(status.formation) {
                (status.formation) " " (GroupCondition::of(status, &self.failed_checks).badge())
            }
            @if let Some(summary) = &status.summary { p #summary .(summary.level) { (summary.text) } }
            (self.facts())
            (warnings(blockers.filter(is_new).chain(&status.warnings)))
            section #nodes {
                h2 { "Replication" }
                (GroupPicture { status, lease_ms: self.timers.lease_ms, may_act, lags: &self.lags }.render())
            }
            div.pair { (self.prediction()) (history.render_changes()) }
            @if !self.failed_checks.is_empty() {
                section #checks {
                    h2 { "Failed checks" }
                    @for check in &self.failed_checks { p { (badge("warn", &check.rule)) " " (check.text) } }
                }
            }
            (connect::strings(status, self.balancer.as_deref()))
            (history.render_events())
        }
    }

    fn facts(&self) -> Markup {
        let status = &self.status;
        let members: Vec<_> = status.sync.members.iter().map(NodeName::as_str).collect();
        let sync = match status.sync.required {
            0 => "no standby".to_owned(),
            required => format!("{required} of {}", members.join(", ")),
        };
        let checks = match self.failed_checks.len() {
            0 => badge("good", "all pass"),
            failed => badge("warn", &format!("{failed} failed")),
        };
        html! {
            dl.facts {
                @if let Some(cluster) = &status.standby_cluster {
                    (fact("Standby cluster of", &cluster.of))
                } @else {
                    (fact("Primary", status.primary.as_ref().map_or("none", NodeName::as_str)))
                    (fact("Commits wait for", sync))
                }
                @if let Some(bytes) = self.at_risk { (fact("At risk", format_bytes(bytes))) }
                (fact("Failover checks", checks))
                @if let Some((backups, now)) = status.backups.as_ref().zip(status.taken_at) {
                    (fact("Last backup", backups.age(now).as_deref().unwrap_or("none")))
                    @if let Some(span) = backups.span() { (fact("Restorable", span)) }
                    @for task in &backups.tasks { (fact("Running", &task.kind)) }
                }
                (fact("Phase", status.phase.as_str()))
                (fact("Epoch", status.epoch.0))
                @if let Some(operation) = &status.operation { (fact("Running", &operation.kind)) }
                @if let Some(list) = &status.monitors { (monitors(list)) }
            }
        }
    }

    fn prediction(&self) -> Markup {
        let Some((victim, prediction)) = &self.what_if else { return html! {} };
        html! {
            section #prediction {
                h2 { "What if " (victim) " died?" }
                nav aria-label="The node that dies" {
                    @for name in self.status.nodes.iter().map(|node| node.name.as_str()) {
                        a href={ "?formation=" (self.status.formation) "&if_dies=" (name) }
                            data-in-place aria-current=(name == victim) { (name) } " "
                    }
                }
                p {
                    @if prediction.writable { (badge("good", "writes continue")) } @else { (badge("bad", "no writes")) }
                    " " strong { (prediction.reason) "." }
                    @for other in prediction.alternatives.iter().filter_map(|it| it.primary.as_ref()) {
                        " Chance could also select " (other) "."
                    }
                    @if let Some(bytes) = prediction.bytes_at_risk.filter(|bytes| *bytes > 0) {
                        " At least " (format_bytes(bytes)) " of WAL are at risk."
                    }
                }
                @if let Some(replays) = prediction.describe_replays() { p { (replays) "." } }
                (warnings(&prediction.warnings))
                details {
                    summary { "Decisions: " (prediction.steps.len()) }
                    ol {
                        @for step in &prediction.steps {
                            li { small { "after " (format_ms(step.after_ms)) } " " (step.reason) }
                        }
                    }
                }
            }
        }
    }
}
