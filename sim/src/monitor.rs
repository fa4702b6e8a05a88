//! The monitor: a durable record, a volatile view, and the real rules. Every decision is checked against the
//! invariants of the record.

mod followers;
mod invariants;
mod proposals;

pub use followers::SimFollower;
pub use invariants::check;
pub use proposals::OpenProposals;

use crate::at;
use crate::ledger::BrokenPromise;
use crate::mutation::monitor::MissingRule;
use crate::orders::OwedOrders;
use crate::random::RandomSource;
use crate::shared_part::WorldPart;
use crate::world::Mutation;
use fsm::group::{GroupDecision, GroupRecord, GroupSnapshot, GroupView, goals, positions};
use fsm::recovery::unknown_assignment;
use fsm::{Millis, rules};
use shared::ids::{Epoch, NodeId};
use shared::lsn::{LogPosition, Lsn};
use shared::report::{Lease, NodeReport, ReportAnswer};

/// The maximum number of decisions without a new observation. More than that means that two rules undo each other.
const ROUNDS: usize = 32;

/// The monitor and its database; of several monitors, the leader.
#[derive(Clone, Debug)]
pub struct SimMonitor {
    /// The durable record.
    pub record: WorldPart<GroupRecord>,
    /// The volatile view.
    pub view: WorldPart<GroupView>,
    /// The decisions whose outcome is open.
    pub proposals: OpenProposals,
    /// The other monitors.
    pub followers: Vec<SimFollower>,
    /// The process is running.
    pub up: bool,
    /// All decisions, each with the old record, if they are collected.
    pub decisions: Option<Vec<(GroupRecord, GroupDecision)>>,
    /// The first broken invariant.
    pub violation: Option<BrokenPromise>,
    /// Elections with accepted data loss that the ledger has not processed yet.
    pub losses: Vec<AcceptedLoss>,
    /// The upgrade whose commits an operator has agreed to give up.
    pub may_lose: Option<u64>,
    /// One-shot commands that have not been carried out.
    pub owed: OwedOrders,
    /// The rule that is switched off, if any.
    pub blind: MissingRule,
    /// The record was changed outside the monitor, or lost.
    pub tampered: bool,
    /// How often a node was assigned to a standby.
    pub cascaded: usize,
    /// The highest known end of any log, even if a mutation ignores it.
    pub furthest: Lsn,
}

/// An election with accepted data loss.
#[derive(Clone, Debug)]
pub struct AcceptedLoss {
    /// Commits of earlier epochs are not given up.
    pub since: Epoch,
    /// The new epoch.
    pub epoch: Epoch,
    /// The previous primary.
    pub old: Option<NodeId>,
    /// The nodes on whose logs the decision was based, each with its known end.
    pub witnesses: Vec<(NodeId, LogPosition)>,
}

impl SimMonitor {
    /// A monitor that has not been started.
    pub fn new(record: GroupRecord) -> Self {
        Self {
            record: WorldPart::new(record),
            view: WorldPart::default(),
            proposals: OpenProposals::default(),
            followers: Vec::new(),
            up: false,
            decisions: None,
            violation: None,
            losses: Vec::new(),
            may_lose: None,
            owed: OwedOrders::default(),
            blind: MissingRule::default(),
            tampered: false,
            cascaded: 0,
            furthest: Lsn(0),
        }
    }

    /// Starts the process, without any observations.
    pub fn start(&mut self, now: u64) {
        let lease = self.record.settings.timers().lease_ms;
        let reached = self.view.reached.clone();
        self.view =
            WorldPart::new(GroupView { reached, ..GroupView::starting(Millis(now), lease) });
        self.lead(now);
    }

