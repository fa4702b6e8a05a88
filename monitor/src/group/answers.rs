//! Held reports: when they are answered, and with what.
//!
//! A report is answered at once if the keeper does not have the node's present assignment. Otherwise it is answered
//! when the assignment changes, or at the deadline, which renews the lease. The revision in an answer is the one at
//! which the assignment last changed; the keeper sends it back.
//!
//! An answer that is due also waits until a majority of the monitors has confirmed the leader since the report arrived
//! (docs/internals/safety.md, rule 15). Usually a heartbeat has done that while the report was held.

use super::TaskContext;
use super::command::{IncomingReport, ReportHold, ReportRefused, ReportReply};
use crate::leadership::ConfirmedLead;
use crate::secret;
use fsm::group::foreign_slots::shared_slots;
use fsm::group::{GroupPhase, GroupRecord, GroupSnapshot, GroupView, goals, join, positions};
use fsm::recovery::unknown_assignment;
use fsm::{Millis, Now};
use shared::goal::Assignment;
use shared::ids::{NodeId, Revision};
use shared::lsn::Lsn;
use shared::report::{ArchivedLog, NodeReport, ReportAnswer, TaggedAssignment};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The rejected process retries continually; one log message in ten seconds is enough.
const COMPLAINT_INTERVAL_MS: u64 = 10_000;

/// The answer for a node.
struct AnswerContent {
    assignment: Arc<Assignment>,
    tag: u64,
    /// What it was made from; `None`: the record has changed since.
    terms: Option<goals::ObservedTerms>,
    /// The record's revision at the last change.
    since: Revision,
    /// It has been sent to the keeper process that reports at present.
    delivered: bool,
}

struct HeldReport {
    nonce: u64,
    revision: Revision,
    hold: ReportHold,
    reply: oneshot::Sender<ReportReply>,
}

/// The answers of a group.
#[derive(Default)]
pub(super) struct HeldAnswers {
    contents: BTreeMap<NodeId, AnswerContent>,
    held: BTreeMap<NodeId, HeldReport>,
    /// Reports that are answered as soon as possible, such as those that a newer one has replaced.
    due: Vec<(NodeId, HeldReport)>,
    /// When a second keeper process was last logged.
    complained: Option<Millis>,
    /// The keepers are asked for missing catalogues.
    pub(super) requests_catalogue: bool,
    /// The number of the newest requested check.
    pub(super) check: Option<u64>,
}

impl HeldAnswers {
    /// Accepts a report to be answered later, or rejects it. Returns it if it is the newest.
    pub(super) fn admit(
        &mut self,
        record: &GroupRecord,
        view: &GroupView,
        incoming: IncomingReport,
        now: Millis,
    ) -> Option<Box<NodeReport>> {
        let IncomingReport { node, secret, report, hold, reply } = incoming;
        if let Some(refused) = refusal(record, node, &secret, &report) {
            // Only the leader has assignments. The record of a follower may lack the newest process.
            if refused == ReportRefused::Duplicate
                && !self.contents.is_empty()
                && self.complained.is_none_or(|at| now.since(at) > COMPLAINT_INTERVAL_MS)
            {
                self.complained = Some(now);
                tracing::warn!(
                    formation.id = %record.formation,
                    node.id = node.0,
                    "rejected a second keeper process that reports for node {node}: is its state directory in use twice?"
                );
            }
            // The keeper may have closed the connection.
            drop(reply.send(Err(refused)));
            return None;
        }
        let known = view.report(node);
        if known.is_none_or(|known| known.keeper != report.keeper)
            && let Some(contents) = self.contents.get_mut(&node)
        {
            contents.delivered = false;
        }
        let late = known.is_some_and(|k| k.keeper == report.keeper && k.seq >= report.seq);
        self.due.retain(|(_, held)| !held.reply.is_closed());
        let held = HeldReport { nonce: report.nonce, revision: report.revision, hold, reply };
        if late {
            self.due.push((node, held));
            return None;
        }
        if let Some(older) = self.held.insert(node, held) {
            self.due.push((node, older));
        }
        Some(report)
    }

