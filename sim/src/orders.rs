//! One-shot commands of operators. Simulated keepers carry them out as the real ones do, and this module checks that
//! none is reported as done too early. It also checks that during a pause no node is promoted without an operator's
//! request.

use crate::machine::SimMachine;
use crate::world::SimWorld;
use fsm::group::record::{GroupPhase, OperationKind, OperationRecord};
use fsm::group::{GroupDecision, GroupRecord};
use fsm::node::PlanStep;
use fsm::node::view::PendingCommand;
use shared::api::OperationOutcome;
use shared::goal::PendingCommands;
use shared::ids::NodeId;
use std::collections::BTreeMap;

/// Commands that no keeper has carried out yet, with the ids of their operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OwedOrders(BTreeMap<NodeId, PendingCommands>);

impl OwedOrders {
    /// Records the commands that a decision begins and ends; an error if it ends one incorrectly.
    pub fn note(&mut self, before: &GroupRecord, after: &GroupRecord) -> Result<(), String> {
        let (old, new) = (before.operation.as_ref(), after.operation.as_ref());
        if old.map(|operation| operation.id) == new.map(|operation| operation.id) {
            return Ok(());
        }
        let ended = old.map_or(Ok(()), |operation| self.end(operation, after));
        let begun =
            new.and_then(|operation| Some((operation, operation.target?, kind(operation)?)));
        if let Some((operation, id, due)) = begun {
            *number(self.0.entry(id).or_default(), due) = operation.id;
        }
        ended
    }

    fn end(&mut self, operation: &OperationRecord, after: &GroupRecord) -> Result<(), String> {
        let Some((id, due)) = operation.target.zip(kind(operation)) else { return Ok(()) };
        let owed = self.0.get_mut(&id).is_some_and(|orders| *number(orders, due) > 0);
        self.settle(id, due);
        let result = after.finished.iter().rfind(|result| result.id == operation.id);
        if owed && result.is_some_and(|result| result.outcome == OperationOutcome::Done) {
            return Err(format!("{due:?} of node {id} is called done, and was not carried out"));
        }
        Ok(())
    }

    fn settle(&mut self, id: NodeId, due: PendingCommand) {
        if let Some(orders) = self.0.get_mut(&id) {
            *number(orders, due) = 0;
            if *orders == PendingCommands::default() {
                self.0.remove(&id);
            }
        }
    }

    /// A keeper has carried out all commands of this kind up to this one.
    fn carry_out(&mut self, id: NodeId, due: PendingCommand, done: u64) {
        if self.0.get_mut(&id).is_some_and(|orders| *number(orders, due) <= done) {
            self.settle(id, due);
        }
    }
}

fn kind(operation: &OperationRecord) -> Option<PendingCommand> {
    match operation.kind {
        OperationKind::Restart => Some(PendingCommand::Restart),
        OperationKind::Reinit => Some(PendingCommand::Copy),
        OperationKind::Switchover
        | OperationKind::Failover
        | OperationKind::Promote
        | OperationKind::AcceptTimeline
        | OperationKind::MaintenanceOn
        | OperationKind::MaintenanceOff
        | OperationKind::InitSite
        | OperationKind::DemoteSite
        | OperationKind::PromoteSite
        | OperationKind::SwitchSite
        | OperationKind::ShutDownSite
        | OperationKind::Restore
        | OperationKind::Upgrade
        | OperationKind::FinishUpgrade
        | OperationKind::RollBackUpgrade
        | OperationKind::FollowUpgrade
        | OperationKind::Drop => None,
    }
}

fn number(orders: &mut PendingCommands, due: PendingCommand) -> &mut u64 {
    match due {
        PendingCommand::Restart => &mut orders.restart,
        PendingCommand::Copy => &mut orders.copy,
        PendingCommand::Restore => &mut orders.restore,
    }
}

impl SimMachine {
    /// The pending command of an operator.
    pub(crate) fn due(&self) -> Option<PendingCommand> {
        PendingCommand::of(self.persisted.as_ref()?.assignment.orders, self.done)
    }

    /// The keeper's state is lost, including its completed commands. To the monitor this is a new keeper.
    pub(crate) fn lose_state(&mut self) {
        self.persisted = None;
        self.stored_right.confirm();
        self.done = PendingCommands::default();
    }
}

impl SimWorld {
    /// PostgreSQL is stopped first, and then the command is stored as done.
    pub(crate) fn restart_postgres(&mut self, id: NodeId) {
        self.send_all(id);
        self.simple(id, &PlanStep::Restart);
        self.remember(id, PendingCommand::Restart);
    }

    /// Stores a command as done, unless the keeper crashes just before.
    pub(crate) fn remember(&mut self, id: NodeId, due: PendingCommand) {
        if self.faulty && self.random.one_in(8) {
            self.crash_keeper(id);
            return;
        }
        let Some(machine) = self.machines.get_mut(id) else { return };
        let Some(persisted) = &machine.persisted else { return };
        let mut orders = persisted.assignment.orders;
        let done = *number(&mut orders, due);
        *number(&mut machine.done, due) = done;
        self.monitor.owed.carry_out(id, due, done);
    }
}

/// During a pause a serving group begins no election without an operator's request. An election that has already
/// begun continues.
pub fn check_pause(before: &GroupRecord, decision: &GroupDecision) -> Result<(), String> {
    let leaves =
        before.phase == GroupPhase::Serving && decision.record.phase != GroupPhase::Serving;
    let asked = decision
        .events
        .iter()
        .any(|event| ["operator", "upgrade-checked", "restore-prepared"].contains(&&*event.rule));
    if before.paused.is_some() && leaves && !asked {
        let rules: Vec<_> = decision.events.iter().map(|event| event.rule.as_str()).collect();
        return Err(format!("the primary is to be replaced during a pause, by {rules:?}"));
    }
    Ok(())
}
