//! The data of `pgtandem status`: the record and the monitor's view in one consistent snapshot.

use super::blockers::blockers;
use super::damage::damage;
use super::replay::long_replay;
use crate::Now;
use crate::group::GroupSnapshot;
use crate::group::detector::NodeHealth;
use crate::group::eligibility::{has_data, not_streaming};
use crate::group::goals::goal_of;
use crate::group::overload::OVERLOAD;
use crate::group::record::{GroupPhase, GroupRecord, NodeRecord};
use crate::group::view::NodeEvidence;
use crate::recovery::rebuild;
use shared::api::{
    ArchiveFailing, ArchiveStatus, GroupStatus, MaintenanceCause, NodeStatus, OperationStatus,
    StandbyClusterStatus, SyncStatus,
};
use shared::goal::NodeGoal;
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::report::{Lease, NodeReport};
use shared::spec::SyncSpec;
use shared::state::NodeState;
use shared::{Span, Timestamp};

/// The status of a group.
pub fn status(group: &GroupSnapshot<'_>) -> GroupStatus {
    let record = group.record;
    let is_serving = record.phase == GroupPhase::Serving;
    let accepts_commits = group.accepts_commits();
    let nodes: Vec<_> =
        record.nodes.iter().map(|(id, node)| node_status(group, *id, node)).collect();
    GroupStatus {
        formation: record.formation.clone(),
        group: record.group,
        revision: record.revision,
        epoch: record.epoch,
        ticket: record.ticket,
        phase: record.phase.kind(),
        paused: record.paused.is_some(),
        number_sync_standbys: u32::try_from(record.number_sync_standbys()).unwrap_or(u32::MAX),
        primary: if is_serving { record.primary_name() } else { None },
        writable: accepts_commits == Some(true),
        writable_unknown: accepts_commits.is_none(),
        standby_cluster: record.standby_cluster().map(|cluster| StandbyClusterStatus {
            of: cluster.of.clone(),
            leader: cluster.leader.map(|id| record.name_of(id)),
        }),
        site: super::sites::status(group),
        backups: super::backups::status(group).map(Box::new),
        upgrade: super::upgrade::status(group).map(Box::new),
        sync: sync_status(record),
        operation: operation_status(group),
        lease_left: lease_left(group),
        summary: Some(super::summary::summary(group, &nodes)),
        nodes,
        monitors: None,
        warnings: warnings(group),
        taken_at: Some(group.now.wall),
    }
}

/// The sync set in force, and a pending change of it.
pub(crate) fn sync_status(record: &GroupRecord) -> SyncStatus {
    let in_force = record.confirmed_spec();
    let pending = if record.is_sync_settled() { None } else { record.newest_spec() };
    let members = in_force.into_iter().flat_map(|spec| &spec.standbys);
    let name = |id: &NodeId| record.nodes.get(id).map(|node| node.name.clone());
    SyncStatus {
        outside_zone: record.primary.and_then(|id| record.avoided_zone(id)).map(ToOwned::to_owned),
        max_data_loss: record.settings.max_data_loss,
        in_force: in_force.map(SyncSpec::setting),
        members: members.filter_map(name).collect(),
        required: in_force.map_or(0, |spec| spec.required),
        pending: pending.map(SyncSpec::setting),
        generation: record.newest_spec().map(|spec| spec.generation),
    }
}

/// The remaining time of the last lease that any primary was granted.
fn lease_left(group: &GroupSnapshot<'_>) -> Option<Lease> {
    group.record.primary?;
    Some(if group.view.unlimited_lease {
        Lease::Unlimited
    } else {
        Lease::For { ms: group.view.leases_end.since(group.now.mono) }
    })
}

fn operation_status(group: &GroupSnapshot<'_>) -> Option<OperationStatus> {
    let operation = group.record.operation.as_ref()?;
    let target = operation.target.and_then(|id| group.node(id));
    Some(OperationStatus {
        id: operation.id,
        kind: operation.kind.name().to_owned(),
        target: target.map(|node| node.name.clone()),
        requested_at: operation.requested_at,
        phase: group.record.phase.kind(),
        blocked_by: blockers(group),
    })
}

/// The time this many milliseconds ago.
fn ago(now: Now, ms: u64) -> Option<Timestamp> {
    now.wall.checked_sub_signed(Span::milliseconds(i64::try_from(ms).ok()?))
}

