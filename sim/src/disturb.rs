//! The faults and requests that may happen in a walk.

mod mixes;

pub use mixes::{
    CASCADES, CHANGES, DisturbanceMix, EVERYTHING, LASTING, LOSSES, LOST_RECORDS, MIXES, MONITORS,
    OPERATIONS, OTHER_DATA, PROMOTIONS, REPLACEMENTS, SLOW_STORE, SYNC_CHANGES, UPGRADES, WAY_BACK,
};

use crate::machine::FrozenProcess;
use crate::world::SimWorld;
use shared::api::OperatorAction;
use shared::ids::NodeId;

/// The maximum size of a group.
const MOST_NODES: usize = 7;

/// A fault, or an operator's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    /// PostgreSQL crashes.
    CrashPostgres,
    /// A keeper crashes.
    CrashKeeper,
    /// A host crashes.
    CrashHost,
    /// A host, or its keeper, starts again.
    Restart,
    /// The monitor is killed.
    KillMonitor,
    /// A fault of the store, or of one of several monitors.
    Monitors(MonitorFault),
    /// The monitor's record is lost, and rebuilt from the keepers' saved state.
    LoseRecord,
    /// The connection between two hosts is cut.
    Cut,
    /// The connection between two hosts is restored.
    Mend,
    /// The replay on a standby is blocked.
    HoldReplay,
    /// A port, a link or a disk works only in part, behind a load balancer.
    Impair,
    /// A disk is lost, at most once.
    LoseDisk,
    /// All faults end for a while.
    Recover,
    /// PostgreSQL crashes and cannot be started again.
    FillDisk,
    /// PostgreSQL does not answer.
    FreezePostgres,
    /// A keeper is paused.
    FreezeKeeper,
    /// A host is paused.
    FreezeHost,
    /// The monitor is paused.
    FreezeMonitor,
    /// A paused process or host resumes.
    Thaw,
    /// The wall clock of a host is changed.
    SetWallClock,
    /// WAL is recycled that another node may need.
    RecycleWal,
    /// A standby is promoted outside pgtandem.
    PromoteByHand,
    /// A keeper receives a request to stop.
    Leave,
    /// A machine returns with an empty disk.
    Replace,
    /// A node joins.
    Join,
    /// An operator requests a switchover.
    Switchover,
    /// An operator requests a switchover to a named node.
    SwitchoverTo,
    /// An operator requests the promotion of a named node.
    Promote,
    /// An operator requests a failover.
    Failover,
    /// An operator requests a failover and accepts data loss.
    FailoverWithLoss,
    /// The same, with the old primary fenced.
    FailoverFenced,
    /// Maintenance of a node begins or ends.
    Maintenance,
    /// `number-sync-standbys` is set.
    SetNumber,
    /// A candidate priority is set.
    SetPriority,
    /// A node is excluded from the quorum, or included again.
    SetQuorum,
    /// A node is configured to replicate from another node, or from the primary again.
    SetUpstream,
    /// A node is dropped.
    Drop,
    /// A failed node is dropped by force.
    DropByForce,
    /// An operator requests a restart of PostgreSQL.
    OrderRestart,
    /// An operator requests a new copy of a standby.
    OrderCopy,
    /// A snapshot of a disk is taken.
    TakeSnapshot,
    /// A machine is set back to such a snapshot, at most once.
    SetBack,
    /// A standby is started and written to outside pgtandem, at most once.
    WriteByHand,
    /// An operator begins a major upgrade, or ends one.
    Upgrade(crate::upgrade::UpgradeRequest),
    /// An operator requests any action that needs no other site.
    AnyAction,
    /// An operator runs `setup undo` on a host.
    Undo,
    /// Automatic failover is paused.
    Pause,
    /// Automatic failover is resumed.
    Resume,
}

