//! Held reports: when they are answered, and with what.
//!
//! A report is answered at once if the keeper does not have the node's present assignment. Otherwise it is answered
//! when the assignment changes, or at the deadline, which renews the lease. The revision in an answer is the one at
//! which the assignment last changed; the keeper sends it back.
//!
//! An answer that is due also waits until a majority of the monitors has confirmed the leader since the report arrived
//! (docs/safety.md, rule 15). Usually a heartbeat has done that while the report was held.

use super::command::{IncomingReport, ReportHold, ReportRefused, ReportReply};
use crate::leadership::ConfirmedLead;
use crate::secret;
use fsm::Millis;
use fsm::group::{GroupRecord, GroupSnapshot, GroupView, goals, join};
use fsm::recovery::unknown_assignment;
use shared::goal::Assignment;
use shared::ids::{NodeId, Revision};
use shared::lsn::Lsn;
use shared::report::{ArchivedLog, NodeReport, ReportAnswer};
use std::collections::BTreeMap;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The rejected process retries continually; one log message in ten seconds is enough.
const COMPLAINT_INTERVAL_MS: u64 = 10_000;

/// The answer for a node.
struct AnswerContent {
    assignment: Assignment,
    /// The record's revision at the last change.
    since: Revision,
    /// It has been sent to the keeper process that reports at present.
    delivered: bool,
}

struct HeldReport {
    report: NodeReport,
    hold: ReportHold,
    reply: oneshot::Sender<ReportReply>,
}

/// The answers of a group.
pub(super) struct HeldAnswers {
    contents: BTreeMap<NodeId, AnswerContent>,
    held: BTreeMap<NodeId, HeldReport>,
    /// Reports that are answered as soon as possible, such as those that a newer one has replaced.
    due: Vec<(NodeId, HeldReport)>,
    /// When a second keeper process was last logged.
    complained: Option<Millis>,
}

impl HeldAnswers {
    pub(super) fn new() -> Self {
        Self { contents: BTreeMap::new(), held: BTreeMap::new(), due: Vec::new(), complained: None }
    }

    /// Accepts a report to be answered later, or rejects it.
    pub(super) fn admit(
        &mut self,
        record: &GroupRecord,
        view: &GroupView,
        incoming: Box<IncomingReport>,
        now: Millis,
    ) -> bool {
        let IncomingReport { node, secret, report, hold, reply } = *incoming;
        if let Some(refused) = refusal(record, view, node, (&secret, &report), now) {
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
            return false;
        }
        let known = view.report(node);
        if known.is_none_or(|known| known.keeper != report.keeper)
            && let Some(contents) = self.contents.get_mut(&node)
        {
            contents.delivered = false;
        }
        let late = known.is_some_and(|k| k.keeper == report.keeper && k.seq >= report.seq);
        let held = HeldReport { report, hold, reply };
        if late {
            self.due.push((node, held));
            return false;
        }
        if let Some(older) = self.held.insert(node, held) {
            self.due.push((node, older));
        }
        true
    }

    /// Updates the assignments.
    pub(super) fn refresh(&mut self, group: &GroupSnapshot<'_>) {
        self.contents.retain(|id, _| group.node(*id).is_some());
        for id in group.ids() {
            let Some(assignment) = group.assignment(id) else { continue };
            if self.contents.get(&id).is_none_or(|contents| contents.assignment != assignment) {
                let since = group.record.revision;
                let contents = AnswerContent { assignment, since, delivered: false };
                self.contents.insert(id, contents);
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
        let due: Vec<_> = self
            .held
            .iter()
            .filter(|(id, held)| {
                held.hold.deadline <= now
                    || self.is_news(**id, &held.report)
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
                self.reply(record, view, (id, &held.report), now)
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

    fn is_news(&self, id: NodeId, report: &NodeReport) -> bool {
        self.contents
            .get(&id)
            .is_none_or(|contents| !contents.delivered || report.revision < contents.since)
    }

    fn reply(
        &self,
        record: &GroupRecord,
        view: &mut GroupView,
        (id, report): (NodeId, &NodeReport),
        now: Millis,
    ) -> ReportReply {
        if gets_no_orders(record, id) {
            return Err(ReportRefused::Quarantine);
        }
        let contents = self.contents.get(&id).ok_or(ReportRefused::Dropped)?;
        let lease = goals::lease(record, id);
        view.note_lease(lease, now);
        Ok(Box::new(ReportAnswer {
            nonce: report.nonce,
            revision: contents.since,
            assignment: contents.assignment.clone(),
            lease,
            flushed: flushed(record, view, id),
            sync_members: sync_members(record),
            monitors: Vec::new(),
            report_to: Vec::new(),
            authority: None,
            renews_certificate: has_moved(record, id, report),
            wants_catalogue: view.wants_catalogue(report),
            archived: archived(record, view),
        }))
    }
}

/// Whether this node's accepted assignment must be received before the monitor sends it another.
fn gets_no_orders(record: &GroupRecord, id: NodeId) -> bool {
    record.nodes.get(&id).is_some_and(|node| node.absent)
}

/// Whether the node's certificate has its former address.
fn has_moved(record: &GroupRecord, id: NodeId, report: &NodeReport) -> bool {
    let (node, certificate) = (record.nodes.get(&id), report.certificate.as_ref());
    node.zip(certificate).is_some_and(|(node, certificate)| node.host != certificate.host)
}

/// Why a report is rejected.
fn refusal(
    record: &GroupRecord,
    view: &GroupView,
    node: NodeId,
    (given, report): (&str, &NodeReport),
    now: Millis,
) -> Option<ReportRefused> {
    let known = match record.nodes.get(&node) {
        Some(known) if !known.secret.is_empty() => known,
        None if join::was_dropped(record, node, given) => return Some(ReportRefused::Dropped),
        Some(_) | None => return Some(ReportRefused::Unknown),
    };
    if !secret::equal(given, &known.secret) {
        return Some(ReportRefused::Secret);
    }
    if join::is_superseded(known, report) {
        return Some(ReportRefused::Duplicate);
    }
    if known.process.is_some() {
        return None;
    }
    // Older keepers do not identify their process: the last one that reported counts.
    let evidence = view.nodes.get(&node)?;
    let other = evidence.report.as_ref().filter(|last| last.keeper != report.keeper);
    let fresh = record.settings.timers().fresh_report_ms();
    let alive = !evidence.closed && now.since(evidence.reported_at) <= fresh;
    (other.is_some() && alive).then_some(ReportRefused::Duplicate)
}

/// The members of the sync set in force.
fn sync_members(record: &GroupRecord) -> Vec<NodeId> {
    record.confirmed_spec().map(|spec| spec.standbys.iter().copied().collect()).unwrap_or_default()
}

/// What the primary has archived, or what the leader of a standby cluster has found in the archive.
fn archived(record: &GroupRecord, view: &GroupView) -> ArchivedLog {
    let leader = record.standby_cluster.as_ref().and_then(|cluster| cluster.leader);
    let report = record.primary.or(leader).and_then(|source| view.report(source));
    report
        .and_then(|report| report.archive.as_ref())
        .map(|archive| archive.archived)
        .unwrap_or_default()
}

/// Up to which location the other nodes have flushed the WAL.
fn flushed(record: &GroupRecord, view: &GroupView, id: NodeId) -> Vec<(NodeId, Lsn)> {
    let others = record.nodes.keys().copied().filter(|other| *other != id);
    others.filter_map(|other| Some((other, view.report(other)?.postgres.lsn?))).collect()
}
