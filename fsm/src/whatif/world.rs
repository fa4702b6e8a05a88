//! The simulation for one prediction: copies of the current record and view, some failed nodes, nodes that carry out
//! their assignments, and a clock. It uses the real rules.

use super::node::PredictedGroup;
use crate::group::GroupSnapshot;
use crate::group::goals::lease;
use crate::group::record::{GroupDecision, GroupPhase, GroupRecord};
use crate::group::view::{GroupView, NodeEvidence, ProbeResult};
use crate::{Millis, Now, rules};
use shared::Span;
use shared::api::PredictedStep;
use shared::event::EventKind;
use shared::ids::NodeId;
use shared::settings::GroupTimers;
use std::collections::BTreeSet;

/// A limit above the number of decisions in any valid sequence, in case two rules undo each other.
const DECISIONS: usize = 200;
/// A limit above the number of reports in the longest wait.
const LOOKS: usize = 2000;
/// The minimum number of reports while nothing is decided, whatever the timers are.
const LOOKS_IN_QUIET: u64 = 40;

#[derive(Clone, Debug)]
pub(super) struct PredictedWorld {
    pub(super) record: GroupRecord,
    pub(super) view: GroupView,
    pub(super) now: Now,
    /// The predicted decisions.
    pub(super) steps: Vec<PredictedStep>,
    /// Since when commits have been acknowledged without interruption.
    pub(super) writable_since: Option<Millis>,
    /// The primary before the last election that gave up acknowledged commits.
    pub(super) gave_up: Option<NodeId>,
    began: Millis,
    tie_break: u64,
    living: BTreeSet<NodeId>,
    gone: BTreeSet<NodeId>,
}

impl PredictedWorld {
    /// The current state, in which these nodes have just failed. Other nodes continue to report if they do so now,
    /// and otherwise stay silent.
    pub(super) fn begin(
        group: &GroupSnapshot<'_>,
        gone: &BTreeSet<NodeId>,
        tie_break: u64,
    ) -> Self {
        let living = group.ids().filter(|id| group.is_reporting(*id) && !gone.contains(id));
        Self {
            living: living.collect(),
            gone: gone.clone(),
            record: group.record.clone(),
            view: group.view.clone(),
            now: group.now,
            steps: Vec::new(),
            writable_since: None,
            gave_up: None,
            began: group.now.mono,
            tie_break,
        }
    }

