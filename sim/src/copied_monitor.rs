//! Two monitors with copies of one record: the monitor's directory was copied to another host, and the old monitor
//! was started again before all nodes were attached to the new one.
//!
//! Each node communicates only with the monitor to which it is attached. Both monitors have the same network address
//! ([`crate::world::MONITOR`]) and the same clock. During its turn, the second monitor takes the place of the first
//! in the simulation, so no other code has to distinguish them.

use crate::monitor::SimMonitor;
use crate::world::{Mutation, SimWorld, WorldMessage};
use fsm::Millis;
use fsm::group::record::OtherMonitor;
use fsm::group::view::MonitorContact;
use shared::ids::{Epoch, NodeId};
use std::collections::BTreeSet;

/// The second monitor.
#[derive(Clone, Debug)]
pub struct SecondMonitor {
    /// The monitor; during its turn, this is the first one.
    pub monitor: SimMonitor,
    /// The nodes that are attached to it.
    pub nodes: BTreeSet<NodeId>,
}

impl SimWorld {
    /// Stops the monitor, copies its directory, and starts both monitors.
    pub fn copy_monitor(&mut self) {
        let now = self.monitor_now();
        // Messages in its sockets are lost.
        self.messages.clear();
        // The records of the two monitors are expected to differ.
        self.monitor.tampered = true;
        let mut monitor = self.monitor.clone();
        monitor.start(now);
        self.monitor.start(now);
        self.second = Some(Box::new(SecondMonitor { monitor, nodes: BTreeSet::new() }));
        self.say(|| "a copy of the monitor is started beside it".to_owned());
    }

    /// An operator attaches a node to the second monitor, or to the first again.
    pub fn attach(&mut self, id: NodeId, to_second: bool) {
        let Some(second) = &mut self.second else { return };
        if to_second {
            second.nodes.insert(id);
        } else {
            second.nodes.remove(&id);
        }
        // Pending calls are aborted.
        let is_of = |message: &WorldMessage| match message {
            WorldMessage::Report(from, _) => *from == id,
            WorldMessage::Answer { to, .. } => *to == id,
        };
        self.messages.retain(|message| !is_of(message));
        self.late.retain(|message| !is_of(message));
        if let Some(keeper) = self.machines.get_mut(id).and_then(|machine| machine.keeper.as_mut())
        {
            keeper.calls.clear();
        }
        self.say(|| format!("node {id} is attached to the second monitor: {to_second}"));
    }

    /// Runs an action with the monitor of this node in the place of the first one.
    pub fn with_monitor_of<T>(&mut self, id: NodeId, act: impl FnOnce(&mut Self) -> T) -> T {
        let is_of_second = self.second.as_ref().is_some_and(|second| second.nodes.contains(&id));
        if is_of_second { self.with_second(act) } else { act(self) }
    }

    /// Runs an action with the second monitor in the place of the first one.
    pub fn with_second<T>(&mut self, act: impl FnOnce(&mut Self) -> T) -> T {
        self.swap();
        let done = act(self);
        self.swap();
        done
    }

    fn swap(&mut self) {
        if let Some(second) = &mut self.second {
            std::mem::swap(&mut self.monitor, &mut second.monitor);
            let all: BTreeSet<_> = self.machines.keys().copied().collect();
            second.nodes = all.difference(&second.nodes).copied().collect();
        }
    }

    /// What a keeper reports about its monitor if it is reachable.
    pub(crate) fn contact(&self, id: NodeId, is_reached: bool) -> Option<MonitorContact> {
        if !is_reached {
            return None;
        }
        let sent = self.answered.get(&id)?;
        if self.mutation == Mutation::IgnoresOtherMonitors {
            return None;
        }
        let persisted = self.machines.get(id)?.persisted.as_ref();
        let monitor = OtherMonitor {
            urls: Vec::new(),
            attached: false,
            epoch: persisted.map_or(Epoch(0), |persisted| persisted.assignment.epoch),
        };
        Some(MonitorContact { answered_at: Millis(self.clock.read(*sent)), monitor })
    }
}