/// A fault of the store, or of one of several monitors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MonitorFault {
    /// The outcomes of decisions stay open for a while.
    SlowStore,
    /// A follower becomes the leader. A walk with this fault has three monitors.
    Takeover,
    /// The leader is cut off together with a node, and replaced.
    IsolateLeader,
    /// The connection between a follower and a node is cut.
    CutFollower,
}

impl SimWorld {
    /// Makes one random event happen.
    pub fn disturb(&mut self, mix: DisturbanceMix) {
        let ids = self.ids();
        let Some(id) = self.random.pick(&ids) else { return };
        let mut left = self.random.below(mix.iter().map(|(weight, _)| weight).sum());
        for (weight, disturbance) in mix {
            if left < *weight {
                self.happen(*disturbance, id);
                return;
            }
            left -= weight;
        }
    }

    fn happen(&mut self, disturbance: Disturbance, id: NodeId) {
        match disturbance {
            Disturbance::CrashPostgres => self.crash_postgres(id),
            Disturbance::CrashKeeper => self.crash_keeper(id),
            Disturbance::CrashHost if self.random.one_in(4) => self.crash_processes(id),
            Disturbance::CrashHost => self.crash_host(id),
            Disturbance::Restart => self.restart(id),
            Disturbance::KillMonitor => {
                let at_once = self.random.one_in(2);
                self.crash_monitor(at_once);
            }
            Disturbance::Monitors(fault) => self.harm_monitors(fault, id),
            Disturbance::LoseRecord => self.lose_record(),
            Disturbance::Cut => self.cut_something(),
            Disturbance::Mend => self.mend_something(),
            Disturbance::HoldReplay => self.hold_up_replay(id),
            Disturbance::Impair => self.impair_somehow(id),
            Disturbance::LoseDisk => self.lose_disk(id),
            Disturbance::Recover => self.recover(),
            Disturbance::FillDisk => self.fill_disk(id),
            Disturbance::FreezePostgres => self.freeze(id, FrozenProcess::Postgres),
            Disturbance::FreezeKeeper => self.freeze(id, FrozenProcess::Keeper),
            Disturbance::FreezeHost => self.freeze(id, FrozenProcess::Host),
            Disturbance::FreezeMonitor => self.freeze_monitor(),
            Disturbance::Thaw => {
                self.thaw_monitor();
                self.thaw(id);
            }
            Disturbance::SetWallClock => self.set_wall_clock(id),
            Disturbance::RecycleWal => self.recycle_wal(id),
            Disturbance::PromoteByHand => self.promote_by_hand(id),
            Disturbance::TakeSnapshot => self.take_snapshot(id),
            Disturbance::SetBack => self.set_back_something(id),
            Disturbance::WriteByHand => self.write_by_hand(id),
            Disturbance::Leave => self.ask_to_leave(id),
            Disturbance::Join => self.join_another(),
            Disturbance::Replace => self.replace_machine(id),
            Disturbance::Switchover
            | Disturbance::SwitchoverTo
            | Disturbance::Promote
            | Disturbance::Failover
            | Disturbance::FailoverWithLoss
            | Disturbance::FailoverFenced
            | Disturbance::Maintenance
            | Disturbance::SetNumber
            | Disturbance::SetPriority
            | Disturbance::SetQuorum
            | Disturbance::SetUpstream
            | Disturbance::Drop
            | Disturbance::DropByForce
            | Disturbance::OrderRestart
            | Disturbance::OrderCopy => self.request(disturbance, id),
            Disturbance::AnyAction => self.ask_anything(id),
            Disturbance::Undo => self.undo(id),
            Disturbance::Pause => self.ask(&OperatorAction::Pause),
            Disturbance::Resume => self.resume(),
            Disturbance::Upgrade(request) => self.ask_for_upgrade(request),
        }
    }

