//! A major upgrade on a simulated host (docs/internals/safety.md, rule 26). Its relation files are the records of its
//! log, as far as they have reached the disk. An operator upgrades, finishes and rolls back.

use crate::ledger::BrokenPromise;
use crate::machine::SimMachine;
use crate::node::{SYSTEM, switch_version};
use crate::world::{Mutation, SimWorld};
use fsm::node::view::PersistedState;
use fsm::node::{LocalData, LocalView, PostmasterState};
use shared::api::OperatorAction;
use shared::ids::{NodeId, SystemIdentifier};
use shared::lsn::LogPosition;
use shared::upgrade::{
    MajorUpgrade, UpgradeOptions, UpgradePackage, UpgradeProgress, UpgradeReport, UpgradeStage,
};

/// Shorter than a keeper waits, like all times here.
const LONGEST_PREPARED_MS: u64 = 2000;

/// A request of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeRequest {
    /// `upgrade --to`, with or without a kept node.
    Begin,
    /// `upgrade finish`.
    Finish,
    /// `upgrade rollback`, with or without accepted loss.
    RollBack,
    /// `cancel`.
    Cancel,
}

impl SimMachine {
    fn assigned_upgrade(&self) -> Option<MajorUpgrade> {
        self.persisted.as_ref()?.assignment.versions.upgrade.as_deref().cloned()
    }

    /// Each simulated upgrade is from 15 to 18.
    pub(crate) fn upgrade_report() -> UpgradeReport {
        UpgradeReport { installed: Some("15.18".to_owned()), ..UpgradeReport::default() }
    }

    /// A new keeper process has only the files.
    pub(crate) fn forget_upgrade(&mut self) {
        (self.upgrade.of, self.view.upgrade.progress) = (None, None);
    }

    /// Discards the files of other upgrades, and rehearses.
    pub(crate) fn follow_upgrade(&mut self, now: u64, mutation: Mutation) {
        let upgrade = self.assigned_upgrade();
        let is_assigned = upgrade.as_ref().is_some_and(|it| it.package.is_some());
        if mutation == Mutation::DiscardsConverted && self.upgrade.of.is_none() && !is_assigned {
            self.upgrade.ready = None;
        }
        if self.upgrade.of != upgrade.as_ref().map(|it| it.id) || upgrade.is_none() {
            self.upgrade.of = upgrade.as_ref().map(|it| it.id);
            // The hash of a simulated package is the id of its upgrade.
            let is_of_it = |package: &UpgradePackage| {
                upgrade.as_ref().is_some_and(|it| {
                    it.has_made(package.hash.parse().unwrap_or_default(), package)
                })
            };
            self.upgrade.ready.take_if(|it| !is_of_it(&it.0));
            self.view.upgrade.progress = self
                .upgrade
                .ready
                .as_ref()
                .map(|it| UpgradeProgress::Ready { package: it.0.clone() });
        }
        let Some(upgrade) = upgrade else {
            self.view.upgrade.shut_down_at = None;
            return;
        };
        let is_stopped = self.view.process == PostmasterState::Stopped;
        let records = if is_stopped { self.upgrade.shut_down_with } else { None };
        self.view.upgrade.shut_down_at = records.map(|records| crate::log::location(records - 1));
        let is_primary = self.persisted.as_ref().is_some_and(PersistedState::is_primary);
        let next = match upgrade.stage {
            _ if !self.is_ready() => return,
            UpgradeStage::Preparing if upgrade.source == self.id => self.prepare_upgrade(now),
            UpgradeStage::Rehearsing | UpgradeStage::Preparing => UpgradeProgress::Checked,
            UpgradeStage::Decided if is_primary => {
                UpgradeProgress::Analyzed { warnings: Vec::new() }
            }
            UpgradeStage::Converting
            | UpgradeStage::Assembling
            | UpgradeStage::Decided
            | UpgradeStage::RollingBack => return,
        };
        self.view.upgrade.progress = Some(next);
    }

    fn prepare_upgrade(&mut self, now: u64) -> UpgradeProgress {
        if matches!(self.view.upgrade.progress, None | Some(UpgradeProgress::Checked)) {
            self.upgrade.prepared_at = now;
        }
        if now > self.upgrade.prepared_at + LONGEST_PREPARED_MS {
            return UpgradeProgress::Failed { text: "it has waited for the group".to_owned() };
        }
        UpgradeProgress::Prepared { outage_ms: 1 }
    }

    /// The identifier of its data.
    pub fn system(&self) -> SystemIdentifier {
        match self.view.data {
            LocalData::Present { system_identifier, .. } => system_identifier,
            LocalData::Empty | LocalData::Rebuilding | LocalData::Unusable => SYSTEM,
        }
    }