    pub(super) fn snapshot(&self) -> GroupSnapshot<'_> {
        GroupSnapshot::new(&self.record, &self.view, self.now)
    }

    /// Whether a node carries out its assignments.
    pub(super) fn is_living(&self, id: NodeId) -> bool {
        self.living.contains(&id) && self.record.nodes.contains_key(&id)
    }

    /// The time since the start of the simulation.
    pub(super) fn since_began(&self, at: Millis) -> u64 {
        at.since(self.began)
    }

    /// Runs until no further decision follows.
    pub(super) fn run(&mut self) {
        let mut quiet_since = self.now.mono;
        let mut decisions = 0;
        // The request was decided, or a node has failed.
        let mut news = true;
        for _ in 0..LOOKS {
            // All decisions that follow from the current view are made before any node acts.
            while let Some(decision) = rules::step(&self.snapshot(), self.tie_break) {
                self.adopt(decision);
                decisions += 1;
                if decisions == DECISIONS {
                    return;
                }
                news = true;
            }
            if news {
                quiet_since = self.now.mono;
            } else {
                let quiet = self.longest_wait();
                if self.now.mono.since(quiet_since) > quiet {
                    return;
                }
                self.pass(self.tick(quiet));
            }
            news = false;
            self.look();
        }
    }

    /// Makes the decision effective.
    pub(super) fn adopt(&mut self, decision: GroupDecision) {
        let GroupDecision { record, events } = decision;
        if record.phase != self.record.phase || record.epoch != self.record.epoch {
            self.view.phase_since = self.now.mono;
        }
        self.view.nodes.retain(|id, _| record.nodes.contains_key(id));
        let before = std::mem::replace(&mut self.record, record).primary;
        let after_ms = self.since_began(self.now.mono);
        for event in events {
            if event.evidence.get("given_up").is_some_and(|given_up| !given_up.is_null()) {
                self.gave_up = before;
            }
            // A reported node state is not a decision.
            if event.kind != EventKind::NodeState.as_str() {
                let (rule, node, reason) = (event.rule, event.node, event.reason);
                self.steps.push(PredictedStep { after_ms, rule, node, reason });
            }
        }
    }

    /// Every live node carries out its assignment and reports; the monitor evaluates the reports.
    fn look(&mut self) {
        let now = self.now.mono;
        let primary = self.record.primary.filter(|id| self.living.contains(id));
        let others = self.living.iter().copied().filter(|id| Some(*id) != primary);
        // The primary reports a second time, since it then sees which standbys stream from it.
        let turns: Vec<_> = primary.into_iter().chain(others).chain(primary).collect();
        for id in turns {
            self.obey(id);
        }
        let silent: Vec<_> =
            self.record.nodes.keys().copied().filter(|id| !self.living.contains(id)).collect();
        for id in silent {
            let evidence = self.view.nodes.entry(id).or_default();
            stay_silent(evidence, self.gone.contains(&id), now);
        }
        self.view.track_replicas(&self.record, now);
        self.view.detect_isolation(&self.timers(), now);
        self.view.track_service(&self.record, self.now);
        if self.snapshot().is_writable() {
            self.writable_since.get_or_insert(now);
        } else {
            self.writable_since = None;
        }
    }

    fn obey(&mut self, id: NodeId) {
        let (group, living, gone) = (self.snapshot(), &self.living, &self.gone);
        let predicted = PredictedGroup { group, living, gone };
        let Some(report) = predicted.obeyed(id) else { return };
        let evidence = self.view.nodes.entry(id).or_default();
        evidence.report = Some(report);
        evidence.reported_at = self.now.mono;
        evidence.closed = false;
        evidence.record_stream(self.now.mono);
        self.view.record_lease(lease(&self.record, id), self.now.mono);
    }

    fn timers(&self) -> GroupTimers {
        self.record.settings.timers()
    }

    /// The longest time that a rule may wait without any decision: for a monitor that may be cut off, twice the node
    /// timeout.
    fn longest_wait(&self) -> u64 {
        let GroupTimers {
            node_timeout_ms,
            stall_timeout_ms,
            election_grace_ms,
            drain_timeout_ms,
            ..
        } = self.timers();
        let wait = node_timeout_ms.saturating_mul(2).max(stall_timeout_ms).max(election_grace_ms);
        match &self.record.phase {
            GroupPhase::Electing(election) if election.drains() => wait.max(drain_timeout_ms),
            // Rule 12: until no primary can hold a lease any more.
            GroupPhase::Electing(_) | GroupPhase::Forwarding { .. } => {
                wait.max(self.view.leases_end.since(self.now.mono))
            }
            GroupPhase::Forming
            | GroupPhase::Following(_)
            | GroupPhase::Serving
            | GroupPhase::Promoting => wait,
        }
    }

    /// Short enough that a rule fires at about the right time.
    fn tick(&self, quiet: u64) -> u64 {
        let interval = self.timers().report_interval_ms;
        (interval / 2).max(quiet / 400).min((quiet / LOOKS_IN_QUIET).max(1)).max(1)
    }

    fn pass(&mut self, ms: u64) {
        self.now.mono = self.now.mono.plus(ms);
        let span = Span::milliseconds(i64::try_from(ms).unwrap_or(i64::MAX));
        self.now.wall = self.now.wall.checked_add_signed(span).unwrap_or(self.now.wall);
    }
}

/// A node does not report. If it has failed, its probes are not answered either; otherwise their last results are
/// kept.
fn stay_silent(evidence: &mut NodeEvidence, gone: bool, now: Millis) {
    evidence.closed = true;
    if gone {
        evidence.keeper = ProbeResult::Silent(now);
        evidence.postgres = ProbeResult::Silent(now);
        evidence.peers.clear();
        return;
    }
    for probe in [&mut evidence.keeper, &mut evidence.postgres] {
        *probe = renewed(*probe, now);
    }
    for probe in evidence.peers.values_mut() {
        *probe = renewed(*probe, now);
    }
}

fn renewed(probe: ProbeResult, now: Millis) -> ProbeResult {
    match probe {
        ProbeResult::Answered(_) => ProbeResult::Answered(now),
        ProbeResult::Refused(_) => ProbeResult::Refused(now),
        ProbeResult::Silent(_) | ProbeResult::Unknown => ProbeResult::Silent(now),
    }
}
