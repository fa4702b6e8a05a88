//! The result of `pgtandem check`: everything that stands in the way of a failover.

use super::checks;
use crate::group::GroupSnapshot;
use crate::group::record::GroupPhase;
use shared::api::{FailedCheck, GroupReadiness};
use shared::ids::NodeId;

/// Checks of `explain` that show a choice of the operator, or are listed in full here.
const NO_FAULTS: [&str; 5] = [
    "not-in-maintenance",
    "streams-from-its-wish",
    "may-be-waited-for",
    "may-be-promoted",
    checks::IS_READY,
];

/// The findings so far. `check` is the number of a requested check, for which some keepers may still be working.
pub fn readiness(group: &GroupSnapshot<'_>, check: Option<u64>) -> GroupReadiness {
    let record = group.record;
    let mut failed: Vec<_> = checks::of_group(group).into_iter().collect();
    if record.paused.is_some() {
        let paused = || "automation is paused: `pgtandem resume` ends the pause".to_owned();
        let text = group.way_back_advice().unwrap_or_else(paused);
        failed.push(FailedCheck { node: None, rule: "not-paused".to_owned(), text });
    }
    let (mut warnings, mut waiting_for) =
        (Vec::from_iter(group.stream_without_histories()), Vec::new());
    warnings.extend(record.zone_warnings());
    warnings.extend(group.timeout_advice());
    warnings.extend(group.shorter_timeout_advice());
    warnings.extend(super::backups::warnings(group));
    warnings.extend(super::sites::status(group).into_iter().flat_map(|site| site.warnings));
    for (id, node) in record.nodes.iter().filter(|(_, node)| !node.maintenance) {
        let name = &node.name;
        failed.extend(checks::of_node(group, *id).filter(|it| !NO_FAULTS.contains(&&*it.rule)));
        failed.extend(group.failed_conditions(*id).into_iter().map(|it| FailedCheck {
            node: Some(name.clone()),
            rule: it.condition,
            text: format!("{name}: {}", it.text),
        }));
        let reported = group.report(*id).into_iter().flat_map(|it| it.warnings.iter().cloned());
        let own = reported
            .chain(group.settings_warnings(*id))
            .chain(group.further_rule(*id))
            .chain(group.closed_keeper(*id));
        warnings.extend(own.map(|text| format!("{name}: {text}")));
        warnings.extend(group.distance_warning(*id));
        if record.primary != Some(*id) {
            warnings.extend(group.slots_left_behind(*id));
        }
        if is_checking(group, *id, check) {
            waiting_for.push(name.clone());
        }
    }
    let silences = record
        .nodes
        .iter()
        .map(|(id, node)| (node.name.to_string(), group.longest_silence_ms(*id)));
    GroupReadiness {
        formation: record.formation.clone(),
        ready: failed.is_empty() && waiting_for.is_empty(),
        failed,
        warnings,
        check,
        waiting_for,
        longest_silence_ms: silences.collect(),
        withheld_failovers: group.view.withheld.count,
    }
}

/// A node that cannot check anything has failed a check already.
fn is_checking(group: &GroupSnapshot<'_>, id: NodeId, check: Option<u64>) -> bool {
    let runs = group.is_reporting(id) && group.report(id).is_some_and(|it| it.postgres.running);
    let is_late = group.readiness(id).is_some_and(|it| it.checked < check);
    let is_recording = group.record.phase == GroupPhase::Serving && group.logins_have_changed(id);
    runs && is_late || is_recording
}
