//! The counterexamples of `docs/internals/safety.md` that random walks rarely reach, step by step. With the rule no
//! promise is broken, and without it one is. No primary is ever fenced here, since P1 and P2 must not depend on that.
//!
//! In all counterexamples, A is the first primary, in epoch 1, under `ANY 1 (B,C)` unless said otherwise. B and C are
//! standbys, #n is WAL record n, and R is the set of witnesses. "Loss" means that an operator has accepted loss.
//!
//! C12 needs no rule, since P2 is worded for it: B flushes #0, replies, and is sealed. C is promoted. A was paused,
//! wakes up, reads the reply from its socket and sends `COMMIT` to its client. #0 is on C and nothing is lost, but two
//! nodes have acknowledged commits.

use fsm::group::GroupPhase;
use shared::api::OperatorAction;
use shared::ids::NodeId;
use shared::settings::GroupSettings;
use sim::ledger::BrokenPromise;
use sim::world::{MONITOR, WorldMessage};
use sim::{Mutation, SimWorld, WalkPlan, walk};

/// More rounds than any test here needs, including timers.
const ROUNDS: usize = 800;

/// A primary `a` and its standbys, which have all records.
pub struct SimStage {
    pub world: SimWorld,
    pub a: NodeId,
    standbys: Vec<NodeId>,
}

impl SimStage {
    fn new(nodes: u64, mutation: Mutation) -> Self {
        Self::with(nodes, 1, mutation)
    }

    pub fn with(nodes: u64, required: u32, mutation: Mutation) -> Self {
        let number_sync_standbys = Some(required);
        let settings = GroupSettings { number_sync_standbys, ..WalkPlan::new(nodes).settings };
        let mut world = WalkPlan { settings, mutation, ..WalkPlan::new(nodes) }.world(1);
        walk::converge(&mut world).unwrap();
        let a = walk::settled(&world).unwrap();
        let standbys = world.ids().into_iter().filter(|id| *id != a).collect();
        Self { world, a, standbys }
    }

    /// A group of three with its two standbys; the first would win an election.
    pub fn of_three(mutation: Mutation) -> (Self, NodeId, NodeId) {
        let mut stage = Self::new(3, mutation);
        let (b, c) = (stage.standbys[0], stage.standbys[1]);
        stage.set(b, "candidate-priority", "90");
        (stage, b, c)
    }

    pub fn set(&mut self, id: NodeId, key: &str, value: &str) {
        let node = self.world.monitor.record.nodes[&id].name.clone();
        self.world.ask(&OperatorAction::SetNode {
            node,
            key: key.to_owned(),
            value: value.to_owned(),
        });
    }

    pub fn set_formation(&mut self, key: &str, value: &str) {
        let (key, value) = (key.to_owned(), value.to_owned());
        self.world.ask(&OperatorAction::SetFormation { key, value, force: false });
    }

    /// The monitor cannot reach the primary, and an operator requests a failover. (Standbys that reach the primary
    /// would prevent an automatic one.)
    pub fn replace_unheard(&mut self) {
        self.world.set_cut(self.a, MONITOR, true);
        self.world.ask(&OperatorAction::Failover { allow_data_loss: false, fenced: false });
    }

    /// These nodes act and all others are paused, while time advances.
    pub fn act(&mut self, ids: &[NodeId]) {
        for id in ids {
            drop(self.world.keeper_turn(*id));
            self.world.postgres_turn(*id);
        }
        self.deliver();
        self.world.monitor_turn();
        self.world.now += 10;
    }

    fn deliver(&mut self) {
        while !self.world.messages.is_empty() {
            self.world.deliver();
        }
    }

    /// Lets these nodes act until the condition holds, or a limit is reached.
    pub fn act_until(&mut self, ids: &[NodeId], so: impl Fn(&SimWorld) -> bool) {
        for _ in 0..ROUNDS {
            if so(&self.world) {
                return;
            }
            self.act(ids);
        }
    }

    /// Copies of the messages of a keeper's turn: its report, and the answer to it.
    fn copies(&mut self, id: NodeId) -> (WorldMessage, WorldMessage) {
        // Earlier messages are delivered first.
        self.deliver();
        self.world.now += 1000;
        drop(self.world.keeper_turn(id));
        let report = self.world.messages.last().unwrap().clone();
        assert!(matches!(report, WorldMessage::Report(..)), "{report:?}");
        self.world.deliver();
        let answer = self.world.messages.last().unwrap().clone();
        assert!(matches!(answer, WorldMessage::Answer { .. }), "{answer:?}");
        self.deliver();
        (report, answer)
    }