    /// What the keeper believes with a mutation of rule 26; `None`: the truth.
    pub(crate) fn misread(&self, mutation: Mutation) -> Option<(LocalView, PersistedState)> {
        let mut persisted =
            self.persisted.clone().filter(|it| !it.assignment.versions.is_default())?;
        let (mut view, versions) = (self.view.clone(), &mut persisted.assignment.versions);
        if mutation == Mutation::MixesVersions && self.upgrade.ready.is_none() {
            versions.former_systems.clear();
            return Some((view, persisted));
        }
        if mutation == Mutation::SwitchesEarly && self.upgrade.ready.is_some() {
            versions.at(UpgradeStage::Assembling)?;
            versions.upgrade.as_mut()?.stage = UpgradeStage::Decided;
            versions.former_systems.push(self.system());
            return Some((view, persisted));
        }
        let package = versions.upgrade.as_mut()?.package.as_mut()?;
        if mutation == Mutation::AssemblesCrashed {
            view.upgrade.shut_down_at = Some(package.checkpoint);
        } else if mutation == Mutation::AssemblesAnyLog
            && view.upgrade.progress.as_ref().is_none_or(|it| it.package().is_none())
        {
            (package.end.lsn, package.checkpoint) =
                (self.log.end(), crate::log::location(self.log.records().len() - 1));
        } else {
            return None;
        }
        Some((view, persisted))
    }
}

impl SimWorld {
    pub(crate) fn ask_for_upgrade(&mut self, request: UpgradeRequest) {
        let (by_chance, max_outage_ms) = (self.random.one_in(2), 500 + self.random.below(2000));
        let action = match request {
            UpgradeRequest::Begin => OperatorAction::Upgrade {
                options: UpgradeOptions {
                    to: 18,
                    dry_run: false,
                    max_outage_ms,
                    drop_logical: false,
                },
                keep: by_chance.then(|| "none".to_owned()),
            },
            UpgradeRequest::Finish => OperatorAction::FinishUpgrade,
            UpgradeRequest::RollBack => {
                OperatorAction::RollBackUpgrade { allow_data_loss: by_chance }
            }
            UpgradeRequest::Cancel => OperatorAction::Cancel { id: None },
        };
        self.ask(&action);
    }

    /// pg_upgrade adds a record to the old log.
    pub(crate) fn convert(&mut self, id: NodeId, end: LogPosition) {
        let fails = self.faulty && self.random.one_in(10);
        let Some(machine) = self.machines.get_mut(id) else { return };
        let Some(upgrade) = machine.assigned_upgrade() else { return };
        let is_prepared =
            matches!(machine.view.upgrade.progress, Some(UpgradeProgress::Prepared { .. }));
        let is_clean =
            machine.view.process == PostmasterState::Stopped && machine.view.replayed().is_some();
        let records = machine.log.records().len();
        let converted = machine.log.converted(records, records, &upgrade);
        if is_clean {
            machine.log.push_own(id);
            machine.refresh();
        }
        if fails || !is_prepared || !is_clean {
            machine.view.upgrade.progress =
                Some(UpgradeProgress::Failed { text: "pg_upgrade failed".to_owned() });
            return;
        }
        let package = UpgradePackage {
            system_identifier: SystemIdentifier(SYSTEM.0 + u64::from(upgrade.timeline.0)),
            end,
            checkpoint: crate::log::location(records - 1),
            hash: upgrade.id.to_string(),
            bytes: 1,
        };
        machine.view.upgrade.progress = Some(UpgradeProgress::Ready { package: package.clone() });
        machine.upgrade.ready = Some(Box::new((package, converted)));
    }

    /// After a crash, the last commit is only in the log.
    pub(crate) fn assemble(&mut self, id: NodeId, from: NodeId) {
        let is_up = self.reaches(id, from)
            && self.machines.get(from).is_some_and(SimMachine::admits_others);
        if !is_up || self.random.one_in(2) {
            return;
        }
        let Some(machine) = self.machines.get_mut(id) else { return };
        let Some(upgrade) = machine.assigned_upgrade() else { return };
        let Some(package) = upgrade.package.clone() else { return };
        let flushed =
            machine.log.records().iter().rposition(|record| record.is_commit()).unwrap_or(1);
        let records = (0..usize::MAX)
            .find(|count| crate::log::location(*count) >= package.end.lsn)
            .unwrap_or_default();
        let log = machine.log.converted(
            machine.upgrade.shut_down_with.unwrap_or(flushed),
            records,
            &upgrade,
        );
        machine.view.upgrade.progress = Some(UpgradeProgress::Ready { package: package.clone() });
        machine.upgrade.ready = Some(Box::new((package, log)));
    }

    /// The new data must have each commit that was acknowledged before the upgrade: no later check compares rows.
    pub(crate) fn switch_version(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get_mut(id) else { return };
        let Some((package, log)) = machine.upgrade.ready.take().map(|ready| *ready) else { return };
        machine.stop_postgres(false);
        let Some(persisted) = machine.persisted.as_mut() else { return };
        let epoch = persisted.assignment.lineage.epoch_of(log.timeline()).unwrap_or_default();
        switch_version(&mut machine.view, persisted, package.system_identifier, &log.history());
        (machine.control, machine.wal_from) = (log.timeline(), log.records().len() - 1);
        (machine.upgrade.shut_down_with, machine.asked) = (None, None);
        self.ledger.convert(epoch, log.records());
        machine.log = log;
        machine.slots.clear();
        machine.refresh();
    }

    /// Only a copy brings a node to another version, and only the group's version is promoted.
    pub(crate) fn check_version(&mut self, id: NodeId, what: &str) {
        let Some(machine) = self.machines.get(id) else { return };
        if machine.persisted.as_ref().is_some_and(|it| it.has_other_version(&machine.view)) {
            self.ledger.accuse(BrokenPromise::Record(format!(
                "node {id} has data of another version at its step {what}"
            )));
        }
    }
}
