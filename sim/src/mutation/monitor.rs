//! A monitor without one of its rules. This module changes what the monitor receives and observes, and the decisions
//! of `fsm`, whose code stays unchanged.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a mutation stands where it acts, and nothing else happens there without it"
)]

use crate::at;
use crate::world::Mutation;
use fsm::group::record::{ElectionKind, GroupPhase};
use fsm::group::{GroupDecision, GroupRecord, GroupSnapshot, GroupView};
use fsm::{Millis, rules};
use shared::ids::{Epoch, Gen, NodeId, TimelineId};
use shared::lsn::LogPosition;
use shared::report::{DataState, NodeReport, SealedLog};
use shared::spec::SyncSpec;
use std::collections::{BTreeMap, BTreeSet};

/// How old the data is on which a monitor decides that reads its record twice.
const STALE_MS: u64 = 150;

/// The rule that is switched off, and the state that a monitor without it needs.
#[derive(Clone, Debug, Default)]
pub struct MissingRule {
    /// The mutation.
    pub mutation: Mutation,
    seals: BTreeMap<NodeId, SealedLog>,
    specs: BTreeMap<Gen, SyncSpec>,
    elected: Option<(Epoch, LogPosition)>,
    read: Option<(u64, GroupRecord, GroupView)>,
}

impl MissingRule {
    /// Whether decisions must be valid. For some mutations an invalid decision is expected, and the test is about its
    /// effect.
    pub fn is_checked(&self) -> bool {
        !matches!(
            self.mutation,
            Mutation::PlainTimelines
                | Mutation::StaleView
                | Mutation::DropInherited
                | Mutation::AppliesAnyRevision
        )
    }

    /// Changes a report to what the monitor believes.
    pub fn hear(&mut self, record: &GroupRecord, id: NodeId, report: &mut NodeReport) {
        match self.mutation {
            Mutation::OldSeals => {
                let sealed = report.sealed.filter(|sealed| sealed.position.is_some());
                self.seals.extend(sealed.map(|sealed| (id, sealed)));
            }
            Mutation::NoGenerations => {
                self.specs.extend(record.specs.iter().map(|spec| (spec.generation, spec.clone())));
                if let (Some(in_force), Some(newest)) = (&mut report.in_force, record.newest_spec())
                {
                    let known = self.specs.get(&in_force.generation);
                    if known.is_some_and(|known| known.same_terms(newest)) {
                        in_force.generation = newest.generation;
                    }
                }
            }
            Mutation::OldRecord => {
                if let Some(accepted) = report.accepted.as_mut() {
                    let newest = record.newest_spec().map_or(Gen(0), |spec| spec.generation);
                    accepted.order.ticket = accepted.order.ticket.min(record.ticket);
                    accepted.order.generation = accepted.order.generation.min(newest);
                    accepted.epoch = accepted.epoch.min(record.epoch);
                }
            }
            // A primary that reports counts as alive, even without data.
            Mutation::EmptyIsAlive if record.primary == Some(id) => {
                if matches!(report.data, DataState::Empty | DataState::Rebuilding) {
                    report.data = crate::world::present();
                    report.postgres.running = true;
                }
            }
            _ => {}
        }
    }

    /// Makes the next decision.
    pub fn step(
        &mut self,
        record: &GroupRecord,
        view: &GroupView,
        now: u64,
        tie_break: u64,
    ) -> Option<GroupDecision> {
        if self.mutation == Mutation::StaleView {
            return self.step_as_of_before(record, view, now, tie_break);
        }
        if let Some(step) = super::upgrade::step_without(self.mutation, record) {
            return step(record, view, now, tie_break);
        }
        let seen = self.see(record, view);
        if let Some(believed) = self.believe(record) {
            let decision = rules::step(&GroupSnapshot::new(&believed, &seen, at(now)), tie_break);
            let elects = |decision: &GroupDecision| decision.record.phase != record.phase;
            if let Some(mut decision) = decision.filter(elects) {
                restore(record, &mut decision.record);
                return Some(decision);
            }
        }
        let mut decision = rules::step(&GroupSnapshot::new(record, &seen, at(now)), tie_break)?;
        if !self.allows(record, &seen, &decision.record) {
            return None;
        }
        if decision.record.epoch > record.epoch {
            self.elect(&mut decision.record, &seen);
        }
        if self.mutation == Mutation::CountsCascaded {
            count_cascaded(record, &mut decision.record);
        }
        Some(decision)
    }

