//! Elections without a proof that `max-data-loss` allows (rule 30).
//!
//! What must hold: WAL is given up only if the old primary cannot send it, and only after that primary has stopped
//! writing. An unknown amount is never within the limit.
//!
//! An election without a proof needs all of these:
//!
//! - **The old primary cannot send its WAL.** It is dead or silent; or it is sealed, and has no usable data or a fetch
//!   from it has failed.
//! - **It has stopped writing.** It is sealed; or its PostgreSQL does not answer, and the conditions of rule 12 for
//!   accepted loss hold. A keeper whose disk has failed stores no seal. Both conditions hold if a fresh report after
//!   its lease shows no server. A disk that hangs allows no such report, so that failover needs an operator.
//! - **The candidate lacks no more than the limit** of the furthest position that the old primary has reported. A
//!   monitor without such a report, or with one from more than three node timeouts before its take-over, or more than
//!   about one before the last promise (rule 33), elects no node. Nor does one that has seen the old primary run
//!   without its keeper for longer than `node-timeout`, so P8 does not hold for a dead keeper. Followers probe a silent
//!   primary too, so that a new leader has seen the same.
//! - **That position is fresh.** If PostgreSQL does not answer, the keeper reads it from `pg_wal`. A report is stale if
//!   it repeats an observation from more than two report intervals ago, or lacks the position of a running primary. At
//!   a stale report, the monitor forgets a position that is older than two intervals.
//!
//! The position is not stored. A monitor that returns from a power cut cannot tell a primary that lost power too from
//! one that was detached, and has written since.

use super::choice::{ElectionChoice, ElectionWait, choose_with_loss};
use super::eligibility::has_data;
use super::goals::lease;
use super::positions::min_position;
use super::record::{ElectionKind, ElectionState, GroupPhase, GroupRecord, NodeRecord};
use super::snapshot::GroupSnapshot;
use super::view::{GroupView, NodeEvidence, ProbeResult, WrittenLog};
use crate::Millis;
use crate::replaceable::Replaceability;
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use shared::settings::GroupTimers;
use shared::size::{ByteSize, format_bytes};
use std::collections::{BTreeMap, BTreeSet};

/// How many node timeouts before its take-over a monitor may have had the last report. Its predecessor may have renewed
/// the lease since.
const TAKE_OVER_TIMEOUTS: u64 = 3;

impl GroupView {
    /// Takes the position from a report of the primary. A stale report renews the lease too, so the last position is
    /// forgotten then (C67). It stays for a server that is stopped or starting, which commits nothing.
    pub(super) fn note_written(&mut self, record: &GroupRecord, id: NodeId, now: Millis) {
        if record.settings.max_data_loss.is_none() || record.is_following() {
            self.written = None;
            return;
        }
        let (true, Some(report)) = (record.primary == Some(id), self.report(id)) else { return };
        let postgres = &report.postgres;
        let has_server = postgres.running || postgres.pid.is_some();
        let is_stale = report.is_stale;
        if postgres.in_recovery != Some(true)
            && report.early_fork.is_none()
            && let Some((timeline, lsn)) = postgres.timeline.zip(postgres.lsn)
            && let Some(position) = record.lineage.position_on(timeline, lsn)
        {
            let before = self.written.map(|before| record.lineage.shared_part(before.end));
            let end = before.map_or(position, |before| before.max(position));
            // Any position shows what was written. Only a fresh one shows that there is no more.
            if has_server && !is_stale {
                self.written = Some(WrittenLog { primary: id, end, reported_at: now });
            } else if let Some(written) = &mut self.written {
                written.end = end;
            }
        }
        if is_stale {
            // A keeper that hangs in an election lets it commit for the rest of the lease.
            let holds_lease = lease(record, id).is_some() || has_server && now < self.leases_end;
            let serves = record.phase != GroupPhase::Promoting && holds_lease;
            let fresh_ms = record.settings.timers().fresh_report_ms();
            self.written.take_if(|written| serves && now.since(written.reported_at) > fresh_ms);
        }
    }

    /// A new keeper of a running primary claims a lease that no monitor has granted. The lease for its first report ends
    /// later, and until that report the loss is unknown (C71).
    pub fn note_running_join(&mut self, id: NodeId) {
        self.written.take_if(|written| written.primary == id);
    }