    /// A copy of an answer to a keeper. The other keepers report too, so that none is silent after the time for it.
    fn copy_of_answer(&mut self, id: NodeId) -> WorldMessage {
        let (_, answer) = self.copies(id);
        self.act(&self.world.ids());
        answer
    }

    /// Delivers one of these messages.
    fn receive(&mut self, message: WorldMessage) {
        assert!(self.world.messages.is_empty());
        self.world.messages.push(message);
        self.world.deliver();
    }

    /// A client writes on the primary, and a standby receives the record.
    pub fn write(&mut self, primary: NodeId, standby: NodeId) {
        self.world.write(primary);
        for _ in 0..4 {
            self.world.postgres_turn(standby);
        }
        self.world.postgres_turn(primary);
    }

    /// The monitor had not stored the positions of the logs when it ended, so rule 11 is no second defence.
    fn forget_positions(&mut self) {
        self.world.monitor.view_mut().reached.clear();
    }

    /// The violation, if any, when only these nodes are left.
    pub fn left(mut self, ids: &[NodeId]) -> Option<BrokenPromise> {
        self.leave(ids);
        self.world.violation()
    }

    fn leave(&mut self, ids: &[NodeId]) {
        for id in self.world.ids().into_iter().filter(|id| !ids.contains(id)) {
            self.world.crash_host(id);
        }
        for _ in 0..ROUNDS {
            self.act(ids);
        }
    }
}

/// Whether a node serves as the primary of this epoch.
pub fn serves(world: &SimWorld, id: NodeId, epoch: u64) -> bool {
    world.monitor.record.epoch.0 == epoch && world.machines.get(id).unwrap().is_writable()
}

fn epoch(world: &SimWorld) -> u64 {
    world.monitor.record.epoch.0
}

/// Checks that there is no violation with all rules, and one without this rule.
pub fn shows(script: impl Fn(Mutation) -> Option<BrokenPromise>, mutation: Mutation) {
    assert_eq!(script(Mutation::None), None);
    let found = script(mutation);
    let unsafe_ =
        matches!(found, Some(BrokenPromise::Lost { .. } | BrokenPromise::TwoWriters { .. }));
    assert!(unsafe_, "{mutation}: {found:?}");
}

/// C3: "follow A" is delayed, and C receives it after B has been elected.
#[test]
fn assignments_are_ordered() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        let late = stage.copy_of_answer(c);
        stage.replace_unheard();
        stage.act_until(&[b, c], |world| epoch(world) == 2);
        stage.act_until(&[b], |world| serves(world, b, 2));
        assert!(serves(&stage.world, b, 2));
        stage.receive(late);
        for _ in 0..8 {
            drop(stage.world.keeper_turn(c));
            stage.world.postgres_turn(c);
        }
        stage.world.messages.clear();
        stage.write(a, c);
        stage.world.violation()
    };
    shows(script, Mutation::Unordered);
}

/// C4: {B} became {B, C} and will become {B} again. A late copy of the first report "{B} is in force" is accepted as
/// the confirmation of the third spec.
#[test]
fn generations_are_compared() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let (a, all) = (stage.a, [stage.a, b, c]);
        let quorum = |stage: &mut SimStage, on: &str| stage.set(c, "replication-quorum", on);
        quorum(&mut stage, "false");
        stage.act_until(&all, |world| walk::settled(world).is_some());
        let (late, _) = stage.copies(a);
        quorum(&mut stage, "true");
        stage.act_until(&all, |world| walk::settled(world).is_some());
        quorum(&mut stage, "false");
        // A monitor that had received the newer reports would recognize this one as late.
        stage.world.crash_monitor(true);
        stage.receive(late);
        stage.world.messages.clear();
        stage.write(a, c);
        stage.left(&[b])
    };
    shows(script, Mutation::NoGenerations);
}

/// C5: A returns with records that no other node has, and its position, which is after that of B, counts.
#[test]
fn a_prefix_is_proved_before_connecting() {
    let script = |mutation| {
        let mut stage = SimStage::new(2, mutation);
        let (a, b) = (stage.a, stage.standbys[0]);
        for _ in 0..20 {
            stage.world.write(a);
        }
        stage.world.crash_host(a);
        stage.act_until(&[b], |world| serves(world, b, 2));
        stage.world.restart(a);
        for _ in 0..40 {
            stage.act(&[a, b]);
        }
        stage.world.write(b);
        stage.world.postgres_turn(b);
        stage.forget_positions();
        stage.left(&[a])
    };
    shows(script, Mutation::NoPrefixCheck);
}