    pub(super) fn record_changed(&mut self) {
        for contents in self.contents.values_mut() {
            contents.terms = None;
        }
    }

    /// Updates the assignments.
    pub(super) fn refresh(&mut self, group: &GroupSnapshot<'_>, context: &TaskContext) {
        self.contents.retain(|id, _| group.node(*id).is_some());
        for id in group.ids() {
            if !self.requests_catalogue
                && group.report(id).is_some_and(|it| group.view.wants_catalogue(it))
            {
                self.requests_catalogue = context.catalogues.requests.take(group.now.mono);
            }
            let (terms, known) = (Some(group.observed_terms(id)), self.contents.get_mut(&id));
            if known.as_ref().is_some_and(|known| known.terms == terms) {
                continue;
            }
            let Some(assignment) = group.assignment(id).map(Arc::new) else { continue };
            if let Some(same) = known.filter(|known| known.assignment == assignment) {
                same.terms = terms;
            } else {
                let (tag, since) = (rand::random(), group.record.revision);
                self.contents
                    .insert(id, AnswerContent { assignment, tag, terms, since, delivered: false });
            }
        }
    }

    /// Sends the answers that are due.
    pub(super) fn answer(
        &mut self,
        record: &GroupRecord,
        view: &mut GroupView,
        confirmed: ConfirmedLead,
        now: Millis,
    ) {
        // This also holds while the quarantine is still being stored.
        let quarantined = record.quarantined || unknown_assignment(record, view).is_some();
        // Answers that are nearly due are sent together, so that the next reports of the group need one turn.
        let is_time = self.next_deadline().is_some_and(|deadline| deadline <= now);
        let soon = now.plus(record.settings.timers().report_interval_ms / 2);
        let due: Vec<_> = self
            .held
            .iter()
            .filter(|(id, held)| {
                held.hold.deadline <= now
                    || is_time && held.hold.known.is_some() && held.hold.deadline <= soon
                    || self.is_urgent(**id, held)
                    || quarantined
                    || gets_no_orders(record, **id)
            })
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            if let Some(held) = self.held.remove(&id) {
                self.due.push((id, held));
            }
        }
        for (id, held) in std::mem::take(&mut self.due) {
            if !confirmed.covers(held.hold.arrived) {
                self.due.push((id, held));
                continue;
            }
            let reply = if quarantined {
                Err(ReportRefused::Quarantine)
            } else {
                self.reply(record, view, (id, &held), now)
            };
            // The keeper may have closed the connection; it gets the answer when it reports again.
            if held.reply.send(reply).is_ok()
                && let Some(contents) = self.contents.get_mut(&id)
            {
                contents.delivered = true;
            }
        }
    }

    /// Makes all answers due, because the process is shutting down.
    pub(super) fn release_all(&mut self) {
        self.due.extend(std::mem::take(&mut self.held));
    }

    /// Ends the reports that a follower may hold no longer.
    pub(super) fn refuse_as_follower(&mut self, now: Millis) {
        let ended = self.held.extract_if(.., |_, held| held.hold.follower_deadline <= now);
        for (_, held) in self.due.drain(..).chain(ended) {
            drop(held.reply.send(Err(ReportRefused::NotLeader)));
        }
        self.contents.clear();
    }

    /// The arrival of the oldest report whose answer is due.
    pub(super) fn oldest_due(&self) -> Option<Instant> {
        self.due.iter().map(|(_, held)| held.hold.arrived).min()
    }

    /// When the next answer is due.
    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.held.values().map(|held| held.hold.deadline).min()
    }

    fn is_urgent(&self, id: NodeId, held: &HeldReport) -> bool {
        self.contents.get(&id).is_none_or(|contents| {
            let has_other = held.hold.known.is_some_and(|tag| tag != contents.tag);
            !contents.delivered || has_other || held.revision < contents.since
        })
    }

    fn reply(
        &self,
        record: &GroupRecord,
        view: &mut GroupView,
        (id, held): (NodeId, &HeldReport),
        now: Millis,
    ) -> ReportReply {
        if gets_no_orders(record, id) {
            return Err(ReportRefused::Quarantine);
        }
        let contents = self.contents.get(&id).ok_or(ReportRefused::Dropped)?;
        let lease = goals::lease(record, id);
        view.record_lease(lease, now);
        let group = GroupSnapshot::new(record, view, Now { mono: now, wall: crate::clock::wall() });
        let (tag, report) = (contents.tag, view.report(id));
        let whole = (held.hold.known != Some(tag)).then(|| Arc::clone(&contents.assignment));
        Ok(Box::new(ReportAnswer {
            nonce: held.nonce,
            revision: contents.since,
            assignment: TaggedAssignment { tag, whole },
            lease,
            flushed: flushed(record, view, id),
            acknowledged: positions::acknowledged(record, view),
            awaits_standbys: view.awaits_standbys,
            keeps_primary: group.keeps_primary(),
            sync_members: sync_members(record),
            monitors: Vec::new(),
            report_to: Vec::new(),
            authority: None,
            renews_certificate: report.is_some_and(|report| has_moved(record, id, report)),
            wants_catalogue: self.requests_catalogue
                && report.is_some_and(|it| view.wants_catalogue(it)),
            archived: archived(record, view),
            archiver: record.primary.and_then(|id| view.report(id)?.readiness.as_ref()?.archiver),
            stretches: contents.assignment.goal.follows().is_some()
                && record.phase == GroupPhase::Serving
                && record.operation.is_none(),
            slots: shared_slots(record, view),
            check: self.check,
            monitor_rank: None,
            needed_tokens: None,
            passwords: None,
        }))
    }
}

