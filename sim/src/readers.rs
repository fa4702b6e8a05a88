//! Clients that read (rule 35). They believe what a primary shows as they believe a `COMMIT`.

use crate::log::RecordId;
use crate::world::SimWorld;
use fsm::node::access::ClientAccess;
use shared::ids::NodeId;

impl SimWorld {
    /// A client logs in at a node, and returns the commits that it sees. P1 covers those of a primary from then on.
    pub fn read(&mut self, id: NodeId) -> Vec<RecordId> {
        let Some(machine) = self.machines.get(id) else { return Vec::new() };
        if machine.access != ClientAccess::Open || machine.view.server.is_none() {
            return Vec::new();
        }
        let visible = if machine.is_writable() { machine.server.waiting_from } else { usize::MAX };
        let records = machine.log.records().iter().take(visible).copied();
        let seen: Vec<_> = records.filter(|record| record.is_commit()).collect();
        let epoch = self.monitor.record.lineage.epoch_of(machine.log.timeline());
        if let (true, Some(epoch)) = (machine.is_writable(), epoch) {
            for record in &seen {
                if !self.ledger.is_acknowledged(*record) {
                    self.ledger.acknowledge(*record, epoch);
                }
            }
        }
        seen
    }

    /// The keeper's decision, which is in effect before its next step.
    pub(crate) fn decide_access(&mut self, id: NodeId) {
        if self.closes_servers
            && let Some(machine) = self.machines.get_mut(id)
            && let Some(own) = &machine.persisted
        {
            machine.access = machine.access.next(&machine.view, own);
        }
    }
}