/// C9: A is permanently lost, and so is B, which replaced it, before B's spec was confirmed. C has all records that
/// either of them acknowledged, but is only one of the two nodes that covered A's spec.
#[test]
fn a_later_epoch_stands_for_the_specs_before_it() {
    let is_saved = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        stage.world.crash_host(stage.a);
        stage.act_until(&[b, c], |world| {
            serves(world, b, 2) && world.monitor.record.phase == GroupPhase::Serving
        });
        // Reports of B are lost from here on.
        stage.world.set_cut(b, MONITOR, true);
        stage.act_until(&[b, c], |world| {
            let log = |id| &world.machines.get(id).unwrap().log;
            log(c).timeline() == log(b).timeline()
        });
        assert_eq!(stage.world.monitor.record.specs.len(), 2);
        stage.leave(&[c]);
        assert_eq!(stage.world.violation(), None);
        serves(&stage.world, c, 3)
    };
    assert!(is_saved(Mutation::None));
    assert!(!is_saved(Mutation::OwnWitnesses));
}

/// C15: B has the commit, loses its disk, and is copied from C, which lacks the commit.
#[test]
fn copies_are_made_from_the_primary_only() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        stage.write(a, b);
        stage.world.wipe(b, false);
        stage.world.restart(b);
        stage.act_until(&[b], |world| world.machines.get(b).unwrap().has_data());
        assert!(stage.world.machines.get(b).unwrap().has_data());
        stage.left(&[b, c])
    };
    shows(script, Mutation::CloneFromAny);
}

/// C17: B has lost its disk and its keeper's state, and receives an answer to the previous process. It says to follow
/// A, the primary of the previous epoch, which still runs.
#[test]
fn a_keeper_without_state_acts_on_answers_to_itself_only() {
    let script = |mutation| {
        let mut stage = SimStage::new(3, mutation);
        let (a, b, c) = (stage.a, stage.standbys[0], stage.standbys[1]);
        stage.set(c, "candidate-priority", "90");
        let late = stage.copy_of_answer(b);
        stage.replace_unheard();
        stage.world.set_cut(a, c, true);
        stage.act_until(&[b, c], |world| serves(world, c, 2) && is_in_force(world, c));
        stage.write(c, b);
        stage.world.wipe(b, true);
        stage.world.restart(b);
        stage.forget_positions();
        // The monitor cannot reach B until B has made its copy.
        stage.receive(late);
        for _ in 0..12 {
            drop(stage.world.keeper_turn(b));
            stage.world.postgres_turn(b);
            stage.world.messages.clear();
        }
        stage.world.cut.clear();
        stage.left(&[a, b])
    };
    shows(script, Mutation::NoNonce);
}

/// Whether the spec of this primary is in force.
pub fn is_in_force(world: &SimWorld, primary: NodeId) -> bool {
    world.monitor.record.is_sync_settled() && world.monitor.record.primary == Some(primary)
}

/// C19: the replay of C is blocked, so its walreceiver continues to acknowledge after C was assigned to disconnect.
#[test]
fn a_seal_is_reported_when_its_signs_are_there() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        stage.world.machines.get_mut(c).unwrap().replay_stuck = true;
        stage.replace_unheard();
        stage.act_until(&[b, c], |world| serves(world, b, 2));
        assert!(serves(&stage.world, b, 2));
        stage.write(a, c);
        stage.world.violation()
    };
    shows(script, Mutation::EarlySeal);
}

/// C is connected, and far behind. The sync set becomes {C}.
#[test]
fn a_standby_counts_when_it_has_passed_the_barrier() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        stage.set(c, "replication-quorum", "false");
        stage.act_until(&[a, b, c], |world| walk::settled(world).is_some());
        stage.write(a, b);
        stage.set(c, "replication-quorum", "true");
        stage.set(b, "replication-quorum", "false");
        for _ in 0..20 {
            stage.act(&[a, b]);
        }
        stage.left(&[c])
    };
    shows(script, Mutation::CountConnected);
}