    /// Takes over with the present view. It sends nothing before its ticket is durable.
    pub fn lead(&mut self, now: u64) {
        if !self.forgets_leases() {
            self.view.change().take_over(&self.record, Millis(now));
        }
        if self.blind.mutation == Mutation::MistakesPredecessor {
            self.view_mut().leading_since = Millis(0);
        }
        self.up = true;
        self.proposals.is_awaited = false;
        let mut decision = self.record.monitor_started(at(now));
        let next = &mut decision.record;
        if self.blind.mutation == Mutation::ReusesNumbers {
            next.ticket = self.record.ticket.next();
            next.next_generation = self.record.next_generation;
        }
        if matches!(self.blind.mutation, Mutation::ReusesNumbers | Mutation::OldRecord) {
            next.skipped.clear();
        }
        self.commit(decision, now);
    }

    fn forgets_leases(&self) -> bool {
        self.blind.mutation == Mutation::ForgetsLeases
    }

    /// The record, for a change outside the monitor.
    pub fn record_mut(&mut self) -> &mut GroupRecord {
        self.tampered = true;
        // The positions are in the same store, so they are as old as the record.
        self.view_mut().reached.clear();
        self.furthest = Lsn(0);
        self.record.change()
    }

    /// The group as the monitor observes it.
    pub fn snapshot(&self, now: u64) -> GroupSnapshot<'_> {
        GroupSnapshot::new(&self.record, &self.view, at(now))
    }

    /// The view, for a change.
    pub fn view_mut(&mut self) -> &mut GroupView {
        self.view.change()
    }

    /// Receives a report; `false` if it is refused, for example because it is from a second keeper process.
    pub fn handle_report(&mut self, id: NodeId, mut report: NodeReport, now: u64) -> bool {
        self.blind.hear(&self.record, id, &mut report);
        if is_rejected(&self.snapshot(now), id, &report) {
            return false;
        }
        let record = self.record.clone();
        // Otherwise a restored node would have to reach its earlier position.
        let forgets =
            matches!(self.blind.mutation, Mutation::ForgetsPositions | Mutation::TrustsBackups);
        let view = self.view_mut();
        view.handle_report(&record, id, report, Millis(now));
        let furthest = view.reached.values().map(|reached| reached.lsn).max();
        if forgets {
            view.reached.clear();
            view.missing = None;
        }
        self.furthest = self.furthest.max(furthest.unwrap_or_default());
        true
    }

    /// Makes all decisions that are due.
    pub fn advance(&mut self, now: u64, random: &mut RandomSource) {
        if !self.up {
            return;
        }
        let record = self.record.clone();
        if record.primary.is_some() {
            self.view_mut().track_replicas(&record, Millis(now));
        }
        let timers = self.record.settings.timers();
        self.view_mut().detect_isolation(&timers, Millis(now));
        if self.blind.mutation != Mutation::JudgesProcesses {
            self.view_mut().track_service(&record, at(now));
        }
        let mut reasons = Vec::new();
        for _ in 0..ROUNDS {
            if self.proposals.is_awaited {
                return;
            }
            let Some(decision) = self.step(now, random.draw()) else { return };
            reasons = decision.events.iter().map(|event| event.reason.clone()).collect();
            self.propose(decision, now);
        }
        self.accuse(format!(
            "not settled after {ROUNDS} decisions in a row, the last: {reasons:?}"
        ));
    }

    fn step(&mut self, now: u64, tie_break: u64) -> Option<GroupDecision> {
        if self.blind.mutation == Mutation::None {
            rules::step(&self.snapshot(now), tie_break)
        } else {
            self.blind.step(&self.record, &self.view, now, tie_break)
        }
    }

    /// Stores a decision, after checking that it is valid.
    pub fn commit(&mut self, decision: GroupDecision, now: u64) {
        if let Err(why) = check(&self.record, &decision)
            && self.blind.is_checked()
        {
            self.accuse(why);
        }
        if let Err(why) = self.owed.note(&self.record, &decision.record) {
            self.accuse(why);
        }
        // The monitor would recover from this, but without a change from outside it must not happen.
        if decision.events.iter().any(|event| event.rule == "record-is-old") && !self.tampered {
            self.accuse("the record is older than what keepers know".to_owned());
        }
        let rollback = self.record.versions.at(shared::upgrade::UpgradeStage::RollingBack);
        if rollback.is_none_or(|upgrade| self.may_lose == Some(upgrade.id)) {
            self.losses.extend(loss(&self.record, &decision));
        }
        self.cascaded += decision.events.iter().filter(|event| event.rule == "cascaded").count();
        let next = decision.record.clone();
        if let Some(decisions) = &mut self.decisions {
            decisions.push((GroupRecord::clone(&self.record), decision));
        }
        let was_unlimited = self.view.unlimited_lease;
        self.view.change().follow_decision(&self.record, &next, Millis(now));
        if self.forgets_leases() {
            self.view_mut().unlimited_lease = was_unlimited;
        }
        self.record = WorldPart::new(next);
        for follower in &mut self.followers {
            follower.unapplied.push_back(self.record.clone());
        }
        let group = self.snapshot(now);
        let without = group.ids().find(|id| group.assignment(*id).is_none());
        if let Some(id) = without {
            self.accuse(format!("no goal for node {id}"));
        }
    }

    fn accuse(&mut self, why: String) {
        self.violation.get_or_insert(BrokenPromise::Record(why));
    }

    /// The answer to a report.
    pub fn answer(&mut self, id: NodeId, nonce: u64, now: u64) -> Option<ReportAnswer> {
        let record = self.told_record();
        // The decision for a quarantine may still be open.
        let is_old = self.proposals.is_awaited && unknown_assignment(record, &self.view).is_some();
        if is_old || record.quarantined || record.nodes.get(&id).is_some_and(|node| node.absent) {
            return None;
        }
        let assignment = GroupSnapshot::new(record, &self.view, at(now)).assignment(id)?;
        let (lease, revision) = (goals::lease(record, id), record.revision);
        let acknowledged = positions::acknowledged(record, &self.view);
        if lease.is_some() {
            self.view_mut().record_lease(lease, Millis(now));
        }
        if self.forgets_leases() && matches!(lease, Some(Lease::For { .. })) {
            self.view_mut().unlimited_lease = false;
        }
        Some(ReportAnswer {
            nonce,
            revision,
            assignment: assignment.into(),
            lease,
            flushed: Vec::new(),
            acknowledged,
            awaits_standbys: self.view.awaits_standbys,
            keeps_primary: self.snapshot(now).keeps_primary(),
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
        })
    }
}

