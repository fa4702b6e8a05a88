//! `setup undo`: servers continue without their keepers. Whether one may is the real decision.

use crate::ledger::BrokenPromise;
use crate::machine::SimMachine;
use crate::node;
use crate::world::SimWorld;
use fsm::node::release::{ConfiguredRole, ReleaseFacts};
use fsm::node::{LocalData, PostmasterState, plan};
use shared::api::OperatorAction;
use shared::goal::NodeGoal;
use shared::ids::NodeId;

impl SimWorld {
    /// One attempt of `setup undo` on a host. That of the primary comes first.
    pub fn undo(&mut self, id: NodeId) {
        let Some(primary) = self.monitor.record.primary else { return };
        if id == primary {
            self.ask(&OperatorAction::WayBack { on: true });
        }
        let is_due = id == primary || self.is_released(primary);
        if !is_due || !self.monitor.record.is_on_way_back() || !self.may_release(id) {
            return;
        }
        self.end_keeper(id);
        self.say(|| format!("node {id} is released"));
        let Some(machine) = self.machines.get_mut(id) else { return };
        machine.is_released = true;
        if !self.works_alone(id) {
            self.ledger.accuse(BrokenPromise::Stuck(format!("node {id} needs its keeper")));
        }
    }

    /// Whether `setup undo` has succeeded on a host.
    pub fn is_released(&self, id: NodeId) -> bool {
        self.machines.get(id).is_some_and(|machine| machine.is_released)
    }

    /// `resume --force`. The operator switches off the released hosts, and later starts them with their keepers.
    pub(crate) fn end_way_back(&mut self) {
        let released: Vec<_> = self.ids().into_iter().filter(|id| self.is_released(*id)).collect();
        for id in &released {
            self.crash_host(*id);
        }
        self.monitor_turn();
        self.ask(&OperatorAction::WayBack { on: false });
        for id in released {
            if let Some(machine) = self.machines.get_mut(id) {
                machine.is_released = false;
            }
            self.restart(id);
        }
    }

    fn may_release(&self, id: NodeId) -> bool {
        let Some(machine) = self.machines.get(id).filter(|machine| machine.is_kept()) else {
            return false;
        };
        let persisted = machine.persisted.as_ref();
        let plan = plan(&machine.view, persisted);
        let report = machine.describe(&plan, machine.time(self.now), self.mutation);
        let role = machine.configured_role();
        ReleaseFacts { persisted, report: report.as_ref(), role, needs_stream: true }
            .check()
            .is_ok()
    }

    /// By the simulated servers, not by what a keeper has observed of them.
    fn works_alone(&self, id: NodeId) -> bool {
        let Some(machine) = self.machines.get(id) else { return false };
        let goal = machine.persisted.as_ref().map(|persisted| &persisted.assignment.goal);
        if goal == Some(&NodeGoal::Maintenance) {
            return true;
        }
        if self.monitor.record.primary == Some(id) {
            return machine.is_writable()
                && machine.server.spec.as_ref() == self.monitor.record.specs.last();
        }
        !machine.is_writable()
            && machine.server.receiver.is_some()
            && machine.view.file.upstream.is_some()
    }
}

impl SimMachine {
    /// The operator starts a released server that is down.
    pub(crate) fn start_as_configured(&mut self) {
        if self.view.process == PostmasterState::Stopped {
            let is_standby = self.has_standby_signal();
            node::start(&mut self.view, is_standby);
            self.server.spec.clone_from(&self.view.file.spec);
            self.server.waiting_from = self.log.records().len();
        }
    }

    fn has_standby_signal(&self) -> bool {
        matches!(self.view.data, LocalData::Present { standby_signal: true, .. })
    }

    fn configured_role(&self) -> ConfiguredRole {
        let file = &self.view.file;
        match self.has_standby_signal() {
            _ if self.view.process == PostmasterState::Stopped => ConfiguredRole::Stopped,
            true if file.upstream.is_none() => ConfiguredRole::SealedStandby,
            true => ConfiguredRole::Standby,
            false if file.spec.is_none() => ConfiguredRole::BlockedPrimary,
            false => ConfiguredRole::Primary,
        }
    }
}
