//! Updates the view from incoming data: reports, joins, decisions, leases, and the stages of a failover.

use super::election::{covers, witnesses};
use super::positions;
use super::record::{GroupPhase, GroupRecord};
use super::timings::FailoverProgress;
use super::view::{GroupView, MonitorContact, NodeEvidence, ProbeResult, is_streaming};
use crate::Millis;
use crate::with_drift;
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use shared::pgsettings::SettingCatalogue;
use shared::report::{Lease, NodeReport};
use std::collections::BTreeMap;

impl NodeEvidence {
    /// Updates whether the node streams, from its newest report.
    pub(crate) fn record_stream(&mut self, now: Millis) {
        if self.report.as_ref().is_some_and(|report| report.streaming) {
            self.streaming_since.get_or_insert(now);
            self.idle_since = None;
        } else {
            self.idle_since.get_or_insert(now);
            self.streaming_since = None;
        }
    }
}

impl GroupView {
    /// Stores a report; `false` if it is older than the stored one.
    pub fn handle_report(
        &mut self,
        record: &GroupRecord,
        id: NodeId,
        mut report: NodeReport,
        now: Millis,
    ) -> bool {
        let last_end = self.report(id).and_then(|last| last.end);
        let is_only_slow = self.is_only_slow(record, id, &report, now);
        self.note_wal_of_silent_primary(record, id, &report);
        self.end_silence(id, &report, &record.settings.timers(), now);
        let evidence = self.nodes.entry(id).or_default();
        let last = evidence.report.as_ref();
        if last.is_some_and(|last| last.keeper == report.keeper && last.seq >= report.seq) {
            return false;
        }
        evidence.reported_at = now;
        evidence.closed = false;
        evidence.is_unguarded = false;
        evidence.sends_wal = false;
        evidence.saved = report.saved.take();
        evidence.slowness = if is_only_slow { report.failed.take() } else { None };
        let catalogue = report.catalogue.take();
        evidence.report = Some(report);
        evidence.record_stream(now);
        if let Some(catalogue) = catalogue {
            self.take_catalogue(*catalogue);
        }
        positions::record_positions(self, record, id, last_end, now);
        true
    }

    /// Kept as long as a node runs this version.
    fn take_catalogue(&mut self, catalogue: SettingCatalogue) {
        self.catalogues.insert(catalogue.version.clone(), catalogue.into());
        let run = self.running_versions();
        self.catalogues.retain(|version, _| run.contains(version));
    }

    /// Those of the versions that run, or all while no server does.
    pub(crate) fn catalogues_in_use(&self) -> Vec<&SettingCatalogue> {
        let (run, all) = (self.running_versions(), self.catalogues.values().map(AsRef::as_ref));
        all.filter(|it: &&SettingCatalogue| run.is_empty() || run.contains(&it.version)).collect()
    }

    fn running_versions(&self) -> Vec<String> {
        let reports = self.nodes.values().filter_map(|evidence| evidence.report.as_ref());
        reports.filter_map(|report| report.postgres.version.clone()).collect()
    }

    /// Stores which monitor answers a node, unless that is older than what is stored.
    pub fn take_contact(&mut self, id: NodeId, contact: MonitorContact) {
        let evidence = self.nodes.entry(id).or_default();
        if evidence.contact.as_ref().is_none_or(|known| known.answered_at < contact.answered_at) {
            evidence.contact = Some(contact);
        }
    }

    /// The keeper of a node has started, perhaps at another address. The node is alive, and earlier observations of
    /// it, including those of its peers, no longer count.
    pub fn record_join(&mut self, id: NodeId, now: Millis) {
        let Some(evidence) = self.nodes.get_mut(&id) else { return };
        evidence.keeper = ProbeResult::Answered(now);
        evidence.postgres = ProbeResult::Unknown;
        evidence.peers.clear();
        evidence.rejoined_at = Some(now);
    }

    /// Updates which standbys the primary reports as streaming.
    pub fn track_replicas(&mut self, record: &GroupRecord, now: Millis) {
        let Some(primary) = record.primary else { return };
        let rows = self.report(primary).map(|report| report.replicas.as_slice());
        let streaming = rows.unwrap_or_default().iter().filter(|row| is_streaming(row));
        let streaming: Vec<_> = streaming.map(|row| row.node).collect();
        for id in record.nodes.keys().filter(|id| **id != primary) {
            let evidence = self.nodes.entry(*id).or_default();
            if streaming.contains(id) {
                evidence.absent_since = None;
            } else {
                evidence.absent_since.get_or_insert(now);
            }
        }
    }

