//! What must hold for every decision.

use crate::orders::check_pause;
use fsm::group::{GroupDecision, GroupRecord};
use std::collections::BTreeSet;

/// Checks the elected node: one with priority 0 needs an operator's request.
fn check_elected(before: &GroupRecord, after: &GroupRecord) -> Result<(), String> {
    let Some(election) = before.phase.election() else { return Ok(()) };
    let Some((id, node)) = after.primary.and_then(|id| Some((id, before.nodes.get(&id)?))) else {
        return Err("a primary that is no node was elected".to_owned());
    };
    let asked_for = election.preferred == Some(id);
    if node.maintenance || (node.preferences.candidate_priority == 0 && !asked_for) {
        return Err(format!("{} was elected and may not be a primary", node.name));
    }
    Ok(())
}

/// Checks cascading: a node that streams from a standby is in no current spec, and each move is a new admission.
fn check_cascade(before: &GroupRecord, after: &GroupRecord) -> Result<(), String> {
    let present = after.specs.iter().filter(|spec| spec.epoch == after.epoch);
    let waited: BTreeSet<_> = present.flat_map(|spec| &spec.standbys).collect();
    for (id, node) in &after.nodes {
        let Some(upstream) = node.cascade.upstream else { continue };
        let known = if before.quarantined { None } else { before.nodes.get(id) };
        if known.is_some_and(|known| known.cascade.upstream != Some(upstream))
            && known.is_some_and(|known| known.admission >= node.admission)
        {
            return Err(format!("node {id} goes to node {upstream} as it was admitted before"));
        }
        if waited.contains(id) && !before.quarantined {
            return Err(format!("commits wait for node {id}, which streams from node {upstream}"));
        }
        let mut at = Some(upstream);
        for _ in 0..after.nodes.len() {
            at = at.and_then(|id| after.nodes.get(&id)?.cascade.upstream);
        }
        if at.is_some() {
            return Err(format!("node {id} streams from itself, round about"));
        }
    }
    Ok(())
}

/// Checks that nothing is left of an operation that no rule would end.
fn check_remains(record: &GroupRecord) -> Result<(), &'static str> {
    let kept = record.versions.upgrade.as_ref().and_then(|upgrade| upgrade.kept);
    if kept.is_some_and(|id| !record.nodes.contains_key(&id)) {
        return Err("the kept node is no member");
    }
    let takeover = record.standby_cluster().and_then(|cluster| cluster.takeover);
    let operation = record.operation.as_ref().map(|operation| operation.id);
    if takeover.is_some_and(|it| !it.is_declared && operation != Some(it.operation)) {
        return Err("an undeclared takeover has lost its operation");
    }
    Ok(())
}

/// Checks that the way back leaves nothing to do for a keeper, which may have ended.
fn check_way_back(before: &GroupRecord, after: &GroupRecord) -> Result<(), &'static str> {
    if !after.is_on_way_back() || before.quarantined {
        return Ok(());
    }
    if after.operation.is_some() || after.tasks().next().is_some() {
        return Err("work runs beside the way back");
    }
    if after.phase.election().is_some() || after.specs.last() != before.specs.last() {
        return Err("a goal changes on the way back");
    }
    Ok(())
}

/// Checks what must hold for every decision.
pub fn check(before: &GroupRecord, decision: &GroupDecision) -> Result<(), String> {
    let after = &decision.record;
    let rules: Vec<_> = decision.events.iter().map(|event| event.rule.as_str()).collect();
    let because = || format!("by {rules:?} at revision {}", before.revision);
    after.validate().map_err(|error| format!("{error}, {}", because()))?;
    if after.revision != before.revision.next() {
        return Err(format!("revision {} after {}", after.revision, before.revision));
    }
    let lowered = after.ticket < before.ticket
        || after.epoch < before.epoch
        || after.next_generation < before.next_generation
        || after.next_node < before.next_node
        || after.next_operation < before.next_operation
        || after.highest_timeline < before.highest_timeline;
    if lowered {
        return Err(format!("a number was lowered {}", because()));
    }
    let ids: Vec<_> = decision.events.iter().map(|event| event.id).collect();
    let expected: Vec<_> = (before.next_event..after.next_event).collect();
    if ids != expected || ids.is_empty() {
        return Err(format!("events {ids:?} instead of {expected:?} {}", because()));
    }
    check_pause(before, decision)?;
    check_way_back(before, after).map_err(|why| format!("{why} {}", because()))?;
    check_remains(after).map_err(|why| format!("{why} {}", because()))?;
    let is_comparable = after.settings == before.settings
        && !before.quarantined
        && after.primary.is_some_and(|primary| before.primary == Some(primary));
    if (is_comparable || rules.contains(&"replaced"))
        && after.number_sync_standbys() < before.number_sync_standbys()
    {
        return Err(format!("number-sync-standbys was lowered {}", because()));
    }
    let kept = before.specs.iter().all(|spec| after.specs.contains(spec));
    // A record that could not be trusted is rebuilt.
    // A standby cluster has no specs: the archive has every commit.
    let is_standby = |record: &GroupRecord| record.is_following();
    let confirmed =
        rules.contains(&"sync-confirmed") || rules.contains(&"adopted") || is_standby(after);
    let is_unused = rules.contains(&"promotion-rejected");
    if !kept && !confirmed && !is_unused && !after.nodes.is_empty() {
        return Err(format!("a spec was dropped {}", because()));
    }
    check_cascade(before, after).map_err(|why| format!("{why} {}", because()))?;
    if after.epoch > before.epoch {
        if after.ticket <= before.ticket {
            return Err(format!("an epoch without a new ticket {}", because()));
        }
        let is_exempt = before.quarantined || is_standby(after);
        return if is_exempt { Ok(()) } else { check_elected(before, after) };
    }
    Ok(())
}
