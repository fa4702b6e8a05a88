//! Several monitors with one log of decisions (docs/internals/testing.md, "Several monitors"). Keepers report to all of
//! them, and only the leader decides. The consensus on the log is taken as correct: a new leader has every committed
//! entry, and a replaced one neither commits anything nor is acknowledged by a majority.

use super::{SimMonitor, is_rejected};
use crate::at;
use crate::machine::{HostClock, SimMachine};
use crate::shared_part::WorldPart;
use crate::world::{MONITOR, Mutation, SimWorld, WorldMessage};
use fsm::Millis;
use fsm::group::view::ProbeResult;
use fsm::group::{GroupRecord, GroupSnapshot, GroupView};
use shared::ids::NodeId;
use shared::report::NodeReport;
use std::collections::{BTreeSet, VecDeque};

/// A monitor that does not lead.
#[derive(Clone, Debug)]
pub struct SimFollower {
    /// The nodes that it does not reach.
    pub cut: BTreeSet<NodeId>,
    /// It was the leader and has not noticed its replacement. These keepers call only it, for as long as it answers.
    pub callers: BTreeSet<NodeId>,
    /// The committed entries that are not in its tables yet.
    pub(super) unapplied: VecDeque<WorldPart<GroupRecord>>,
    record: WorldPart<GroupRecord>,
    view: WorldPart<GroupView>,
    clock: HostClock,
}

impl SimFollower {
    /// A process that has just started on this record.
    fn new(record: WorldPart<GroupRecord>, clock: HostClock, now: u64) -> Self {
        let lease_ms = record.settings.timers().lease_ms;
        let view = WorldPart::new(GroupView::starting(Millis(clock.read(now)), lease_ms));
        let (cut, callers) = (BTreeSet::new(), BTreeSet::new());
        Self { cut, callers, unapplied: VecDeque::new(), record, view, clock }
    }

    /// Applies the next entry; `false` if there is none.
    fn apply(&mut self, now: u64) -> bool {
        let Some(next) = self.unapplied.pop_front() else { return false };
        self.view.change().follow_decision(&self.record, &next, Millis(self.clock.read(now)));
        self.record = next;
        true
    }

    fn handle_report(&mut self, id: NodeId, report: &NodeReport, now: u64) {
        let now = at(self.clock.read(now));
        let group = GroupSnapshot::new(&self.record, &self.view, now);
        if self.cut.contains(&id) || is_rejected(&group, id, report) {
            return;
        }
        let view = self.view.change();
        view.handle_report(&self.record, id, report.clone(), now.mono);
        view.track_replicas(&self.record, now.mono);
    }

    /// Probes the PostgreSQL of a silent primary.
    fn watch(&mut self, answers: impl Fn(NodeId) -> bool, now: u64) {
        let timers = self.record.settings.timers();
        let now = Millis(self.clock.read(now));
        let watched = self.view.primary_to_watch(&timers, now);
        if let Some(id) = watched.filter(|id| !self.cut.contains(id) && answers(*id)) {
            let view = self.view.change();
            view.nodes.entry(id).or_default().postgres = ProbeResult::Answered(now);
            view.detect_isolation(&timers, now);
        }
    }

    /// What it would answer as the leader.
    fn answer(&self, to: NodeId, report: &NodeReport, now: u64) -> Option<WorldMessage> {
        let mut monitor = SimMonitor::new(GroupRecord::clone(&self.record));
        monitor.view = self.view.clone();
        let answer = Box::new(monitor.answer(to, report.nonce, self.clock.read(now))?);
        Some(WorldMessage::Answer { to, keeper: report.keeper.clone(), seq: report.seq, answer })
    }
}

impl SimWorld {
    /// Two more monitors join, each with its own clock.
    pub fn add_followers(&mut self) {
        for _ in 0..2 {
            let (rate, offset) = (955 + self.random.below(91), self.random.below(1_000_000));
            let clock = HostClock { rate, offset, ..HostClock::default() };
            let follower = SimFollower::new(self.monitor.record.clone(), clock, self.now);
            self.monitor.followers.push(follower);
        }
    }

    /// A follower becomes the leader, with what it has observed. The old leader takes its place in the list.
    pub fn change_leader(&mut self, index: usize) {
        let ids = self.ids();
        let mut old = SimFollower::new(self.monitor.record.clone(), self.clock, self.now);
        old.cut = ids.iter().copied().filter(|id| self.cut.contains(&(MONITOR, *id))).collect();
        if self.is_watched() {
            old.view = self.monitor.view.clone();
        }
        let Some(place) = self.monitor.followers.get_mut(index) else { return };
        let mut new = std::mem::replace(place, old);
        while self.mutation != Mutation::LeadsUnapplied && new.apply(self.now) {}
        // The positions of the logs are entries too: a follower may have missed the reports.
        if self.mutation != Mutation::OwnPositions {
            new.view.change().add_reached(&self.monitor.view.reached);
        }
        for id in ids {
            self.set_cut(MONITOR, id, new.cut.contains(&id));
        }
        (self.monitor.record, self.monitor.view) = (new.record, new.view);
        (self.clock, self.frozen_since) = (new.clock, None);
        self.say(|| format!("follower {index} takes over, cut from {:?}", new.cut));
        self.monitor.lead(self.monitor_now());
    }

    /// The leader is cut off from the other monitors, and replaced. These keepers continue to call it.
    pub fn depose_leader(&mut self, index: usize, callers: &[NodeId]) {
        self.change_leader(index);
        if let Some(old) = self.monitor.followers.get_mut(index) {
            old.callers.extend(callers.iter().filter(|id| !old.cut.contains(id)));
        }
    }

    /// The host of the leader and of this node is cut off from all others.
    pub fn isolate_with_leader(&mut self, index: usize, id: NodeId) {
        self.depose_leader(index, &[id]);
        for other in self.ids().into_iter().filter(|other| *other != id).chain([MONITOR]) {
            self.set_cut(id, other, true);
        }
        self.say(|| format!("node {id} is cut off with the old leader"));
    }

    /// The followers receive a report. Returns whether it is sent to the leader too.
    pub(crate) fn report_to_followers(&mut self, from: NodeId, report: &NodeReport) -> bool {
        let followers = &mut self.monitor.followers;
        let Some(deposed) = followers.iter_mut().find(|it| it.callers.contains(&from)) else {
            for follower in followers {
                follower.handle_report(from, report, self.now);
            }
            return true;
        };
        deposed.handle_report(from, report, self.now);
        if self.mutation == Mutation::AnswersUnproven {
            self.messages.extend(deposed.answer(from, report, self.now));
        } else {
            // No majority acknowledges it, so its answer is an error, and the keeper turns to the others.
            deposed.callers.remove(&from);
        }
        false
    }

    /// Whether an answer can reach a node.
    pub(crate) fn is_answered(&self, id: NodeId) -> bool {
        let calls_deposed = self.monitor.followers.iter().any(|it| it.callers.contains(&id));
        calls_deposed || self.reaches(MONITOR, id)
    }

    /// Each follower watches the primary, and now and then applies an entry.
    pub fn followers_turn(&mut self) {
        for follower in &mut self.monitor.followers {
            follower.watch(|id| self.machines.get(id).is_some_and(SimMachine::is_ready), self.now);
            if follower.callers.is_empty() && self.random.one_in(20) {
                follower.apply(self.now);
            }
        }
    }

    /// All monitors reach each other and all nodes.
    pub(crate) fn mend_followers(&mut self) {
        for follower in &mut self.monitor.followers {
            follower.cut.clear();
            follower.callers.clear();
        }
    }
}