fn node_status(group: &GroupSnapshot<'_>, id: NodeId, node: &NodeRecord) -> NodeStatus {
    let record = group.record;
    let nothing = NodeEvidence::default();
    let evidence = group.view.nodes.get(&id).unwrap_or(&nothing);
    let report = evidence.report.as_ref();
    let postgres = report.map_or_default(|report| report.postgres.clone());
    let (goal, goal_state) = goal_of(record, id, node);
    let health = group.health(id);
    let silent_ms = group.now.mono.since(evidence.reported_at);
    let name_of = |id: NodeId| group.node(id).map(|node| node.name.clone());
    NodeStatus {
        id,
        name: node.name.clone(),
        host: node.host.clone(),
        port: node.port,
        rest: node.rest.clone(),
        zone: node.preferences.zone.clone(),
        reported_state: shown_state(group, id, node),
        goal_state,
        role: role(postgres.in_recovery).to_owned(),
        upstream: upstream_of(&goal).filter(|upstream| *upstream != id).and_then(name_of),
        replicate_from: node.cascade.replicate_from.and_then(name_of),
        candidate_priority: node.preferences.candidate_priority,
        replication_quorum: node.preferences.replication_quorum,
        replay_delay_ms: node.preferences.replay_delay_ms,
        warm_cache: Some(!node.preferences.keeps_own_cache),
        cache: report.and_then(|report| report.cache).filter(|_| !health.is_dead()),
        round_trips_us: group.round_trips_by_name(id),
        health: health.level(),
        health_checked_at: Some(group.now.wall),
        last_report_at: report.and_then(|_| ago(group.now, silent_ms)),
        state_changed_at: node.state_changed_at,
        pg_running: postgres.running && !health.is_dead(),
        in_recovery: postgres.in_recovery,
        timeline: postgres.timeline,
        lsn: postgres.lsn,
        received_lsn: postgres.received,
        replayed_lsn: postgres.replayed,
        lag_bytes: postgres.lsn.and_then(|own| lag_bytes(group, id, own)),
        lag_ms: lag_ms(group, id),
        replay: report.and_then(NodeReport::replay),
        sync_state: sync_state(group, id, node),
        application_name: id.application_name(),
        other_slots: group
            .readiness(id)
            .and_then(|it| Some(it.slots.as_ref()?.iter().map(|slot| slot.name.clone()).collect())),
        virtual_ip: report.and_then(|report| report.service.as_ref()?.virtual_ip),
        slot_name: (record.primary != Some(id)).then(|| id.admission_slot(node.admission)),
        kept: group.kept_data(id),
        maintenance_cause: maintenance_cause(group, id),
        system_identifier: group.system_of(id),
        diverged: postgres.timeline.map(|timeline| record.lineage.epoch_of(timeline).is_none()),
        pg_version: postgres.version,
        pg_installed: report.and_then(super::upgrade::installed),
        keeper_version: report.map(|report| report.keeper_version.clone()),
        step: report.and_then(|report| report.step.clone()),
        archive: report.and_then(|report| archive_status(report, group.now, silent_ms)),
        certificate_ends_at: report
            .and_then(|report| report.certificate.as_ref())
            .map(|served| served.ends_at),
        certified: node.certified.postgres,
        disk_free_bytes: report.and_then(|report| report.room.iter().map(|room| room.free).min()),
        warnings: node_warnings(group, id, &health),
    }
}

/// Scripts wait for `secondary` before a switchover, so it is not shown while that would be refused for lack of a stream.
fn shown_state(group: &GroupSnapshot<'_>, id: NodeId, node: &NodeRecord) -> NodeState {
    // Only a leading monitor updates the record, and without one a primary may lose its lease.
    if group.report(id).is_some_and(|report| report.state == NodeState::DemoteTimeout) {
        return NodeState::DemoteTimeout;
    }
    let would_drain = |primary| {
        group.is_serving_primary(primary)
            && !group.is_dead(primary)
            && group.report(primary).is_some_and(has_data)
    };
    let is_early = node.reported_state == NodeState::Secondary
        && group.is_reporting(id)
        && group.record.primary.is_some_and(would_drain)
        && not_streaming(group, id).is_some();
    // Only a leader stores states, and this one is mostly reported while there is none.
    if group.report(id).is_some_and(|report| report.state == NodeState::DemoteTimeout) {
        return NodeState::DemoteTimeout;
    }
    if is_early { NodeState::Catchingup } else { node.reported_state }
}

/// As reported by the primary. A cascaded standby has no row there.
fn sync_state(group: &GroupSnapshot<'_>, id: NodeId, node: &NodeRecord) -> Option<String> {
    if let Some(replica) = group.replica(id) {
        return Some(replica.sync_state.clone());
    }
    let is_cascaded = node.cascade.upstream.is_some() && !group.is_dead(id);
    (is_cascaded && group.streams(id)).then(|| "async".to_owned())
}