    /// Stores the end of a granted lease: no node is promoted with data loss before it (rule 12). A limited lease
    /// that was sent to the primary may not have arrived: see `follow_leases`.
    pub fn record_lease(&mut self, lease: Option<Lease>, now: Millis) {
        match lease {
            Some(Lease::For { ms }) => {
                self.leases_end = self.leases_end.max(now.plus(with_drift(ms)));
            }
            Some(Lease::Unlimited) => self.unlimited_lease = true,
            None => {}
        }
    }

    /// Updates whether the primary may hold an unlimited lease, from the answers that it is known to have received.
    fn follow_leases(&mut self, record: &GroupRecord) {
        self.unlimited_lease = record.may_hold_endless_lease();
    }

    /// Assumes that the previous monitor process granted the longest possible lease just before this instant (rule
    /// 17).
    pub fn assume_leases(&mut self, record: &GroupRecord, now: Millis) {
        self.record_lease(Some(Lease::For { ms: record.longest_lease_ms() }), now);
        self.follow_leases(record);
    }

    /// This monitor begins to decide, after its start or in place of another one (rule 17). What it has observed so far
    /// stays valid. [`Self::reached`] must have the stored positions.
    ///
    /// A follower that the primary's reports did not reach has observed only its own lost connection. So if the primary
    /// has been silent for so long that the previous leader would have noticed, all waiting times begin again.
    pub fn take_over(&mut self, record: &GroupRecord, now: Millis) {
        self.leading_since = now;
        if let Some(primary) = record.primary {
            let heard = self.nodes.get(&primary).map(|evidence| evidence.reported_at);
            let heard = heard.unwrap_or_default().max(self.watching_since);
            if now.since(heard) >= record.settings.node_timeout_ms {
                (self.watching_since, self.phase_since) = (now, now);
            }
        }
        self.assume_leases(record, now);
        self.missing = record.primary.and_then(|id| positions::find_missing(record, self, id));
    }

    /// Adds the positions that another monitor process has stored (rule 11).
    pub fn add_reached(&mut self, stored: &BTreeMap<NodeId, LogPosition>) {
        for (id, position) in stored {
            let known = self.reached.entry(*id).or_insert(*position);
            *known = (*known).max(*position);
        }
    }

    /// A stored decision has replaced the record.
    pub fn follow_decision(&mut self, before: &GroupRecord, record: &GroupRecord, now: Millis) {
        if record.phase != before.phase || record.epoch != before.epoch {
            self.phase_since = now;
        }
        self.follow_overload(before, record, now);
        if before.quarantined && !record.quarantined {
            // The previous monitor may have granted a lease shortly before it was lost.
            self.assume_leases(record, now);
        }
        self.follow_leases(record);
        self.nodes.retain(|id, _| record.nodes.contains_key(id));
    }

    /// Updates the stages of a failover. To be called after each new observation or decision.
    pub fn follow_failover(&mut self, record: &GroupRecord, now: Millis) {
        let mut progress = self.progress;
        match &record.phase {
            GroupPhase::Forming | GroupPhase::Following(_) => {
                progress = FailoverProgress::default();
            }
            GroupPhase::Electing(election) | GroupPhase::Forwarding { election, .. } => {
                if progress.begun_at.is_none() && election.planned {
                    progress.ran_at = Some(now);
                }
                progress.begun_at.get_or_insert(now);
                progress.elected_at = None;
                progress.promoted_at = None;
                let is_proven = covers(&record.specs, &witnesses(record, self));
                progress.sealed_at = is_proven.then(|| progress.sealed_at.unwrap_or(now));
            }
            GroupPhase::Promoting => {
                progress.elected_at.get_or_insert(now);
            }
            GroupPhase::Serving if progress.begun_at.is_some() && !record.is_sync_settled() => {
                progress.promoted_at.get_or_insert(now);
            }
            GroupPhase::Serving => {
                let ran_at = self.primary_ran_at(record).or(progress.ran_at);
                progress = FailoverProgress { ran_at, ..FailoverProgress::default() };
            }
        }
        self.progress = progress;
    }

    fn primary_ran_at(&self, record: &GroupRecord) -> Option<Millis> {
        let evidence = self.nodes.get(&record.primary?)?;
        let report = evidence.report.as_ref().filter(|report| report.postgres.running)?;
        Some(evidence.reported_at.minus(report.silent_ms))
    }
}