/// Rule 14: the monitor's database is set back to before B replaced A, and the monitor is restarted so often that its
/// tickets are new again. B is lost, and A returns.
#[test]
fn an_old_record_decides_nothing() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        let backup = record_of(&stage.world);
        stage.world.crash_host(a);
        stage.act_until(&[b, c], |world| serves(world, b, 2) && is_in_force(world, b));
        stage.write(b, c);
        *stage.world.monitor.record_mut() = backup;
        for _ in 0..20 {
            stage.world.crash_monitor(true);
        }
        stage.world.restart(a);
        stage.leave(&[a, c]);
        stage.write(a, c);
        stage.world.violation()
    };
    shows(script, Mutation::OldRecord);
}

fn record_of(world: &SimWorld) -> fsm::group::GroupRecord {
    fsm::group::GroupRecord::clone(&world.monitor.record)
}

/// C14 and rule 13: A was alone and asynchronous, and was replaced with accepted data loss. It is started again and
/// receives no message about that.
#[test]
fn a_primary_starts_with_a_lease_only() {
    let script = |mutation| {
        let mut stage = SimStage::with(2, 0, mutation);
        let (a, b) = (stage.a, stage.standbys[0]);
        stage.world.crash_host(b);
        stage.act_until(&[a], |world| {
            world.monitor.record.newest_spec().is_some_and(shared::spec::SyncSpec::is_asynchronous)
                && world.monitor.record.is_sync_settled()
        });
        stage.world.crash_host(a);
        stage.world.set_cut(a, MONITOR, true);
        stage.world.restart(b);
        stage.act(&[b]);
        stage.world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: false });
        stage.act_until(&[b], |world| serves(world, b, 2));
        assert!(serves(&stage.world, b, 2));
        stage.world.restart(a);
        // No monitor answers it.
        for _ in 0..20 {
            drop(stage.world.keeper_turn(a));
            stage.world.postgres_turn(a);
            stage.world.pass(10);
        }
        stage.world.write(a);
        stage.world.violation()
    };
    shows(script, Mutation::StartsAlone);
}

/// C20: D streams from the standby W and is ahead of it, with records that no other node has, when W is elected. D
/// receives no message about that. Its position is after what W writes, and it is connected under the name for which
/// W's spec has to wait.
#[test]
fn a_promotion_lets_out_whom_the_standby_had_let_in() {
    let script = |mutation| {
        let mut stage = SimStage::with(4, 2, mutation);
        let (a, [w, d, e]) = (stage.a, [stage.standbys[0], stage.standbys[1], stage.standbys[2]]);
        stage.set(a, "replication-quorum", "false");
        stage.set(w, "candidate-priority", "90");
        let name = stage.world.monitor.record.nodes[&w].name.to_string();
        stage.set(d, "replicate-from", &name);
        let is_assigned =
            |world: &SimWorld| world.monitor.record.nodes[&d].cascade.upstream == Some(w);
        stage.act_until(&[a, w, d, e], is_assigned);
        // Only D still streams from A.
        stage.world.set_cut(a, w, true);
        stage.world.set_cut(a, e, true);
        for _ in 0..20 {
            stage.world.write(a);
        }
        (0..8).for_each(|_| stage.world.postgres_turn(d));
        let from = |world: &SimWorld| world.machines.get(d).unwrap().server.receiver.clone();
        stage.act_until(&[d], |world| from(world).is_some_and(|receiver| receiver.from == w));
        assert!(from(&stage.world).is_some_and(|receiver| receiver.from == w));
        stage.world.set_cut(d, MONITOR, true);
        stage.world.crash_host(a);
        stage.act_until(&[w, e], |world| serves(world, w, 2));
        assert!(serves(&stage.world, w, 2));
        for _ in 0..60 {
            stage.act(&[w, e, d]);
        }
        assert!(stage.world.monitor.record.is_sync_member(d));
        stage.write(w, e);
        stage.world.set_cut(d, MONITOR, false);
        stage.forget_positions();
        stage.left(&[d])
    };
    shows(script, Mutation::KeepsOldSlots);
}

