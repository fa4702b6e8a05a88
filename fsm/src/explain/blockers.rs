//! The reasons why no primary takes writes, or why the current operation does not complete.

use super::replay::{future_witnesses, replaying};
use super::{blocker, damage, names, set_back, sites, upgrade};
use crate::group::GroupSnapshot;
use crate::group::election::{ElectionChoice, ElectionWait, choose, missing, witnesses};
use crate::group::eligibility::{Ineligible, NodeJob, disk_full, has_data, has_old_data};
use crate::group::record::{ElectionKind, GroupPhase};
use crate::group::view::ServiceFault;
use crate::recovery::rebuild;
use shared::api::Blocker;
use shared::ids::{Epoch, NodeId};
use shared::lsn::{LogPosition, Lsn};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const PAUSED: &str = "there is no automatic failover until `pgtandem resume`";

/// Lists why no primary takes writes, or why the current operation does not complete.
pub fn blockers(group: &GroupSnapshot<'_>) -> Vec<Blocker> {
    let record = group.record;
    if let Some(text) = record.standstill() {
        return vec![blocker(record, "other_monitor", &record.nodes_elsewhere(), text)];
    }
    if let Some(text) = group.way_back_advice() {
        return vec![blocker(record, "way_back", &BTreeSet::new(), text)];
    }
    if record.quarantined {
        let missing = rebuild(group).err().unwrap_or_default().into_iter();
        return missing.map(|it| blocker(record, it.code, &it.nodes, it.text)).collect();
    }
    if let Some(text) = super::kept::only_others_left(group) {
        return vec![blocker(
            record,
            "not_enough_witnesses",
            &record.primary.into_iter().collect(),
            text,
        )];
    }
    if let Some(rollback) = upgrade::only_way_back(group) {
        return vec![rollback];
    }
    let mut of_phase = Vec::from_iter(upgrade::blocked_upgrade(group));
    if of_phase.is_empty() || record.versions.in_outage().is_none() {
        of_phase.extend(blocked_phase(group));
    }
    of_phase.extend(upgrade::way_back(group));
    let replays = replaying(group, awaited(group, &of_phase));
    sites::blocked_turn(group).into_iter().chain(of_phase).chain(replays).collect()
}

/// The nodes whose replay, if they have one, delays the group.
fn awaited(group: &GroupSnapshot<'_>, blockers: &[Blocker]) -> BTreeSet<NodeId> {
    let record = group.record;
    let primary = record.primary.into_iter();
    match &record.phase {
        GroupPhase::Forming | GroupPhase::Following(_) => BTreeSet::new(),
        GroupPhase::Serving if group.is_stuck() => group.ids().collect(),
        // A primary replays in crash recovery.
        GroupPhase::Serving => {
            let named = blockers.iter().flat_map(|blocker| &blocker.nodes);
            primary.chain(named.filter_map(|name| Some(record.node_named(name)?.0))).collect()
        }
        GroupPhase::Electing(election) if election.drains() => BTreeSet::new(),
        GroupPhase::Electing(_) => group.ids().collect(),
        GroupPhase::Forwarding { candidate, .. } => BTreeSet::from([*candidate]),
        GroupPhase::Promoting => primary.collect(),
    }
}