    /// The silent primary that a follower probes too. Its leader may be lost before an election, together with the
    /// knowledge that this primary has outlived its lease (C64).
    pub fn primary_to_watch(&self, timers: &GroupTimers, now: Millis) -> Option<NodeId> {
        let primary = self.written?.primary;
        super::detector::wants_probe(self, primary, timers, now).then_some(primary)
    }

    /// Notes each PostgreSQL that has answered long after its keeper. A primary may have written anything since, so its
    /// position is forgotten.
    pub(super) fn note_outlived_leases(&mut self, timers: &GroupTimers) {
        let has_outlived = |evidence: &NodeEvidence, reported_at: Millis| {
            let lease_end = reported_at.plus(timers.node_timeout_ms);
            matches!(evidence.postgres.newer_than(lease_end), ProbeResult::Answered(_))
        };
        for evidence in self.nodes.values_mut() {
            evidence.is_unguarded |= has_outlived(evidence, evidence.reported_at);
        }
        let nodes = &self.nodes;
        self.written.take_if(|written| {
            let evidence = nodes.get(&written.primary);
            evidence.is_some_and(|evidence| has_outlived(evidence, written.reported_at))
        });
    }
}

impl GroupRecord {
    /// Whether an operator has ruled out an automatic failover. The standbys learn that before the primary needs them.
    fn excludes_failover(&self) -> bool {
        let is_successor = |(id, node): (&NodeId, &NodeRecord)| {
            Some(*id) != self.primary
                && !node.maintenance
                && node.preferences.candidate_priority > 0
        };
        self.paused.is_some() || !self.may_decide() || !self.nodes.iter().any(is_successor)
    }
}

