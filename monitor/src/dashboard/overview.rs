//! All formations, those with problems first.

use super::{GroupCondition, fact, monitors, warnings};
use crate::verdict::MonitorVerdict;
use fsm::advice::status;
use fsm::group::GroupSnapshot;
use maud::{Markup, html};
use shared::api::{MonitorList, ReplayStatus};
use shared::ids::{FormationId, NodeName};
use shared::size::format_bytes;

/// The others are found by their names.
const SHOWN: usize = 100;
const COLUMNS: [&str; 6] = ["Cluster", "State", "Primary", "Nodes reporting", "Lag", "Last backup"];

/// What the list shows of a formation.
pub(crate) struct FormationLine {
    name: FormationId,
    condition: GroupCondition,
    primary: Option<NodeName>,
    nodes: usize,
    reporting: usize,
    lag_bytes: Option<u64>,
    replay_bytes: Option<u64>,
    last_backup: Option<String>,
}

impl FormationLine {
    pub(crate) fn of(group: &GroupSnapshot<'_>, verdict: &MonitorVerdict) -> Self {
        let status = status(group);
        let found = verdict.complete(group.record, fsm::explain::readiness(group, None));
        let replays = status.nodes.iter().filter_map(|node| node.replay);
        Self {
            condition: GroupCondition::of(&status, &found.failed),
            nodes: status.nodes.len(),
            reporting: group.ids().filter(|id| group.is_reporting(*id)).count(),
            lag_bytes: status.nodes.iter().filter_map(|node| node.lag_bytes).max(),
            replay_bytes: replays.filter(ReplayStatus::is_notable).map(|it| it.bytes).max(),
            last_backup: status.backups.as_ref().and_then(|it| it.age(group.now.wall)),
            name: status.formation,
            primary: status.primary,
        }
    }

    fn render(&self) -> Markup {
        html! {
            tr id={ "formation-" (self.name) } {
                th scope="row" { a href={ "?formation=" (self.name) } { (self.name) } }
                td { (self.condition.badge()) }
                td { @if let Some(primary) = &self.primary { (primary) } }
                td { (self.reporting) " of " (self.nodes) }
                td {
                    @if let Some(lag) = self.lag_bytes { (format_bytes(lag)) }
                    @if let Some(bytes) = self.replay_bytes { ", " (format_bytes(bytes)) " to replay" }
                }
                td { (self.last_backup.as_deref().unwrap_or("none")) }
            }
        }
    }
}

pub(crate) fn overview(mut lines: Vec<FormationLine>, find: &str, list: &MonitorList) -> Markup {
    lines.sort_by_key(|line| line.condition);
    let count = |condition| lines.iter().filter(|line| line.condition == condition).count();
    let part = find.trim().to_lowercase();
    let found: Vec<_> =
        lines.iter().filter(|it| it.name.as_str().to_lowercase().contains(&part)).collect();
    html! {
        h1 { "Clusters" }
        dl.facts {
            (fact("Healthy", count(GroupCondition::Healthy)))
            (fact("Degraded", count(GroupCondition::Degraded) + count(GroupCondition::Unheard)))
            (fact("Not writable", count(GroupCondition::NotWritable)))
            (fact("Nodes", lines.iter().map(|line| line.nodes).sum::<usize>()))
            (monitors(list))
        }
        (warnings(&list.warnings))
        form role="search" {
            input type="search" name="find" value=(find) aria-label="Part of a name" placeholder="Filter by name";
        }
        table.formations {
            thead { tr { @for name in COLUMNS { th { (name) } } } }
            tbody { @for line in found.iter().take(SHOWN) { (line.render()) } }
        }
        @if found.is_empty() { p { "No cluster has such a name." } }
        @if found.len() > SHOWN { p { (found.len() - SHOWN) " more: find them by name." } }
    }
}