fn blocked_phase(group: &GroupSnapshot<'_>) -> Vec<Blocker> {
    let record = group.record;
    let primary: BTreeSet<_> = record.primary.into_iter().collect();
    match &record.phase {
        GroupPhase::Forming | GroupPhase::Following(_) => Vec::new(),
        GroupPhase::Serving => blocked_serving(group),
        GroupPhase::Electing(election) if election.drains() => {
            let is_sealed = |id: &NodeId| group.view.sealed_position(*id, record.ticket).is_some();
            let is_storing = election.ends_turn() && primary.iter().all(is_sealed);
            let what = if is_storing { "archived the rest of its log" } else { "stopped" };
            let text = format!("{} has not {what} yet", record.names_of(&primary));
            vec![blocker(record, "draining", &primary, text)]
        }
        GroupPhase::Electing(election) => match choose(group, election, 0) {
            ElectionChoice::Wait(waiting) => {
                let waiting = after_future_witnesses(group, waiting);
                if matches!(
                    (&waiting, election.kind),
                    (ElectionWait::Witnesses(_), ElectionKind::WithLoss(_))
                ) {
                    let blocker =
                        with_reasons(group, "the loss is accepted, but no node may be promoted");
                    if !blocker.nodes.is_empty() {
                        return vec![blocker];
                    }
                }
                blocked_election(group, &waiting)
            }
            ElectionChoice::Elect { .. } | ElectionChoice::Forward { .. } => Vec::new(),
        },
        GroupPhase::Forwarding { election, candidate, source, target } => {
            let has_fetched =
                group.view.sealed_position(*candidate, record.ticket) >= Some(*target);
            if has_fetched && let ElectionChoice::Wait(waiting) = choose(group, election, 0) {
                return vec![explain_waiting(group, &after_future_witnesses(group, waiting))];
            }
            let (candidate, source) = (*candidate, record.name_of(*source));
            let text = format!("{} is fetching from {source}", record.name_of(candidate));
            vec![blocker(record, "fast_forward", &BTreeSet::from([candidate]), text)]
        }
        GroupPhase::Promoting => {
            let text = format!("{} has not confirmed its promotion yet", record.names_of(&primary));
            let promoting = || blocker(record, "promoting", &primary, text);
            vec![vetoed(group).unwrap_or_else(promoting)]
        }
    }
}

/// Live nodes that will become witnesses are not missing: if they are enough, the election only waits for them.
fn after_future_witnesses(group: &GroupSnapshot<'_>, waiting: ElectionWait) -> ElectionWait {
    let future = future_witnesses(group);
    if future.is_empty() || !matches!(waiting, ElectionWait::Witnesses(_)) {
        return waiting;
    }
    let mut expected = witnesses(group.record, group.view);
    let unknown = LogPosition { epoch: Epoch::default(), lsn: Lsn::default() };
    expected.extend(future.iter().map(|id| (*id, group.last_position(*id).unwrap_or(unknown))));
    let missing = missing(group.record, &expected);
    if missing.is_empty() {
        ElectionWait::Answers(future)
    } else {
        ElectionWait::Witnesses(missing)
    }
}

fn blocked_election(group: &GroupSnapshot<'_>, waiting: &ElectionWait) -> Vec<Blocker> {
    let accepts_loss = group.record.phase.election().is_some_and(|it| it.loss().is_some());
    if accepts_loss && let Some((id, text)) = bystander_advice(group) {
        return vec![blocker(group.record, "not_enough_witnesses", &BTreeSet::from([id]), text)];
    }
    let set_back = set_back::lacking(group);
    if *waiting == ElectionWait::Candidate {
        let why = vetoed(group).or_else(|| damage::incomplete(group)).or(set_back);
        return vec![why.unwrap_or_else(|| no_candidate(group))];
    }
    set_back.into_iter().chain([explain_waiting(group, waiting)]).collect()
}

/// Why no loss is accepted yet.
pub(crate) fn bystander_advice(group: &GroupSnapshot<'_>) -> Option<(NodeId, String)> {
    let id = group.bystander_with_more()?;
    let name = group.record.name_of(id);
    let command = if group.node(id)?.maintenance {
        format!("maintenance off {name}")
    } else {
        format!("set node {name} replay-delay 0")
    };
    let text = format!(
        "{name} has WAL that the others lack, and takes no part in elections: run `pgtandem {command}` first to keep its commits, or stop its keeper and its PostgreSQL to give them up"
    );
    Some((id, text))
}

