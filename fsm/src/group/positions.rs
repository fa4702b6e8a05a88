//! The highest known position of each node's log. A log that ends before that was set back, for example by a restored
//! snapshot, an old disk or `pg_resetwal`. Its node is no witness, no candidate and no primary until it has caught up
//! (docs/internals/safety.md, rule 11).
//!
//! The monitor stores these positions, so that they survive its restart.
//!
//! A known position is that of a node's complete records, replayed or not, or what it had when it was sealed, by its
//! own reports and the primary's. The primary of an epoch had everything that any node has of that epoch. It is
//! therefore compared with all nodes, also when it is a former primary. That does not apply to a node that was elected
//! but never promoted, nor to the members that a rebuilt record only names as possible primaries (rule 14). A recorded
//! primary that lacks something is sealed, and rule `primary-set-back` starts an election. A promotion needs at least
//! the position with which the node was elected. What an election gave up, with a recorded event, is no longer
//! required.
//!
//! What a standby has flushed may end within a record, and its log then ends before that record after a restart. But
//! PostgreSQL flushes and sends a part of a record only up to the end of a page. So any other flush position is the end
//! of a complete record.

use super::record::{GroupPhase, GroupRecord};
use super::view::{GroupView, MissingLog};
use crate::Millis;
use shared::ids::{Epoch, NodeId};
use shared::lsn::{LogPosition, Lsn};
use shared::report::ReplicaRow;

/// The smallest `wal_block_size` with which PostgreSQL can be built.
const LEAST_PAGE_BYTES: u64 = 1024;

/// Updates the positions from the report of a node. Only complete records count, replayed or not. `last_end` is the
/// end of the log by the previous report.
pub(super) fn record_positions(
    view: &mut GroupView,
    record: &GroupRecord,
    id: NodeId,
    last_end: Option<LogPosition>,
    now: Millis,
) {
    view.note_written(record, id, now);
    let Some(report) = view.report(id).filter(|report| !report.behind) else { return };
    let postgres = &report.postgres;
    let replayed = if postgres.running { postgres.replayed } else { None };
    let own = postgres.timeline.zip(replayed.max(postgres.complete));
    let sealed = report.sealed.and_then(|sealed| sealed.position);
    let is_primary = record.primary == Some(id);
    let is_returning = report.end.is_some() && report.sealed.is_none() && !postgres.running;
    let end = if is_returning && !is_primary { report.end } else { sealed };
    let own = own.and_then(|(timeline, lsn)| record.lineage.position_on(timeline, lsn));
    let mut reached: Vec<_> = own.into_iter().chain(end).map(|at| (id, at)).collect();
    if is_primary {
        // A standby confirms commits also while its keeper does not report, and while its replay stands still (C79).
        for (standby, at) in ends_of_standbys(view, record, id) {
            reached.extend([(id, at), (standby, at)]);
        }
    }
    for (node, position) in reached {
        let known = view.reached.entry(node).or_insert(position);
        *known = position.max(*known);
    }
    // The primary serves after the answer to the first report of its end. From then on its standbys have more than
    // that.
    let is_repeated =
        last_end.is_some() && view.report(id).is_some_and(|report| report.end == last_end);
    if is_primary && (!is_repeated || view.awaits_standbys) {
        view.missing = find_missing(record, view, id);
        view.awaits_standbys = is_returning && expects_standbys(record, view, now);
    }
}

/// Complete records that the standbys have on disk, by the primary's report.
fn ends_of_standbys(
    view: &mut GroupView,
    record: &GroupRecord,
    primary: NodeId,
) -> Vec<(NodeId, LogPosition)> {
    let Some(report) = view.report(primary) else { return Vec::new() };
    let position = |lsn: Option<Lsn>| record.lineage.position_on(report.postgres.timeline?, lsn?);
    let written = position(report.postgres.lsn).filter(ends_record);
    let ends = |row: &ReplicaRow| (row.node, position(row.replayed), position(row.flushed));
    let rows: Vec<_> = report.replicas.iter().map(ends).collect();
    let mut found = Vec::new();
    for (id, replayed, flushed) in rows {
        let mut complete = flushed.filter(ends_record);
        if let Some((flushed, evidence)) = flushed.zip(view.nodes.get_mut(&id)) {
            // A standby that lags gets whole pages, so it may never stop at the end of a record.
            let awaited = evidence.awaited_end.take().filter(|end| end.epoch == flushed.epoch);
            if complete.is_none() {
                complete = awaited.filter(|end| *end <= flushed);
                evidence.awaited_end = awaited.filter(|end| *end > flushed).or(written);
            }
        }
        found.extend(replayed.max(complete).map(|end| (id, end)));
    }
    found
}

/// Whether a flush position is certain to be the end of a record.
fn ends_record(flushed: &LogPosition) -> bool {
    !flushed.lsn.0.is_multiple_of(LEAST_PAGE_BYTES)
}

/// Whether a standby has had no time yet to report what it received while this monitor was not watching.
fn expects_standbys(record: &GroupRecord, view: &GroupView, now: Millis) -> bool {
    let has_reported = |id: &NodeId| {
        let evidence = view.nodes.get(id);
        evidence.is_some_and(|it| it.report.is_some() && it.reported_at >= view.watching_since)
    };
    now.since(view.watching_since) < record.settings.node_timeout_ms
        && !record.nodes.keys().filter(|id| record.is_sync_member(**id)).all(has_reported)
}

