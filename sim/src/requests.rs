//! Operators' requests.

use crate::actions::{self, NamedAction};
use crate::log::RecordId;
use crate::world::SimWorld;
use fsm::group::record::GroupPhase;
use fsm::requests::{self, RequestReply};
use shared::api::OperatorAction;
use shared::ids::{NodeId, NodeName};
use std::collections::BTreeSet;

impl SimWorld {
    pub(crate) fn name_of(&self, id: NodeId) -> Option<NodeName> {
        self.monitor.record.nodes.get(&id).map(|node| node.name.clone())
    }

    /// An operator's request.
    pub fn ask(&mut self, action: &OperatorAction) {
        if !self.is_watched() || self.monitor.proposals.is_awaited {
            return;
        }
        let now = self.monitor_now();
        let reply = requests::apply(&self.monitor.snapshot(now), &self.as_heard(action));
        self.say(|| {
            format!("operator: {action:?}: {}", reply.as_ref().err().map_or("fine", |e| &e.reason))
        });
        if let Ok(RequestReply::Decided(decision, _)) = reply {
            if let OperatorAction::RollBackUpgrade { allow_data_loss: true }
            | OperatorAction::Failover { allow_data_loss: true, .. } = action
            {
                self.monitor.may_lose = decision.record.versions.upgrade.as_ref().map(|it| it.id);
            }
            self.monitor.propose(*decision, now);
            self.decide();
        }
    }

    pub(crate) fn ask_anything(&mut self, id: NodeId) {
        let Some(timeline) = self.machines.get(id).map(|it| it.log.timeline()) else { return };
        self.ask_one_of(id, actions::on_data(timeline));
    }

    /// One of these actions, or of those that keep all commits.
    pub(crate) fn ask_one_of(&mut self, id: NodeId, mut all: Vec<NamedAction>) {
        all.extend(actions::on_group());
        all.extend(self.name_of(id).iter().flat_map(actions::on_node));
        let all: Vec<_> = all.iter().map(|(_, action)| action).collect();
        if let Some(action) = self.random.pick(&all) {
            self.ask(action);
        }
    }

    fn as_heard(&self, action: &OperatorAction) -> OperatorAction {
        let is_rollback = matches!(action, OperatorAction::RollBackUpgrade { .. });
        if is_rollback && self.mutation == crate::Mutation::RollsBackUnasked {
            return OperatorAction::RollBackUpgrade { allow_data_loss: true };
        }
        action.clone()
    }

    /// A failover with accepted data loss. An operator who states that the old primary is fenced has switched off its
    /// host, and no client reaches it before it has received a later epoch.
    pub(crate) fn fail_over_with_loss(&mut self, fenced: bool) {
        let old = if fenced && self.is_watched() { self.monitor.record.primary } else { None };
        if let Some(old) = old {
            self.crash_host(old);
            self.fenced.insert(old, self.monitor.record.epoch);
            self.say(|| format!("node {old}: an operator fences it"));
        }
        self.ask(&OperatorAction::Failover { allow_data_loss: true, fenced });
    }

    /// Marks the commits that the newest elections with accepted data loss gave up, so that they may be missing.
    pub(crate) fn forgive(&mut self) {
        for loss in std::mem::take(&mut self.monitor.losses) {
            let kept: BTreeSet<RecordId> = loss
                .witnesses
                .iter()
                .filter_map(|(id, position)| Some((self.machines.get(*id)?, position.lsn)))
                .flat_map(|(machine, end)| machine.log.records_to(end))
                .collect();
            self.ledger.forgive(&kept, loss.since);
            self.say(|| format!("epoch {} begins with accepted loss", loss.epoch));
        }
    }

    /// Ends the fencing of a node that serves nevertheless, or has received a later epoch.
    pub(crate) fn lift_fences(&mut self) {
        // The operator's request may be among them.
        if !self.monitor.proposals.open.is_empty() {
            return;
        }
        let record = &self.monitor.record;
        let machines = &self.machines;
        self.fenced.retain(|id, epoch| {
            let serves = record.phase == GroupPhase::Serving
                && record.primary == Some(*id)
                && record.epoch == *epoch;
            let knows = machines
                .get(*id)
                .and_then(|machine| machine.persisted.as_ref())
                .is_some_and(|persisted| persisted.assignment.epoch > *epoch);
            !serves && !knows
        });
    }

    pub(crate) fn set_node(&mut self, id: NodeId, key: &str, value: &str) {
        if let Some(node) = self.name_of(id) {
            self.ask(&OperatorAction::SetNode {
                node,
                key: key.to_owned(),
                value: value.to_owned(),
            });
        }
    }

    /// Sets `replicate-from` of a node, sometimes back to the primary.
    pub(crate) fn set_upstream(&mut self, id: NodeId) {
        let ids = self.ids();
        let other = self.random.pick(&ids).and_then(|other| self.name_of(other));
        let new_upstream = if let Some(name) = other
            && !self.random.one_in(4)
        {
            Some(name.to_string())
        } else {
            None
        };
        self.set_node(id, "replicate-from", new_upstream.as_deref().unwrap_or("none"));
    }

    /// Configures every standby except the first to replicate from an earlier one.
    pub fn cascade(&mut self) {
        let primary = self.monitor.record.primary;
        let mut before: Vec<NodeId> = Vec::new();
        for id in self.ids().into_iter().filter(|id| Some(*id) != primary) {
            let upstream = self.random.pick(&before).and_then(|other| self.name_of(other));
            if let Some(upstream) = upstream {
                self.set_node(id, "replicate-from", upstream.as_str());
            }
            before.push(id);
        }
    }

    pub(crate) fn set_formation(&mut self, key: &str, value: &str) {
        self.ask(&OperatorAction::SetFormation {
            key: key.to_owned(),
            value: value.to_owned(),
            force: false,
        });
    }

    /// Ends all faults: everything runs and is connected, automatic failover is active, and settings allow a primary.
    pub fn mend(&mut self) {
        self.faulty = false;
        self.late.clear();
        self.replacing.clear();
        self.say(|| "all faults end".to_owned());
        self.recover();
        self.resume();
        for id in self.ids() {
            // Cancels the stop of a keeper.
            if let Some(keeper) = self.machines.get_mut(id).and_then(|m| m.keeper.as_mut()) {
                keeper.leaving_since = None;
            }
            if self
                .monitor
                .record
                .nodes
                .get(&id)
                .is_some_and(|n| n.preferences.candidate_priority == 0)
            {
                self.set_node(id, "candidate-priority", "50");
            }
            if self.monitor.record.nodes.get(&id).is_some_and(|n| !n.preferences.replication_quorum)
            {
                self.set_node(id, "replication-quorum", "true");
            }
        }
        self.set_formation("number-sync-standbys", "default");
    }

    /// A pause ends, also that of the way back.
    pub fn resume(&mut self) {
        if self.monitor.record.is_on_way_back() {
            return self.end_way_back();
        }
        if self.monitor.record.paused.is_some() {
            self.ask(&OperatorAction::Resume);
        }
    }

    /// Ends the maintenance of nodes as soon as that is possible.
    pub fn end_maintenance(&mut self) {
        let nodes = self.monitor.record.nodes.values();
        let node = nodes.filter(|node| node.maintenance).map(|node| node.name.clone()).next();
        if self.ids().into_iter().any(|id| self.monitor.record.versions.keeps(id)) {
            self.ask(&OperatorAction::FinishUpgrade);
        }
        if let Some(node) = node {
            self.ask(&OperatorAction::Maintenance { node, on: false, allow_failover: false });
        }
    }
}