/// Whether a report is from an unknown node, or from a second keeper process.
fn is_rejected(group: &GroupSnapshot<'_>, id: NodeId, report: &NodeReport) -> bool {
    let is_duplicate = group.view.nodes.get(&id).is_some_and(|evidence| {
        let is_other = evidence.report.as_ref().is_some_and(|last| last.keeper != report.keeper);
        let age = group.now.mono.since(evidence.reported_at);
        is_other && !evidence.closed && age <= group.timers.fresh_report_ms()
    });
    is_duplicate || group.node(id).is_none()
}

/// The data loss that an election recorded.
fn loss(before: &GroupRecord, decision: &GroupDecision) -> Option<AcceptedLoss> {
    let event = decision.events.iter().find(|event| event.rule == "elected")?;
    // An accepted timeline has an epoch of its own. What the other witnesses have after its fork is given up.
    let is_on_timeline = decision.record.epoch > before.epoch.next();
    if !is_on_timeline {
        event.evidence.get("given_up").filter(|given_up| !given_up.is_null())?;
    }
    let counts = |id: &NodeId| !is_on_timeline || decision.record.primary == Some(*id);
    let named = event.evidence.get("witnesses")?.as_object()?;
    let witnesses = before.nodes.iter().filter(|(id, _)| counts(id)).filter_map(|(id, node)| {
        let position = named.get(node.name.as_str())?.clone();
        Some((*id, serde_json::from_value(position).ok()?))
    });
    let (epoch, old) = (decision.record.epoch, before.primary);
    let rollback = before.versions.at(shared::upgrade::UpgradeStage::RollingBack);
    let since = rollback.and_then(|it| before.lineage.epoch_of(it.timeline)).unwrap_or_default();
    Some(AcceptedLoss { epoch, since, old, witnesses: witnesses.collect() })
}
