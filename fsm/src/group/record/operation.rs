//! Operators' requests that take time. There is one at a time, and it is recorded until it has succeeded or failed.

use super::GroupRecord;
use crate::Now;
use serde::{Deserialize, Serialize};
use shared::Timestamp;
use shared::api::{OperationOutcome, OperationResult};
use shared::goal::PendingCommands;
use shared::ids::{Epoch, NodeId, NodeName};

/// How many finished operations are kept for clients that query them later.
const FINISHED_KEPT: usize = 32;

/// An operation that has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OperationRecord {
    /// Its id.
    pub id: u64,
    /// Its kind.
    pub kind: OperationKind,
    /// The affected node.
    pub target: Option<NodeId>,
    /// When it was requested.
    pub requested_at: Timestamp,
    /// The primary at that time.
    pub old_primary: Option<NodeName>,
    /// The epoch at that time.
    pub old_epoch: Epoch,
    /// The reason that the node's hook gave for refusing the promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
}

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    /// A planned change of the primary.
    Switchover,
    /// An immediate election.
    Failover,
    /// A change of the primary to a named node.
    Promote,
    /// The keeper stops managing PostgreSQL on the node.
    MaintenanceOn,
    /// The keeper manages PostgreSQL on the node again.
    MaintenanceOff,
    /// The node leaves the formation.
    Drop,
    /// PostgreSQL is stopped and started again.
    Restart,
    /// A new copy of the data.
    Reinit,
    /// A timeline created outside pgtandem becomes part of the group's history.
    AcceptTimeline,
    /// The site declares itself active.
    InitSite,
    /// The site ends its turn.
    DemoteSite,
    /// The site begins its turn.
    PromoteSite,
    /// The site ends its turn, and the other one begins its own.
    SwitchSite,
    /// All nodes of a standby cluster stop.
    ShutDownSite,
    /// A restored copy replaces the data of the group.
    Restore,
    /// The group changes its major version, or rehearses that.
    Upgrade,
    /// The node that was kept on the old version gets the new one.
    FinishUpgrade,
    /// A node with the old version is elected.
    RollBackUpgrade,
    /// A standby cluster gets the version of the other site.
    FollowUpgrade,
}

impl OperationKind {
    /// The name in output and in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failover => "failover",
            Self::Promote => "promote",
            Self::MaintenanceOn => "maintenance on",
            Self::MaintenanceOff => "maintenance off",
            Self::Drop => "drop",
            Self::Restart => "restart",
            Self::Reinit => "reinit",
            Self::AcceptTimeline => "accept timeline",
            Self::InitSite => "site init",
            Self::DemoteSite => "site demote",
            Self::PromoteSite => "site promote",
            Self::SwitchSite => "site switchover",
            Self::ShutDownSite => "site shutdown",
            Self::Restore => "restore",
            Self::Upgrade | Self::FollowUpgrade => "upgrade",
            Self::FinishUpgrade => "upgrade finish",
            Self::RollBackUpgrade => "upgrade rollback",
        }
    }

    /// Whether it is a one-shot command to a keeper.
    pub(crate) fn is_order(self) -> bool {
        match self {
            Self::Restart | Self::Reinit | Self::Restore => true,
            Self::Switchover
            | Self::Failover
            | Self::Promote
            | Self::MaintenanceOn
            | Self::MaintenanceOff
            | Self::Drop
            | Self::AcceptTimeline
            | Self::InitSite
            | Self::DemoteSite
            | Self::SwitchSite
            | Self::ShutDownSite
            | Self::Upgrade
            | Self::FinishUpgrade
            | Self::RollBackUpgrade
            | Self::FollowUpgrade
            | Self::PromoteSite => false,
        }
    }
}

impl GroupRecord {
    /// The current result of the operation.
    pub fn result_of(
        &self,
        operation: &OperationRecord,
        outcome: OperationOutcome,
        reason: &str,
    ) -> OperationResult {
        OperationResult {
            id: operation.id,
            outcome,
            reason: reason.to_owned(),
            old_primary: operation.old_primary.clone(),
            new_primary: self.primary_name(),
            timeline: self.present_timeline().map(|entry| entry.timeline),
            started_at: operation.requested_at,
            finished_at: None,
            difference: None,
        }
    }

    /// A finished operation or the current one, by id.
    pub fn operation_result(&self, id: u64) -> Option<OperationResult> {
        if let Some(operation) = self.operation.as_ref().filter(|operation| operation.id == id) {
            return Some(self.result_of(operation, OperationOutcome::Accepted, "under way"));
        }
        if let Some(task) = self.tasks().find(|task| task.id == id && !task.is_ready) {
            return Some(self.result_of_task(task, OperationOutcome::Accepted, "under way"));
        }
        let pending = self.application.iter().map(|pending| &pending.accepted);
        pending.chain(&self.finished).find(|result| result.id == id).cloned()
    }

    /// Whether an operator requested something that makes this standby unavailable for a while.
    pub(crate) fn is_to_stop(&self, id: NodeId) -> bool {
        self.operation.as_ref().is_some_and(|operation| {
            operation.target == Some(id) && operation.kind.is_order() && self.primary != Some(id)
        })
    }

    /// Ends the current operation, and removes its commands to keepers.
    pub(crate) fn finish(&mut self, outcome: OperationOutcome, reason: &str, now: Now) {
        if let Some(operation) = self.operation.take() {
            if let Some(node) = operation.target.and_then(|id| self.nodes.get_mut(&id))
                && operation.kind.is_order()
            {
                node.orders =
                    PendingCommands { destroy: node.orders.destroy, ..PendingCommands::default() };
            }
            if let Some(archive) = &mut self.archive {
                archive.tasks.retain(|task| task.id != operation.id);
            }
            self.abandon_version_change();
            self.keep_result(self.result_of(&operation, outcome, reason), now);
        }
    }

    pub(super) fn keep_result(&mut self, result: OperationResult, now: Now) {
        self.finished.push(OperationResult { finished_at: Some(now.wall), ..result });
        if self.finished.len() > FINISHED_KEPT {
            self.finished.remove(0);
        }
    }
}