fn vetoed(group: &GroupSnapshot<'_>) -> Option<Blocker> {
    let vetoes = group.ids().filter_map(|id| Some((id, group.report(id)?.vetoes.as_ref()?)));
    let vetoes: BTreeMap<_, _> = vetoes.collect();
    if vetoes.is_empty() {
        return None;
    }
    let whys = vetoes.iter().map(|(id, why)| format!("{}: {why}", group.record.name_of(*id)));
    let text = format!(
        "no other node may be promoted, and pre_promote hooks refuse; they are called again ({})",
        whys.collect::<Vec<_>>().join("; ")
    );
    Some(blocker(group.record, "vetoed", &vetoes.keys().copied().collect(), text))
}

fn explain_waiting(group: &GroupSnapshot<'_>, waiting: &ElectionWait) -> Blocker {
    let (record, nothing) = (group.record, BTreeSet::new());
    let (code, ids, text) = match waiting {
        ElectionWait::Answers(ids) => (
            "waiting_for_answers",
            ids,
            if ids.len() == 1 {
                format!("{} has not reported its log position yet", record.names_of(ids))
            } else {
                format!("{} have not reported their log positions yet", record.names_of(ids))
            },
        ),
        ElectionWait::Witnesses(ids) => ("not_enough_witnesses", ids, lacks_witnesses(group, ids)),
        ElectionWait::Candidate => (
            "no_candidate",
            &nothing,
            "every acknowledged commit is available, but no node that has them all may be promoted"
                .to_owned(),
        ),
        ElectionWait::Lease => {
            ("lease", &nothing, "the old primary may hold its lease for another moment".to_owned())
        }
        ElectionWait::Fencing(ids) => ("old_primary_not_fenced", ids, not_fenced(group, ids)),
    };
    blocker(record, code, ids, text)
}

fn lacks_witnesses(group: &GroupSnapshot<'_>, ids: &BTreeSet<NodeId>) -> String {
    let (record, beyond_limit) = (group.record, group.why_beyond_limit());
    let lost =
        beyond_limit.as_deref().unwrap_or("the nodes that report may lack acknowledged commits");
    let give_up = "`pgtandem failover --allow-data-loss` gives up what only they have";
    // A dropped node does not return.
    let listed: BTreeSet<_> =
        ids.iter().copied().filter(|id| record.nodes.contains_key(id)).collect();
    if let Some(name) = running_without_keeper(group) {
        format!(
            "{lost}; PostgreSQL on {name} runs without its keeper, and needs no standby for its commits: start that keeper, or stop PostgreSQL there before `pgtandem failover --allow-data-loss --fenced`"
        )
    } else if let Some(advice) = running_without_monitor(group) {
        advice
    } else if group.has_unguarded_primary() {
        format!(
            "{lost}; the primary may still take writes without a lease: bring it back, or make sure that it is off before `pgtandem failover --allow-data-loss --fenced`"
        )
    } else if listed.is_empty() {
        format!("{lost} that dropped nodes have; {give_up}")
    } else {
        let any = if listed.len() == 1 { "" } else { "one of " };
        format!("{lost}; {any}{} has to come back, or {give_up}", record.names_of(&listed))
    }
}

/// The name of an asynchronous primary that does so.
fn running_without_keeper(group: &GroupSnapshot<'_>) -> Option<String> {
    let primary = group.record.primary?;
    group.asynchronous_primary_answered_at()?;
    group.lacks_keeper(primary).then(|| group.record.name_of(primary))
}

/// An asynchronous primary outlives its lease beside its keeper only after `detach`.
pub(super) fn running_without_monitor(group: &GroupSnapshot<'_>) -> Option<String> {
    let primary = group.record.primary?;
    let has_outlived = group.asynchronous_primary_answered_at()? > group.view.leases_end;
    (has_outlived && !group.lacks_keeper(primary)).then(|| {
        format!(
            "PostgreSQL on {} still answers, and may take writes: check its path to the monitors; if its keeper is detached, run `pgtandem-keeper attach --monitor URL` there",
            group.record.name_of(primary)
        )
    })
}