    /// A decision based on old data, which overwrites every decision made since.
    fn step_as_of_before(
        &mut self,
        record: &GroupRecord,
        view: &GroupView,
        now: u64,
        tie_break: u64,
    ) -> Option<GroupDecision> {
        let fresh = self.read.take_if(|(since, ..)| now.saturating_sub(*since) < STALE_MS);
        let (since, old, seen) = fresh.unwrap_or_else(|| (now, record.clone(), view.clone()));
        let decision = rules::step(&GroupSnapshot::new(&old, &seen, at(now)), tie_break);
        self.read = decision.is_none().then_some((since, old, seen));
        let mut decision = decision?;
        decision.record.revision = record.revision.next();
        Some(decision)
    }

    /// The record on which elections are decided, if it is not the real one.
    fn believe(&self, record: &GroupRecord) -> Option<GroupRecord> {
        let electing = matches!(
            record.phase,
            GroupPhase::Serving | GroupPhase::Electing(_) | GroupPhase::Forwarding { .. }
        );
        if !electing {
            return None;
        }
        let mut believed = record.clone();
        match self.mutation {
            Mutation::IgnoreCovers => believed.specs.clear(),
            Mutation::IgnorePending => {
                let confirmed = |spec: &SyncSpec| Some(spec.generation) <= record.confirmed;
                let last = record.specs.iter().rposition(confirmed);
                believed.specs.truncate(last.unwrap_or(0) + 1);
            }
            Mutation::ZeroPriority if record.nodes.len() == 2 => {
                for node in believed.nodes.values_mut() {
                    node.preferences.candidate_priority =
                        node.preferences.candidate_priority.max(1);
                }
            }
            Mutation::NoPause => believed.paused = None,
            Mutation::Unfenced => match &mut believed.phase {
                GroupPhase::Electing(election) | GroupPhase::Forwarding { election, .. } => {
                    let (ElectionKind::WithLoss(loss) | ElectionKind::OnTimeline(_, loss)) =
                        &mut election.kind
                    else {
                        return None;
                    };
                    loss.fenced = true;
                }
                _ => return None,
            },
            _ => return None,
        }
        Some(believed)
    }

    /// Changes the view to what the monitor believes.
    fn see(&self, record: &GroupRecord, view: &GroupView) -> GroupView {
        let mut view = view.clone();
        if self.mutation == Mutation::NoLeaseWait {
            view.leases_end = Millis(0);
        }
        let ticket = record.ticket;
        let nodes = record.nodes.keys();
        let furthest = nodes.filter_map(|id| view.sealed_position(*id, ticket)).max();
        for (id, evidence) in &mut view.nodes {
            let Some(report) = evidence.report.as_mut() else { continue };
            let present = report.sealed.filter(|sealed| sealed.ticket == ticket);
            match (self.mutation, present) {
                (Mutation::NoPositions, Some(sealed)) => {
                    let position = sealed.position.and(furthest);
                    report.sealed = Some(SealedLog { position, ..sealed });
                }
                (Mutation::OnPathOnly, Some(sealed)) => {
                    let position = sealed.position.filter(|position| !self.left(*position));
                    report.sealed = Some(SealedLog { position, ..sealed });
                }
                (Mutation::OldSeals, None) => {
                    let old = self.seals.get(id).and_then(|sealed| sealed.position);
                    let sealed = old.map(|old| SealedLog { ticket, position: Some(old) });
                    report.sealed = sealed.or(report.sealed);
                }
                (Mutation::Unsealed, None) => {
                    let position = position_of(record, report);
                    let sealed = position.map(|_| SealedLog { ticket, position });
                    report.sealed = sealed.or(report.sealed);
                }
                _ => {}
            }
        }
        view
    }