/// Whether this node's accepted assignment must be received before the monitor sends it another.
fn gets_no_orders(record: &GroupRecord, id: NodeId) -> bool {
    record.nodes.get(&id).is_some_and(|node| node.absent)
}

/// Whether the node's certificate has a former address, of the node or of the load balancer.
fn has_moved(record: &GroupRecord, id: NodeId, report: &NodeReport) -> bool {
    let (node, certificate) = (record.nodes.get(&id), report.certificate.as_ref());
    let Some((node, certificate)) = node.zip(certificate) else { return false };
    node.host != certificate.host
        || certificate.names != record.settings.platform.certificate_names
        || certificate.balancer.as_ref() != record.settings.balancer_host()
}

/// Why a report is rejected.
fn refusal(
    record: &GroupRecord,
    node: NodeId,
    given: &str,
    report: &NodeReport,
) -> Option<ReportRefused> {
    let known = match record.nodes.get(&node) {
        Some(known) if !known.secret.is_empty() => known,
        None if join::was_dropped(record, node, given) => return Some(ReportRefused::Dropped),
        Some(_) | None => return Some(ReportRefused::Unknown),
    };
    if !secret::equal(given, &known.secret) {
        return Some(ReportRefused::Secret);
    }
    join::is_superseded(known, report).then_some(ReportRefused::Duplicate)
}

/// The members of the sync set in force.
fn sync_members(record: &GroupRecord) -> Vec<NodeId> {
    record.confirmed_spec().map_or_default(|spec| spec.standbys.iter().copied().collect())
}

/// What the primary has archived, or what the leader of a standby cluster has found in the archive.
fn archived(record: &GroupRecord, view: &GroupView) -> ArchivedLog {
    let leader = record.standby_cluster().and_then(|cluster| cluster.leader);
    let report = record.primary.or(leader).and_then(|source| view.report(source));
    report.and_then(|report| report.archive.as_ref()).map_or_default(|archive| archive.archived)
}

/// Up to which location the other nodes have flushed the WAL.
fn flushed(record: &GroupRecord, view: &GroupView, id: NodeId) -> Vec<(NodeId, Lsn)> {
    let others = record.nodes.keys().copied().filter(|other| *other != id);
    others.filter_map(|other| Some((other, view.report(other)?.postgres.lsn?))).collect()
}