fn not_fenced(group: &GroupSnapshot<'_>, ids: &BTreeSet<NodeId>) -> String {
    let record = group.record;
    let accepted = record
        .phase
        .election()
        .and_then(super::super::group::record::phase::ElectionState::timeline);
    let command = match accepted {
        Some(timeline) => format!("accept timeline {timeline} --reason TEXT"),
        None => "failover --allow-data-loss".to_owned(),
    };
    let are_members = !ids.is_empty() && ids.iter().all(|id| record.nodes.contains_key(id));
    let standbys = if are_members { record.names_of(ids) } else { "standbys".to_owned() };
    if let Some(name) = running_without_keeper(group) {
        return format!(
            "PostgreSQL on {name} runs without its keeper, and could still acknowledge commits: start that keeper, or stop PostgreSQL there and confirm that with `pgtandem {command} --fenced`"
        );
    }
    let is_asynchronous = record.settings.max_data_loss.is_some()
        || group.has_unguarded_primary()
        || group.asynchronous_primary_answered_at().is_some();
    let (danger, which) = if ids.is_empty() && is_asynchronous {
        ("the old primary could still acknowledge commits".to_owned(), "it")
    } else {
        (format!("{standbys} could still acknowledge commits for the old primary"), "that primary")
    };
    format!(
        "{danger}; make sure that {which} is off, then confirm that with `pgtandem {command} --fenced`"
    )
}

/// The witnesses are sufficient, but no node can be promoted automatically: the reason for each node.
fn no_candidate(group: &GroupSnapshot<'_>) -> Blocker {
    with_reasons(group, &explain_waiting(group, &ElectionWait::Candidate).text)
}

fn with_reasons(group: &GroupSnapshot<'_>, text: &str) -> Blocker {
    let mut nodes = BTreeSet::new();
    let mut whys = Vec::new();
    for (id, node) in group.record.nodes.iter().filter(|(id, _)| !group.is_dead(**id)) {
        let name = &node.name;
        if let Some(why) = group.ineligible(*id, NodeJob::NamedCandidate) {
            whys.push(why.describe(name));
        } else if group.could_promote(*id) {
            let why = Ineligible::Priority.describe(name);
            whys.push(format!("{why}; `pgtandem promote {name}` promotes it"));
        } else if group.is_unheard(*id) {
            whys.push(Ineligible::Silent.describe(name));
        } else {
            continue;
        }
        nodes.insert(*id);
    }
    let mut blocker = explain_waiting(group, &ElectionWait::Candidate);
    if !nodes.is_empty() {
        blocker.text = format!("{text} ({})", whys.join("; "));
        blocker.nodes = names(group.record, &nodes);
    }
    blocker
}

fn blocked_serving(group: &GroupSnapshot<'_>) -> Vec<Blocker> {
    let record = group.record;
    let Some(primary) = record.primary else { return Vec::new() };
    let has_failed = group.report(primary).is_some_and(|report| !has_data(report));
    if group.is_dead(primary) || has_failed {
        let is_replaced = group.could_replace_primary();
        return Vec::from_iter((!is_replaced).then(|| why_not_replaced(group, primary)));
    }
    if group.is_primary_set_back() {
        return Vec::from_iter(set_back::lacking(group).filter(|_| group.is_stuck()));
    }
    let own = BTreeSet::from([primary]);
    if let Some(why) = group.slowness(primary) {
        let text = format!("{why}; too few other nodes are much faster, so it stays the primary");
        return vec![blocker(record, "slow_storage", &own, text)];
    }
    let fault = group
        .service_fault()
        .map(|it| blocker(record, "cannot_serve", &own, explain_fault(group, it)));
    let lacking = lacking_standbys(group, primary);
    if group.coming_replacement().is_some() {
        return fault.into_iter().chain(lacking).collect();
    }
    Vec::from_iter(lacking.or(fault))
}