impl GroupSnapshot<'_> {
    /// The limit, unless an upgrade has stopped the writes: that has its own way back.
    pub(crate) fn loss_limit(&self) -> Option<ByteSize> {
        if self.record.versions.in_outage().is_some() {
            return None;
        }
        Replaceability::of_record(self.record).after_lease
    }

    /// The latest time at which a reporting standby may have given the primary its promise (rule 33).
    pub(crate) fn promised_at(&self) -> Option<Millis> {
        let standbys =
            self.ids().filter(|id| self.record.primary != Some(*id) && self.is_reporting(*id));
        let time = |id| {
            let age_ms = self.report(id)?.service.as_ref()?.promise_age_ms?;
            Some(self.view.nodes.get(&id)?.reported_at.minus(age_ms))
        };
        standbys.filter_map(time).max()
    }

    /// Whether they have gone on after a report for longer than the keepers bridge in any case.
    pub(super) fn has_promises_after(&self, reported_at: Millis) -> bool {
        let bridge_ms = self.timers.node_timeout_ms + self.timers.report_interval_ms;
        self.promised_at().is_some_and(|promised| promised.since(reported_at) > bridge_ms)
    }

    /// Whether this is a primary that may commit by those promises now.
    pub(crate) fn may_hold_promises(&self, id: NodeId) -> bool {
        let lease_ms = crate::with_drift(self.timers.lease_ms);
        self.record.primary == Some(id)
            && !Replaceability::of_record(self.record).by_seals
            && self.promised_at().is_some_and(|at| self.now.mono.since(at) < lease_ms)
    }

    /// Whether no election will replace a silent primary: there is no successor, or the loss is unknown or too great. Then
    /// promises prevent nothing, and a stream does not show that it still has a keeper.
    pub fn keeps_primary(&self) -> bool {
        // After a pause of the monitor, each node counts as reporting for a moment.
        let is_silent = self.has_unguarded_primary()
            || self.record.primary.is_some_and(|id| !self.is_reporting(id));
        if self.loss_limit().is_none() {
            return is_silent && !Replaceability::of_record(self.record).by_seals;
        }
        // A delayed report makes a promise seem later than it was, until the next report.
        let stays = |written: WrittenLog| {
            self.now.mono.since(written.reported_at) >= 2 * self.timers.node_timeout_ms
                && !self.could_replace_primary()
        };
        self.record.phase == GroupPhase::Serving
            && (self.record.excludes_failover() || is_silent && self.view.written.is_none_or(stays))
    }

    /// How much of the primary's known WAL a log lacks that ends here.
    pub(crate) fn known_loss(&self, position: LogPosition) -> Option<u64> {
        let (record, view) = (self.record, self.view);
        let primary = record.primary?;
        let WrittenLog { end: written, reported_at: at, .. } = view.written?;
        // Without its keeper it has no lease that would end its writes.
        if self.lacks_keeper(primary) && !self.is_dead(primary) {
            return None;
        }
        let is_recent = view.leading_since.since(at)
            <= TAKE_OVER_TIMEOUTS * self.timers.node_timeout_ms
            && !self.has_promises_after(at);
        let reported = is_recent.then(|| record.lineage.shared_part(written));
        let end = view.sealed_position(primary, record.ticket).max(Some(reported?));
        let end = end.max(min_position(record, view, primary))?;
        Some(end.lsn.bytes_since(record.lineage.shared_part(position).lsn))
    }

    fn is_within_limit(&self, position: LogPosition) -> bool {
        self.loss_limit()
            .is_some_and(|limit| self.known_loss(position).is_some_and(|bytes| bytes <= limit.0))
    }

    /// Whether these logs are enough for an election: they prove it, or lack no more than the limit.
    pub(super) fn suffice(&self, logs: &BTreeMap<NodeId, LogPosition>) -> bool {
        super::election::covers(&self.record.specs, logs)
            || logs.values().any(|end| self.is_within_limit(*end))
    }

    /// Why the limit allows no failover to the nodes that are left.
    pub(crate) fn why_beyond_limit(&self) -> Option<String> {
        let (limit, best) = (self.loss_limit()?, self.successors().into_values().max()?);
        let primary = self.record.name_of(self.record.primary?);
        match self.known_loss(best) {
            Some(bytes) if bytes <= limit.0 => None,
            Some(bytes) => Some(format!(
                "the standbys lack {} of the WAL of {primary}, and max-data-loss is {limit}",
                format_bytes(bytes)
            )),
            None => Some(format!(
                "this monitor has no recent position from the keeper of {primary}, so the loss may exceed max-data-loss"
            )),
        }
    }

    /// Whether the WAL of the old primary is out of reach. A sealed one that has its data can send it.
    fn is_out_of_reach(&self, election: &ElectionState, old: NodeId) -> bool {
        if self.is_dead(old) || self.silence(old).is_some() || self.cannot_seal(old) {
            return true;
        }
        let has_failed = self.report(old).is_some_and(|report| {
            !has_data(report)
                || report.early_fork.is_some()
                || report.end.is_some_and(|end| self.is_set_back(old, end))
        });
        let was_tried = election.without_primary && !election.cannot_fetch.is_empty();
        // A candidate that has given way has no WAL of its own, and its election has waited for the former primary.
        let has_not_begun =
            self.record.lineage.entry(self.record.epoch).is_some_and(|it| it.start.is_none());
        self.is_sealed(old) && (has_failed || was_tried || has_not_begun)
    }

    /// Only its keeper ends the lease of a primary. One whose PostgreSQL still answers may have none.
    fn may_still_write(&self, old: NodeId) -> bool {
        let is_down = self.view.nodes.get(&old).is_none_or(|evidence| {
            let probe = evidence.postgres.newer_than(evidence.reported_at);
            matches!(probe, ProbeResult::Refused(_) | ProbeResult::Silent(_))
        });
        !is_down && !self.is_sealed(old) && !self.cannot_seal(old)
    }

    /// A keeper stores no seal on a disk that has failed. It has had the time of a lease for that, and has now observed
    /// that no server runs (C72).
    fn cannot_seal(&self, old: NodeId) -> bool {
        let Some(evidence) = self.view.nodes.get(&old) else { return false };
        let is_down = evidence.report.as_ref().is_some_and(|report| {
            let has_server = report.postgres.running || report.postgres.pid.is_some();
            report.failed.is_some() && !report.is_stale && !has_server
        });
        is_down && evidence.reported_at >= self.view.leases_end && !self.is_sealed(old)
    }
}

/// The choice of a candidate without a proof; `None` if the limit does not allow it.
pub(super) fn choose(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    candidate: NodeId,
    witnesses: &BTreeMap<NodeId, LogPosition>,
) -> Option<ElectionChoice> {
    let old = group.record.primary?;
    let is_allowed = election.kind == ElectionKind::Lossless
        && group.is_within_limit(*witnesses.get(&candidate)?)
        && group.is_out_of_reach(election, old);
    if !is_allowed {
        return None;
    }
    if group.may_still_write(old) {
        return Some(ElectionChoice::Wait(ElectionWait::Fencing(BTreeSet::new())));
    }
    Some(choose_with_loss(group, false, candidate, witnesses.clone()))
}