    /// Whether a log continues after the position at which the newest epoch was decided to begin.
    fn left(&self, position: LogPosition) -> bool {
        self.elected
            .is_some_and(|(epoch, start)| position.epoch < epoch && position.lsn > start.lsn)
    }

    /// Whether the monitor with this mutation would make the decision.
    fn allows(&self, record: &GroupRecord, view: &GroupView, decided: &GroupRecord) -> bool {
        match self.mutation {
            Mutation::OwnWitnesses if decided.epoch > record.epoch => {
                let sealed = fsm::group::election::witnesses(record, view);
                let sealed: BTreeSet<_> = sealed.keys().copied().collect();
                let lossy = record.phase.election().is_some_and(|e| e.loss().is_some());
                lossy || record.specs.iter().all(|spec| spec.is_covered_by(&sealed))
            }
            Mutation::OnePending => {
                let pending = |spec: &&SyncSpec| {
                    spec.epoch == record.epoch && Some(spec.generation) > record.confirmed
                };
                let more =
                    decided.epoch == record.epoch && decided.specs.len() > record.specs.len();
                !more || record.specs.iter().find(pending).is_none()
            }
            _ => true,
        }
    }

    /// Changes a decision that begins an epoch.
    fn elect(&mut self, decided: &mut GroupRecord, view: &GroupView) {
        let primary = decided.primary;
        match self.mutation {
            Mutation::PlainTimelines => {
                let own = primary.and_then(|id| view.report(id)?.postgres.timeline);
                if let (Some(own), Some(entry)) = (own, decided.lineage.0.last_mut()) {
                    // The number that PostgreSQL would choose itself.
                    entry.timeline = TimelineId(own.0 + 1);
                }
            }
            // With the position that the monitor believes, the keeper would refuse, and give way to the next node.
            Mutation::NoPositions => {
                decided.elected_at = None;
                if let Some(entry) = decided.lineage.0.last_mut() {
                    entry.elected_at = None;
                }
            }
            Mutation::DropInherited => {
                let older = decided.specs.len().saturating_sub(1);
                decided.specs.drain(..older);
            }
            Mutation::OnPathOnly => {
                let sealed = primary.and_then(|id| view.report(id)?.sealed?.position);
                self.elected = sealed.map(|position| (decided.epoch, position));
            }
            _ => {}
        }
    }
}

/// Adds every node that is allowed in the sync set to each new one.
fn count_cascaded(before: &GroupRecord, decided: &mut GroupRecord) {
    let cascaded = |(id, node): (&NodeId, &fsm::group::record::NodeRecord)| {
        (node.preferences.replication_quorum && node.cascade.upstream.is_some()).then_some(*id)
    };
    let more: Vec<_> = decided.nodes.iter().filter_map(cascaded).collect();
    let new = decided.specs.iter_mut().filter(|spec| spec.generation >= before.next_generation);
    for spec in new.filter(|spec| !spec.is_asynchronous()) {
        spec.standbys.extend(more.iter().copied());
    }
}

/// Removes what the monitor only believed, so that it is not stored.
fn restore(record: &GroupRecord, decided: &mut GroupRecord) {
    let new = std::mem::take(&mut decided.specs).into_iter();
    let new = new.filter(|spec| spec.generation >= record.next_generation);
    decided.paused.clone_from(&record.paused);
    decided.specs = record.specs.iter().cloned().chain(new).collect();
    for (id, node) in &mut decided.nodes {
        if let Some(before) = record.nodes.get(id) {
            node.preferences.candidate_priority = before.preferences.candidate_priority;
        }
    }
}

/// The end of a node's log by its newest report, whether the node is sealed or not.
fn position_of(record: &GroupRecord, report: &NodeReport) -> Option<LogPosition> {
    let epoch = record.lineage.epoch_of(report.postgres.timeline?)?;
    Some(LogPosition { epoch, lsn: report.postgres.lsn? })
}