/// A fault of the primary, and what follows from it.
pub(super) fn explain_fault(group: &GroupSnapshot<'_>, fault: ServiceFault) -> String {
    let next = match group.coming_replacement() {
        None => "no other node would do better".to_owned(),
        Some(_) if group.record.paused.is_some() => PAUSED.to_owned(),
        Some((_, ms)) => format!("failover in {} s", ms.div_ceil(1000).max(1)),
    };
    format!("{}; {next}", group.describe_fault(fault))
}

fn lacking_standbys(group: &GroupSnapshot<'_>, primary: NodeId) -> Option<Blocker> {
    let record = group.record;
    let spec = record.newest_spec()?;
    if group.readiness(primary).is_some_and(|it| it.lacks_adopted_standbys) {
        let text = "commits wait for the standbys from before the adoption, and too few of them stream: start their keepers, as `pgtandem setup apply` does, or accept commits without a copy with `pgtandem set formation number-sync-standbys 0`";
        return Some(blocker(record, "waiting_for_standbys", &BTreeSet::new(), text.to_owned()));
    }
    let absent: BTreeSet<_> =
        spec.standbys.iter().copied().filter(|id| !group.confirms(*id)).collect();
    if spec.standbys.len() - absent.len() >= spec.required {
        return None;
    }
    if let Some(text) = group.address_advice() {
        return Some(blocker(record, "not_reached", &BTreeSet::from([primary]), text));
    }
    let text = format!(
        "commits wait for {} of {}; not streaming: {}",
        spec.required,
        record.names_of(&spec.standbys),
        record.names_of(&absent)
    );
    Some(blocker(record, "waiting_for_standbys", &absent, text))
}

/// The primary has failed and no election has begun: the nodes that are missing for one.
pub(crate) fn why_not_replaced(group: &GroupSnapshot<'_>, primary: NodeId) -> Blocker {
    let record = group.record;
    let missing = missing(record, &reported_positions(group, primary));
    let is_incomplete = group.report(primary).is_some_and(|it| !it.damage.is_complete());
    if (is_incomplete || missing.is_empty())
        && let Some(blocker) = damage::incomplete(group)
    {
        return blocker;
    }
    let is_within_limit = group.loss_limit().is_some()
        && group.why_beyond_limit().is_none()
        && !group.successors().is_empty();
    if !missing.is_empty() && !is_within_limit {
        return explain_waiting(group, &ElectionWait::Witnesses(missing));
    }
    if group.is_primary_short_of_space() {
        return disks_full(group);
    }
    set_back::lacking(group).unwrap_or_else(|| no_candidate(group))
}

/// The live nodes with data, without the primary, each with the end of its log.
fn reported_positions(group: &GroupSnapshot<'_>, primary: NodeId) -> BTreeMap<NodeId, LogPosition> {
    let mut positions = BTreeMap::new();
    for id in group.ids().filter(|id| *id != primary && !group.is_dead(*id)) {
        let Some(report) = group.report(id).filter(|it| has_data(it) || has_old_data(it)) else {
            continue;
        };
        let timeline = report.postgres.timeline;
        let epoch = timeline.and_then(|timeline| group.record.lineage.epoch_of(timeline));
        let lsn = report.postgres.lsn.unwrap_or_default();
        positions.insert(id, LogPosition { epoch: epoch.unwrap_or_default(), lsn });
    }
    positions
}

fn disks_full(group: &GroupSnapshot<'_>) -> Blocker {
    let nodes: BTreeSet<_> = group.ids().filter(|id| disk_full(group, *id).is_some()).collect();
    let rooms = nodes.iter().filter_map(|id| {
        let room = group.report(*id)?.room.iter().min_by_key(|room| room.free)?;
        Some(format!("{}: {} in {}", group.record.name_of(*id), room, room.path))
    });
    let text = format!(
        "the disks of {} are full ({}): free some space, and the primary continues by itself",
        group.record.names_of(&nodes),
        rooms.collect::<Vec<_>>().join(", ")
    );
    blocker(group.record, "disk_full", &nodes, text)
}