    fn harm_monitors(&mut self, fault: MonitorFault, id: NodeId) {
        let index = usize::from(self.random.one_in(2));
        match fault {
            MonitorFault::SlowStore => self.monitor.proposals.is_slow = true,
            MonitorFault::Takeover => self.change_leader(index),
            MonitorFault::IsolateLeader => self.isolate_with_leader(index, id),
            MonitorFault::CutFollower => {
                if let Some(follower) = self.monitor.followers.get_mut(index) {
                    follower.cut.insert(id);
                }
            }
        }
    }

    fn join_another(&mut self) {
        if self.is_watched() && self.monitor.record.nodes.len() < MOST_NODES {
            let quorum = !self.random.one_in(3);
            if let Some(id) = self.join(quorum) {
                self.say(|| format!("node {id} joins, in the quorum: {quorum}"));
            }
        }
    }

    fn drop_node(&mut self, node: shared::ids::NodeName, force: bool) {
        self.ask(&OperatorAction::Drop { node, force, destroy: false, fenced: false });
    }

    /// Makes an operator's request.
    fn request(&mut self, disturbance: Disturbance, id: NodeId) {
        let Some(node) = self.name_of(id) else { return };
        let on = self.random.one_in(2);
        let priority = self.random.pick(&["0", "50", "90"]).unwrap_or("50");
        let number = self.random.below(3).to_string();
        let gone = self.machines.get(id).is_some_and(|machine| !machine.up);
        let spare = self.monitor.record.nodes.len() > 2;
        match disturbance {
            Disturbance::Switchover => self.ask(&OperatorAction::Switchover { to: None }),
            Disturbance::SwitchoverTo => self.ask(&OperatorAction::Switchover { to: Some(node) }),
            Disturbance::Promote => self.ask(&OperatorAction::Promote { node }),
            Disturbance::FailoverWithLoss => self.fail_over_with_loss(false),
            Disturbance::FailoverFenced => self.fail_over_with_loss(true),
            Disturbance::Maintenance => {
                self.ask(&OperatorAction::Maintenance { node, on, allow_failover: true });
            }
            Disturbance::SetNumber => self.set_formation("number-sync-standbys", &number),
            Disturbance::SetPriority => self.set_node(id, "candidate-priority", priority),
            Disturbance::SetQuorum => {
                self.set_node(id, "replication-quorum", if on { "true" } else { "false" });
            }
            Disturbance::SetUpstream => self.set_upstream(id),
            Disturbance::Drop if spare => self.drop_node(node, false),
            Disturbance::DropByForce if spare && gone => self.drop_node(node, true),
            Disturbance::OrderRestart => self.ask(&OperatorAction::Restart { node }),
            Disturbance::OrderCopy => self.ask(&OperatorAction::Reinit { node }),
            Disturbance::Failover => {
                self.ask(&OperatorAction::Failover { allow_data_loss: false, fenced: false });
            }
            Disturbance::Drop
            | Disturbance::DropByForce
            | Disturbance::CrashPostgres
            | Disturbance::CrashKeeper
            | Disturbance::CrashHost
            | Disturbance::Restart
            | Disturbance::KillMonitor
            | Disturbance::Monitors(_)
            | Disturbance::LoseRecord
            | Disturbance::Cut
            | Disturbance::Mend
            | Disturbance::HoldReplay
            | Disturbance::Impair
            | Disturbance::LoseDisk
            | Disturbance::Recover
            | Disturbance::FillDisk
            | Disturbance::FreezePostgres
            | Disturbance::FreezeKeeper
            | Disturbance::FreezeHost
            | Disturbance::FreezeMonitor
            | Disturbance::Thaw
            | Disturbance::SetWallClock
            | Disturbance::RecycleWal
            | Disturbance::PromoteByHand
            | Disturbance::TakeSnapshot
            | Disturbance::SetBack
            | Disturbance::WriteByHand
            | Disturbance::Leave
            | Disturbance::Join
            | Disturbance::Replace
            | Disturbance::AnyAction
            | Disturbance::Undo
            | Disturbance::Pause
            | Disturbance::Upgrade(_)
            | Disturbance::Resume => {}
        }
    }
}
