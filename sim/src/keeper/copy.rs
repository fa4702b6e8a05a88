//! Copies and rewinds, which take time and may fail.

use crate::machine::{MachineJob, ServerMemory, SimMachine};
use crate::node::{begin_copy, bring_copy, finish_copy, stop};
use crate::replay::SimReplay;
use crate::world::{Mutation, SimWorld};
use fsm::node::PlanStep;
use fsm::node::view::{LocalData, LogEvent, PendingCommand};
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use std::mem::replace;

impl SimWorld {
    pub(super) fn begin_job(&mut self, id: NodeId, from: NodeId, step: &PlanStep) {
        let checkpointed = |m: &SimMachine| m.control == m.log.timeline();
        let rewind = matches!(step, PlanStep::Rewind { .. });
        if self.confirm_upstream(id, from).is_none_or(|m| rewind && !checkpointed(m)) {
            return;
        }
        let end = self.confirm_upstream(id, from).map(|upstream| upstream.log.end());
        let skips_check = self.mutation == Mutation::TrustsBackups;
        let replaces_at_once = self.mutation == Mutation::ClonesInPlace;
        let again = self.machines.get(id).is_some_and(|machine| machine.from_backup);
        let restores = !rewind && self.archives && !again && self.random.one_in(2);
        if let Some(machine) = self.machines.get_mut(id)
            && let Some(persisted) = machine.persisted.as_mut()
        {
            let epoch = persisted.assignment.epoch;
            machine.server = ServerMemory::default();
            (machine.replay_stuck, machine.replay) = (false, SimReplay::default());
            let min_position = end.map(|lsn| LogPosition { epoch, lsn });
            let min_position = min_position.filter(|_| !rewind && !skips_check);
            let data = machine.view.data.clone();
            let is_worth = matches!(data, LocalData::Present { system_identifier, .. }
                if Some(system_identifier) == persisted.assignment.system_identifier)
                && persisted.is_worth_setting_aside()
                && !replaces_at_once;
            match min_position {
                Some(_) if data == LocalData::Rebuilding && persisted.aside.is_some() => {}
                Some(min_position) if is_worth => {
                    stop(&mut machine.view, false);
                    machine.old_data = Some(replace(&mut machine.view.data, LocalData::Rebuilding));
                    persisted.record(LogEvent::SetAside { min_position });
                }
                Some(_) | None => {
                    begin_copy(&mut machine.view, persisted);
                    persisted.record(LogEvent::CopyBegun { min_position });
                }
            }
            machine.upgrade = crate::machine::SimUpgrade::default();
            machine.job = Some(MachineJob { from, epoch, restores, rewinds: rewind });
            if !rewind {
                if let Some(keeper) = &mut machine.keeper {
                    keeper.down_since = None;
                }
                self.remember(id, PendingCommand::Copy);
            }
        }
    }

    pub(super) fn take_back_data(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get_mut(id) else { return };
        let Some(persisted) = machine.persisted.as_mut() else { return };
        persisted.record(LogEvent::TakenBack);
        machine.view.data = machine.old_data.take().unwrap_or(LocalData::Empty);
        machine.refresh();
    }

    pub(super) fn look_after_job(&mut self, id: NodeId) -> bool {
        let Some(machine) = self.machines.get_mut(id) else { return false };
        let wanted = machine.persisted.as_ref().and_then(|persisted| {
            let assignment = &persisted.assignment;
            Some((assignment.goal.upstream()?, assignment.epoch))
        });
        let Some(job) = machine.job.clone() else { return false };
        if wanted != Some((job.from, job.epoch)) {
            machine.job = None;
            return false;
        }
        if self.random.one_in(3) {
            return true;
        }
        let source = self
            .confirm_upstream(id, job.from)
            .map(|m| (m.log.clone(), m.view.file.clone(), m.wal_from));
        let broken = self.faulty && self.random.one_in(6);
        let is_admitted = job.rewinds || !self.faulty || !self.random.one_in(4);
        let backup = self.backup();
        let Some(machine) = self.machines.get_mut(id) else { return false };
        // The keeper rejects a copy with another system identifier.
        let lineage = machine.persisted.as_ref().map(|it| &it.assignment.lineage);
        let backup = backup.filter(|log| {
            lineage.is_none_or(|it| !it.is_of_other_version(log.timeline(), job.epoch))
        });
        let restores = job.restores && backup.is_some();
        machine.job = None;
        let Some((log, file, wal_from)) = source else { return false };
        machine.old_data = None;
        if let Some(persisted) = machine.persisted.as_mut() {
            persisted.record(LogEvent::CopyBegun { min_position: None });
        }
        if broken {
            return false;
        }
        if let Some(backup) = backup
            && restores
        {
            machine.restore(backup);
            self.say(|| format!("node {id}: restored from a backup"));
            return false;
        }
        if let Some(persisted) = machine.persisted.as_mut() {
            machine.view.file = file;
            if is_admitted {
                finish_copy(&mut machine.view, persisted, job.from, &log.history());
            } else {
                bring_copy(&mut machine.view, persisted, &log.history());
            }
            let slot = persisted.log.admitted().map(|admitted| (id, admitted.admission));
            machine.control = log.timeline();
            machine.log = log;
            machine.asked = None;
            machine.from_backup = false;
            machine.wal_from = wal_from;
            machine.slots.clear();
            machine.refresh();
            if let Some(source) = self.machines.get_mut(job.from) {
                source.slots.extend(slot);
            }
        }
        false
    }
}