/// Up to where enough members of the spec in force have the log. What a member has confirmed may end within a record,
/// so it counts up to the last record that is known to be complete.
pub fn acknowledged(record: &GroupRecord, view: &GroupView) -> Option<LogPosition> {
    let spec = record.confirmed_spec()?;
    let report = view.report(spec.primary)?;
    if report.in_force?.generation != spec.generation {
        return None;
    }
    let members = report.replicas.iter().filter(|row| spec.standbys.contains(&row.node));
    let position = |lsn: Option<Lsn>| record.lineage.position_on(report.postgres.timeline?, lsn?);
    let complete = |row: &ReplicaRow| {
        let stored = view.reached.get(&row.node).copied();
        let confirmed =
            stored.filter(|end| end.epoch == spec.epoch && Some(*end) <= position(row.flushed));
        position(row.replayed).max(confirmed)
    };
    let mut ends: Vec<_> = members.filter_map(complete).collect();
    ends.sort_unstable();
    ends.into_iter().nth_back(spec.required.checked_sub(1)?)
}

/// The position that a node's log must reach to count: the highest one known of it, as far as the group's history
/// includes it, without what an election gave up. The primary of an epoch had everything that any node has of that
/// epoch.
pub fn min_position(record: &GroupRecord, view: &GroupView, id: NodeId) -> Option<LogPosition> {
    // A rebuilt record has a spec for each member, since any of them may have been the primary (rule 14).
    let has_led =
        |epoch: &Epoch| record.specs.iter().all(|it| it.epoch != *epoch || it.primary == id);
    let former = record.specs.iter().map(|spec| spec.epoch).filter(has_led);
    let led = record.primary.filter(|primary| *primary == id).map(|_| record.epoch);
    let led: Vec<_> = former.chain(led).collect();
    let had = view.reached.iter().filter_map(|(node, reached)| {
        let reached = record.lineage.shared_part(*reached);
        let of_others = led.iter().filter_map(|epoch| record.lineage.part_of(*epoch, reached));
        of_others.chain((*node == id).then_some(reached)).max()
    });
    had.max()
}

/// The expected end of a node's log: the end by its last report, or a later one that other nodes have observed, if
/// the node served or streamed by that report, or has received more since.
pub(super) fn expected_end(
    record: &GroupRecord,
    view: &GroupView,
    id: NodeId,
) -> Option<LogPosition> {
    let report = view.report(id)?;
    let postgres = &report.postgres;
    let end = record.lineage.position_on(postgres.timeline?, postgres.lsn?)?;
    let grows = report.streaming || postgres.running && postgres.in_recovery == Some(false);
    let seen = min_position(record, view, id).max(seen_by_primary(record, view, id));
    let has_grown = || received_since_report(record, view, id) > Some(end);
    if grows || has_grown() { seen.max(Some(end)) } else { Some(end) }
}

/// What a standby has received by the primary's report, unless its own report is much later. A keeper that receives
/// WAL itself reports an end that it has read a moment before.
fn received_since_report(
    record: &GroupRecord,
    view: &GroupView,
    id: NodeId,
) -> Option<LogPosition> {
    let (own, primary) = (view.nodes.get(&id)?, view.nodes.get(&record.primary?)?);
    if own.reported_at.since(primary.reported_at) >= record.settings.node_timeout_ms {
        return None;
    }
    seen_by_primary(record, view, id)
}

/// The end of a standby's log as the primary last saw it.
fn seen_by_primary(record: &GroupRecord, view: &GroupView, id: NodeId) -> Option<LogPosition> {
    let report = view.report(record.primary?)?;
    let row = report.replicas.iter().find(|row| row.node == id)?;
    record.lineage.position_on(report.postgres.timeline?, row.flushed.max(row.replayed)?)
}

/// Whether a log that ends at this position lacks WAL that its node is known to have had.
pub fn is_set_back(
    record: &GroupRecord,
    view: &GroupView,
    id: NodeId,
    position: LogPosition,
) -> bool {
    min_position(record, view, id).is_some_and(|least| position < least)
}

/// What the log of the recorded primary lacks of the WAL that a standby received from it. If anything is missing, the
/// primary was set back.
pub(crate) fn missing_from_primary(record: &GroupRecord, view: &GroupView) -> Option<MissingLog> {
    if record.phase != GroupPhase::Serving {
        return None;
    }
    let primary = record.primary?;
    view.missing.filter(|missing| view.report(primary).and_then(|it| it.end) == Some(missing.end))
}

impl MissingLog {
    /// A clause about the primary.
    pub(crate) fn describe(self, record: &GroupRecord) -> String {
        format!(
            "its log ends at {}, and {} had its log up to {}: it was set back to an older state",
            self.end,
            record.name_of(self.node),
            self.reached
        )
    }
}

/// Evaluated when the primary's report arrives, and only if that contains the end of the log, so while the primary
/// takes no writes. What a standby reports later may come from a server that was started since.
pub(super) fn find_missing(
    record: &GroupRecord,
    view: &GroupView,
    primary: NodeId,
) -> Option<MissingLog> {
    let end = view.report(primary)?.end?;
    let others = record.nodes.keys().filter(|id| **id != primary);
    let reached = others.filter_map(|id| Some((min_position(record, view, *id)?, *id)));
    let mut furthest = reached.max();
    // It has reported what its standbys had flushed, also if their keepers were down.
    let own = min_position(record, view, primary);
    if record.nodes.len() > 1 && own > furthest.map(|(reached, _)| reached) {
        furthest = own.zip(Some(primary));
    }
    let (reached, node) = furthest?;
    (end < reached).then_some(MissingLog { end, node, reached })
}
