//! Missing files and damaged pages, each with advice for the operator.

use super::blocker;
use crate::group::GroupSnapshot;
use shared::api::Blocker;
use shared::ids::NodeId;
use std::collections::BTreeSet;

/// What is missing or damaged on a node, one sentence each.
pub(super) fn damage(group: &GroupSnapshot<'_>, id: NodeId) -> Vec<String> {
    missing_files(group, id).into_iter().chain(damaged_pages(group, id)).collect()
}

/// The missing tablespaces.
pub(super) fn missing_files(group: &GroupSnapshot<'_>, id: NodeId) -> Vec<String> {
    let Some(report) = group.report(id) else { return Vec::new() };
    let name = group.record.name_of(id);
    let remedy = if group.record.primary == Some(id) {
        "mount its disk".to_owned()
    } else {
        format!(
            "mount its disk, or make a new copy with `pgtandem reinit {name}`; until then no commit waits for {name}, and it is not promoted"
        )
    };
    report.damage.missing.iter().map(|missing| format!("{missing}; {remedy}")).collect()
}

/// The checksum failures, by database.
pub(super) fn damaged_pages(group: &GroupSnapshot<'_>, id: NodeId) -> Option<String> {
    let damage = &group.report(id)?.damage;
    if damage.is_sound() {
        return None;
    }
    let counts = damage.checksum_failures.iter().map(|(database, count)| {
        let name = if database.is_empty() { "the shared catalogs" } else { database };
        format!("{name}: {count}")
    });
    let name = group.record.name_of(id);
    let remedy = if group.record.nodes.len() == 1 {
        "restore the damaged data from a backup".to_owned()
    } else if group.record.primary == Some(id) {
        format!(
            "make another node the primary with `pgtandem switchover`, then make a new copy with `pgtandem reinit {name}`"
        )
    } else {
        format!("make a new copy with `pgtandem reinit {name}`")
    };
    let counts = counts.collect::<Vec<_>>().join(", ");
    Some(format!("pages of {name} are damaged, checksum failures by database: {counts}; {remedy}"))
}

/// The nodes that cannot be promoted because files are missing.
pub(super) fn incomplete(group: &GroupSnapshot<'_>) -> Option<Blocker> {
    let is_incomplete =
        |id: &NodeId| group.report(*id).is_some_and(|report| !report.damage.is_complete());
    let nodes: BTreeSet<_> = group.ids().filter(is_incomplete).collect();
    let whys = nodes.iter().filter_map(|id| {
        let missing = &group.report(*id)?.damage.missing;
        Some(format!("{}: {}", group.record.name_of(*id), missing.join(", ")))
    });
    let text = format!(
        "no node that has all files can be the primary; mount the missing disks, the rest is automatic ({})",
        whys.collect::<Vec<_>>().join("; ")
    );
    (!nodes.is_empty()).then(|| blocker(group.record, "files_missing", &nodes, text))
}
