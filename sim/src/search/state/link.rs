//! The communication between keepers and the monitor: the pending report of each keeper, the monitor's answer to it,
//! and late answers.

use super::SearchState;
use crate::shared_part::WorldPart;
use crate::world::{MONITOR, Mutation, WorldMessage};
use fsm::Millis;
use fsm::group::goals;
use fsm::group::view::ProbeResult;
use shared::goal::Assignment;
use shared::ids::{NodeId, Revision};
use shared::report::{NodeReport, ReportAnswer};

impl SearchState {
    /// The monitor's current answer to the pending report of this keeper process, and when that report was sent;
    /// `None` if the answer would contain nothing new.
    pub(super) fn answer(&self, node: NodeId) -> Option<(ReportAnswer, u64)> {
        let monitor = &self.world.monitor;
        let keeper = self.world.machines.get(node)?.keeper.as_ref()?;
        let evidence = monitor.view.nodes.get(&node)?;
        let held = evidence.report.as_ref().is_some_and(|report| report.keeper == keeper.name);
        if !held || !monitor.up || !self.world.reaches(MONITOR, node) {
            return None;
        }
        let sent = evidence.reported_at.0;
        let revision = if self.is_joining() { monitor.record.revision } else { Revision(0) };
        let answer: ReportAnswer = ReportAnswer {
            nonce: 0,
            revision,
            // In a search the record is never lost. The backup would only make equal states look different.
            assignment: Assignment {
                backup: None,
                ..monitor.snapshot(self.world.monitor_now()).assignment(node)?
            }
            .into(),
            lease: goals::lease(&monitor.record, node),
            flushed: Vec::new(),
            acknowledged: None,
            awaits_standbys: false,
            keeps_primary: false,
            sync_members: Vec::new(),
            monitors: Vec::new(),
            report_to: Vec::new(),
            authority: None,
            renews_certificate: false,
            wants_catalogue: false,
            stretches: false,
            slots: None,
            archiver: None,
            check: None,
            monitor_rank: None,
            needed_tokens: None,
            passwords: None,
            archived: shared::report::ArchivedLog::default(),
        };
        let mut lease = keeper.lease.clone();
        lease.grant(answer.lease, answer.assignment.order, Millis(sent));
        let is_news = lease != keeper.lease
            || keeper.heard.as_ref() != Some(&answer)
            || keeper.lets_return(sent);
        is_news.then_some((answer, sent))
    }

    pub(super) fn hear(&mut self, node: NodeId, process: &str, answer: ReportAnswer, sent: u64) {
        let unordered = matches!(self.world.mutation, Mutation::Unordered | Mutation::NoNonce);
        let machine = self.world.machines.get_mut(node);
        let keeper = machine.and_then(|machine| machine.keeper.as_mut());
        if let Some(keeper) = keeper.filter(|keeper| keeper.name == process) {
            let older = keeper.heard.as_ref().is_some_and(|heard| answer.is_older_than(heard));
            if !older || unordered {
                keeper.hear(answer, Some(sent));
                // While time does not advance, it is undefined whether the report was sent after a claim. Assuming
                // that it was ends the claim, which is the harder case.
                keeper.granted_at = keeper.granted_at.map(|sent| sent + 1);
            }
        }
    }

    pub(super) fn copy_answer(&mut self, node: NodeId) {
        let keeper = self.world.machines.get(node).and_then(|machine| machine.keeper.as_ref());
        let Some(keeper) = keeper else { return };
        let again = || Some((keeper.heard.clone()?, self.world.now));
        let Some((answer, sent)) = self.answer(node).or_else(again) else { return };
        self.late.insert(node, (keeper.name.clone(), WorldPart::new(answer), sent));
    }

    pub(super) fn deliver_late(&mut self, node: NodeId) {
        let Some((process, answer, sent)) = self.late.remove(&node) else { return };
        let machine = self.world.machines.get(node);
        let present = machine.and_then(|m| m.keeper.as_ref()).map(|keeper| keeper.name.clone());
        // Without a nonce, a process without state accepts an answer to another process.
        let mutation = self.world.mutation;
        let forgetful = machine.is_some_and(|machine| machine.persisted.is_none());
        let taken = mutation == Mutation::Unordered || mutation == Mutation::NoNonce && forgetful;
        let process = if taken { present.unwrap_or(process) } else { process };
        self.hear(node, &process, ReportAnswer::clone(&answer), sent);
    }

    /// A report arrives, and the monitor decides.
    pub(super) fn report(&mut self, node: NodeId, report: &NodeReport) {
        let now = self.world.now;
        if !self.world.reaches(MONITOR, node) || !self.world.monitor.up {
            return;
        }
        if !self.world.monitor.record.nodes.contains_key(&node) {
            self.world.dismiss(node);
            return;
        }
        if !self.world.monitor.handle_report(node, report.clone(), now) {
            return;
        }
        if let Some(evidence) = self.world.monitor.view_mut().nodes.get_mut(&node) {
            // Slightly older than the report.
            evidence.keeper = ProbeResult::Unknown;
            evidence.postgres = ProbeResult::Unknown;
            evidence.peers.clear();
            if let Some(report) = &mut evidence.report {
                report.seq = 0;
            }
        }
        self.world.decide();
    }

    /// Stores the newest reports.
    pub(super) fn collect(&mut self) {
        for message in std::mem::take(&mut self.world.messages) {
            if let WorldMessage::Report(node, report) = message {
                let revision = if self.is_joining() { report.revision } else { Revision(0) };
                let report = NodeReport { seq: 1, nonce: 0, revision, ..*report };
                self.reports.insert(node, WorldPart::new(report));
            }
        }
        for node in self.world.ids() {
            let machine = self.world.machines.get(node);
            let stale = machine.and_then(|m| m.keeper.as_ref()).is_some_and(|k| k.seq > 0);
            if stale
                && let Some(keeper) =
                    self.world.machines.get_mut(node).and_then(|machine| machine.keeper.as_mut())
            {
                keeper.seq = 0;
                keeper.calls.clear();
            }
        }
    }

    /// A keeper process has ended, and its connections are closed.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.reports.remove(&node);
        if !matches!(self.world.mutation, Mutation::Unordered | Mutation::NoNonce) {
            self.late.remove(&node);
        }
    }
}