/// C10: B is elected and lost before its promotion. A returns with a tail that no standby has.
#[test]
fn who_has_diverged_is_a_witness() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        stage.world.write(a);
        stage.world.crash_host(a);
        stage.act_until(&[b, c], |world| epoch(world) == 2);
        assert_eq!(epoch(&stage.world), 2);
        assert!(!serves(&stage.world, b, 2));
        stage.world.crash_host(b);
        stage.world.restart(a);
        let is_led = |world: &SimWorld| serves(world, a, 3) || serves(world, c, 3);
        stage.act_until(&[a, c], is_led);
        assert_eq!(stage.world.violation(), None);
        is_led(&stage.world)
    };
    assert!(script(Mutation::None));
    assert!(!script(Mutation::OnPathOnly), "the election never ends");
}

/// C37: A acknowledges a commit alone, since its setting was emptied. It is lost before the next barrier.
#[test]
fn an_overridden_sync_set_counts_as_asynchronous() {
    let overridden = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        stage.world.override_sync(a);
        stage.world.write(a);
        stage.world.acknowledge(a);
        (0..20).for_each(|_| stage.act(&[a]));
        (stage, b, c)
    };
    let script = |mutation| {
        let (stage, b, c) = overridden(mutation);
        stage.left(&[b, c])
    };
    shows(script, Mutation::HidesOverride);

    // After the barrier the standbys have the commit, and can replace the primary again.
    let (mut stage, b, c) = overridden(Mutation::None);
    stage.act_until(&[stage.a, b, c], |world| world.monitor.record.is_sync_settled());
    stage.leave(&[b, c]);
    assert!(serves(&stage.world, b, 2));
    assert_eq!(stage.world.violation(), None);
}

/// C38: C is promoted by hand at the place where B is, and takes the same number. It returns as the only witness of B's
/// commits, with a longer log.
#[test]
fn a_timeline_with_the_number_of_an_epoch_is_not_that_epoch() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        stage.world.is_streamed = true;
        stage.act_until(&[a, b, c], |world| world.now % 1000 == 0);
        stage.world.crash_host(a);
        stage.act_until(&[b, c], |world| epoch(world) == 2);
        assert_eq!(stage.world.monitor.record.highest_timeline.0, 2);
        stage.world.promote_by_hand(c);
        (0..20).for_each(|_| stage.world.write(c));
        stage.world.restart(a);
        stage.act_until(&[a, b], |world| world.monitor.record.is_sync_settled());
        stage.write(b, a);
        stage.left(&[a, c])
    };
    shows(script, Mutation::TrustsNumbers);
}

/// C57: only A and B have the last commit. B begins a clone, A is lost, and C returns.
#[test]
fn data_beside_an_abandoned_clone_keep_their_commits() {
    let script = |mutation, has_third: bool, accepts_loss: bool| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        stage.write(a, b);
        let written = stage.world.machines.get(a).unwrap().log.records().to_vec();
        let node = stage.world.monitor.record.nodes[&b].name.clone();
        stage.world.ask(&OperatorAction::Reinit { node });
        stage.world.crash_host(c);
        let clones = |world: &SimWorld| world.machines.get(b).unwrap().job.is_some();
        stage.act_until(&[a, b], clones);
        assert!(clones(&stage.world));
        stage.world.crash_host(a);
        let (left, next) = if has_third { (vec![b, c], c) } else { (vec![b], b) };
        left.iter().filter(|id| **id == c).for_each(|id| stage.world.restart(*id));
        stage.leave(&left);
        if accepts_loss {
            stage.world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: true });
            stage.leave(&left);
        }
        let log = &stage.world.machines.get(next).unwrap().log;
        serves(&stage.world, next, 2) && log.records().starts_with(&written)
    };
    assert!(script(Mutation::None, true, false), "C fetches from B, and needs no operator");
    assert!(script(Mutation::None, false, true), "B is the last node");
    assert!(!script(Mutation::ClonesInPlace, true, true), "the commit is lost");
    assert!(!script(Mutation::ClonesInPlace, false, true), "no node is elected");
}

/// B is to go into maintenance, but A fails before C has the commit that B has acknowledged.
#[test]
fn a_node_on_its_way_into_maintenance_is_a_witness() {
    let (mut stage, b, c) = SimStage::of_three(Mutation::None);
    let a = stage.a;
    stage.write(a, b);
    let node = stage.world.monitor.record.nodes[&b].name.clone();
    stage.world.crash_host(a);
    stage.world.ask(&OperatorAction::Maintenance { node, on: true, allow_failover: false });
    assert!(stage.world.monitor.record.nodes[&b].maintenance);
    stage.leave(&[b, c]);
    assert!(serves(&stage.world, c, 2));
    assert_eq!(stage.world.violation(), None);
}
