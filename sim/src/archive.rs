//! WAL archives and the backups in them: what a primary has stored, and which nodes are restored or catch up from
//! them. Used in walks only.

use crate::log::DiskLog;
use crate::machine::{ServerMemory, SimMachine};
use crate::node::{begin_copy, finish_restore};
use crate::world::SimWorld;
use fsm::node::ArchiveState;
use fsm::node::view::PendingCommand;
use shared::ids::NodeId;

impl SimWorld {
    /// A primary may archive its WAL, even if it is no longer the group's primary.
    pub(crate) fn archive_from(&mut self, id: NodeId) {
        if !self.archives || !self.random.one_in(12) {
            return;
        }
        if let Some(machine) = self.machines.get(id).filter(|machine| machine.is_writable()) {
            self.archive = Some(machine.log.clone());
        }
    }

    /// A backup from a random time.
    pub(crate) fn backup(&mut self) -> Option<DiskLog> {
        let records = self.archive.as_ref()?.records().len();
        let count = u64::try_from(records).unwrap_or(1).max(1);
        let kept = usize::try_from(1 + self.random.below(count)).unwrap_or(records);
        self.archive.as_ref().map(|log| log.up_to(kept))
    }

    /// A node of a standby cluster restores a backup.
    pub(crate) fn restore_backup(&mut self, id: NodeId) {
        let Some(backup) = self.backup() else { return };
        let Some(machine) = self.machines.get_mut(id) else { return };
        if let Some(persisted) = machine.persisted.as_mut() {
            machine.server = ServerMemory::default();
            begin_copy(&mut machine.view, persisted);
            machine.restore(backup);
        }
        self.remember(id, PendingCommand::Copy);
    }

    /// A standby that reads from the archive takes the next WAL.
    pub(crate) fn fetch_from_archive(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get_mut(id) else { return };
        if !machine.view.file.restore {
            return;
        }
        let Some(log) = self.archive.as_ref() else { return };
        for _ in 0..=self.random.below(3) {
            if has_more(machine, log) {
                machine.log.take_from(log);
            }
        }
        machine.refresh();
    }

    /// Updates what a keeper observes of the archive.
    pub(crate) fn look_at_archive(&mut self, id: NodeId) {
        if !self.archives {
            return;
        }
        let Some(machine) = self.machines.get_mut(id) else { return };
        let more = self.archive.as_ref().is_some_and(|log| has_more(machine, log));
        let end = machine.log.end();
        if machine.view.file.restore {
            machine.asked = if machine.is_ready() && !more { Some(end) } else { None };
        }
        machine.view.archive = if machine.asked >= Some(end) {
            ArchiveState::Exhausted
        } else {
            ArchiveState::Unasked
        };
    }
}

fn has_more(machine: &SimMachine, log: &DiskLog) -> bool {
    machine.log.can_follow(log) && machine.log.records().len() < log.records().len()
}

impl SimMachine {
    /// A copy has been restored from a backup.
    pub(crate) fn restore(&mut self, backup: DiskLog) {
        let Some(persisted) = self.persisted.as_mut() else { return };
        finish_restore(&mut self.view, persisted, &backup.history());
        self.control = backup.timeline();
        self.log = backup;
        self.wal_from = self.log.records().len().saturating_sub(1);
        self.slots.clear();
        self.asked = None;
        self.from_backup = true;
        self.refresh();
    }
}