fn archive_status(report: &NodeReport, now: Now, silent_ms: u64) -> Option<ArchiveStatus> {
    let archive = report.archive.as_ref()?;
    let since = |ms: u64| ago(now, ms.saturating_add(silent_ms));
    let failing = archive.failing.iter().map(|it| ArchiveFailing {
        work: it.work,
        since: since(it.ms),
        error: it.error.clone(),
    });
    let last = archive.archived.segment;
    let own = report.postgres.lsn;
    Some(ArchiveStatus {
        timeline: last.map(|last| last.timeline),
        lsn: last.map(|last| last.end),
        behind_bytes: last.zip(own).map(|(last, own)| own.bytes_since(last.end)),
        waiting_files: archive.waiting,
        waiting_since: archive.oldest_ms.and_then(since),
        backed_up_epoch: Some(archive.backed_up).filter(|epoch| epoch.0 > 0),
        failing: failing.collect(),
    })
}

fn role(in_recovery: Option<bool>) -> &'static str {
    match in_recovery {
        Some(false) => "primary",
        Some(true) => "standby",
        None => "none",
    }
}

fn upstream_of(goal: &NodeGoal) -> Option<NodeId> {
    match goal {
        NodeGoal::Follow { upstream } => Some(upstream.node()),
        NodeGoal::FastForward { source, .. } => Some(*source),
        NodeGoal::FollowArchive { leader } => *leader,
        NodeGoal::Wait
        | NodeGoal::Primary { .. }
        | NodeGoal::Seal { .. }
        | NodeGoal::Maintenance
        | NodeGoal::Dropped => None,
    }
}

fn lag_bytes(group: &GroupSnapshot<'_>, id: NodeId, mut own: Lsn) -> Option<u64> {
    if group.record.primary == Some(id) {
        return Some(0);
    }
    if group.report(id)?.stretched {
        // The primary's report is newer.
        own = own.max(group.replica(id).and_then(|row| row.flushed).unwrap_or(own));
    }
    if group.record.follows_outside() {
        return Some(group.outside_end()?.bytes_since(own));
    }
    let leader = group.record.standby_cluster().and_then(|cluster| cluster.leader);
    let ahead = group.report(group.record.primary.or(leader)?)?;
    Some(ahead.postgres.lsn?.bytes_since(own))
}

/// The replication lag in time, as last reported by the primary. `replay_lag` does not change once a standby has
/// fallen silent; then its unchanged position shows the lag.
fn lag_ms(group: &GroupSnapshot<'_>, id: NodeId) -> Option<u64> {
    let primary = group.record.primary?;
    if primary == id {
        return Some(0);
    }
    if !group.is_reporting(primary) {
        return None;
    }
    let replica = group.replica(id)?;
    let end = group.report(primary)?.postgres.lsn;
    if end.is_some() && replica.replayed >= end {
        return Some(0);
    }
    replica.replay_lag_ms.max(Some(replica.stalled_ms).filter(|ms| *ms > 0))
}

fn maintenance_cause(group: &GroupSnapshot<'_>, id: NodeId) -> Option<MaintenanceCause> {
    let cause = if group.record.versions.keeps(id) {
        MaintenanceCause::Upgrade
    } else if group.node(id)?.maintenance {
        MaintenanceCause::Operator
    } else if group.report(id)?.leaving {
        MaintenanceCause::Shutdown
    } else {
        return None;
    };
    Some(cause)
}

/// A keeper renews its certificate every few weeks, and warns in its log if that fails. The other nodes refuse it once it
/// has ended.
fn expiry(report: &NodeReport, now: Now) -> Option<String> {
    let served = report.certificate.as_ref()?;
    let is_soon = served.ends_at - now.wall < Span::days(60);
    let day = served.ends_at.format("%Y-%m-%d");
    is_soon.then(|| {
        format!("its certificate ends on {day} and has not been renewed: see the log of its keeper")
    })
}

/// A node that was dropped and has joined again may have the longest log, but no proof that it is the group's.
fn unchecked_log(group: &GroupSnapshot<'_>, id: NodeId, report: &NodeReport) -> Option<String> {
    let record = group.record;
    let is_new = group.node(id)?.joined.is_some()
        && has_data(report)
        && super::kept::only_others_left(group).is_none();
    let is_stuck = record.primary != Some(id)
        && !record.lineage.0.is_empty()
        && !record.is_following()
        && !group.is_writable();
    (is_new && is_stuck).then(|| {
        "no primary has checked the data with which it has joined: `pgtandem failover --allow-data-loss` continues with its log if that is the longest".to_owned()
    })
}

fn node_warnings(group: &GroupSnapshot<'_>, id: NodeId, health: &NodeHealth) -> Vec<String> {
    if group.record.is_on_way_back() && !group.is_reporting(id) {
        return Vec::new();
    }
    let kept = group.kept_data(id).zip(group.node(id));
    let kept = kept.map(|(why, node)| super::kept::describe(why, &node.name));
    kept.into_iter().chain(reported_warnings(group, id, health)).collect()
}

fn reported_warnings(group: &GroupSnapshot<'_>, id: NodeId, health: &NodeHealth) -> Vec<String> {
    let Some(report) = group.report(id) else { return Vec::new() };
    // What it has last reported is out of date.
    if let NodeHealth::Dead(why) = health {
        let name = group.record.name_of(id);
        let last = report.failed.as_ref().map(|failed| format!("; before that, {failed}"));
        let why = format!("{why}{}", last.unwrap_or_default());
        if !group.is_writable() || group.kept_data(id).is_some() {
            // It may have the only copy of a commit.
            return vec![format!("{why}; start its keeper")];
        }
        return vec![format!(
            "{why}; start its keeper, or give it up with `pgtandem drop node {name} --force`"
        )];
    }
    // Errors caused by missing files are not repeated, since the missing files have their own warnings.
    let is_new = |text: &&String| !report.damage.missing.iter().any(|m| text.contains(m.as_str()));
    let reported = report.warnings.iter().chain(&report.failed).filter(is_new);
    let mut warnings: Vec<_> = reported.cloned().collect();
    warnings.extend(
        group.slowness(id).map(|why| format!("{why}; check the disks of its data, WAL and logs")),
    );
    warnings.extend(group.is_overloaded(id).then(|| format!("it is overloaded: {OVERLOAD}")));
    warnings.extend(group.flapping(id));
    warnings.extend(group.stalled_stream(id));
    for room in report.room.iter().filter(|room| !room.suffices()) {
        warnings.push(format!("{} is full: {room}", room.path));
    }

    if group.record.primary == Some(id) {
        warnings.extend(group.address_advice());
    }
    warnings.extend(group.closed_ports(id));
    warnings.extend(group.closed_keeper(id));
    warnings.extend(long_replay(group, id).map(|replay| {
        format!("it has {replay} before it can take writes or follow a new primary")
    }));
    warnings.extend(group.unprotected_delay(id));
    warnings.extend(unchecked_log(group, id, report));
    warnings.extend(damage(group, id));
    // Kept data take no part in a failover, and get no repair from the primary.
    if group.kept_data(id).is_none() {
        warnings.extend(group.failed_conditions(id).into_iter().map(|failed| failed.text));
    }
    warnings.extend(group.further_rule(id));
    warnings.extend(expiry(report, group.now));
    warnings.extend(group.settings_warnings(id));
    warnings
}

fn warnings(group: &GroupSnapshot<'_>) -> Vec<String> {
    let record = group.record;
    // No other advice can be followed.
    if let Some(advice) = group.way_back_advice() {
        return vec![advice];
    }
    let mut warnings: Vec<_> = record.standstill().into_iter().collect();
    let candidates =
        record.nodes.values().filter(|node| node.preferences.candidate_priority > 0).count();
    if record.nodes.len() > 1 && candidates < 2 {
        warnings.push(format!(
            "only {candidates} of {} nodes may be promoted automatically; give at least two a candidate priority above 0",
            record.nodes.len()
        ));
    }
    if let Some(pause) = &record.paused {
        let withheld = pause.withheld.as_ref().map_or_else(String::new, |rule| {
            format!("; without the pause the primary would be replaced now ({rule})")
        });
        warnings.push(format!(
            "automation is paused since {}: no node is promoted automatically{withheld}; `pgtandem resume` ends the pause",
            pause.since.format("%Y-%m-%d %H:%M:%SZ")
        ));
    }
    warnings.extend(super::upgrade::kept_advice(record));
    warnings.extend(record.zone_warnings());
    warnings.extend(super::backups::warnings(group));
    if record.site.as_ref().is_some_and(|site| site.is_shut_down) {
        warnings.push("this site is shut down: `pgtandem site start` starts it".to_owned());
    }
    if let Some(why) = record.quarantine() {
        warnings.push(format!(
            "quarantine: {why}; it assigns nothing until the keepers have reported what they know"
        ));
        let missing = rebuild(group).err().unwrap_or_default();
        warnings.extend(missing.into_iter().map(|missing| missing.text));
    }
    warnings
}
