//! Backups, restores, drills and applications on simulated keepers. Only a restore has an effect.

use crate::log::DiskLog;
use crate::machine::ServerMemory;
use crate::node::{begin_copy, bring_copy};
use crate::replay::SimReplay;
use crate::world::SimWorld;
use shared::application::ApplicationReport;
use shared::backup::{ArchiveTask, BackupReport, StoredBackup, TaskProgress};
use shared::ids::NodeId;
use shared::report::NodeReport;
use std::collections::BTreeMap;

/// A task ends with one in this many reports.
const REPORTS: u64 = 12;

/// The tasks that keepers have completed, each with the copy that it has made.
#[derive(Clone, Debug, Default)]
pub struct CompletedTasks(BTreeMap<u64, Option<DiskLog>>);

impl SimWorld {
    pub(crate) fn report_tasks(&mut self, id: NodeId, report: &mut NodeReport) {
        let (Some(completed), Some(machine)) = (&mut self.tasks, self.machines.get(id)) else {
            return;
        };
        let assignment = machine.persisted.as_ref().map(|it| &it.assignment);
        let archive = assignment.and_then(|it| it.archive.as_deref());
        let done = |history| TaskProgress::Done { text: "done".to_owned(), history };
        let mut tasks = Vec::new();
        for (number, task) in archive.iter().flat_map(|it| &it.tasks) {
            let in_place = matches!(task, ArchiveTask::Restore { in_place: true, .. });
            if machine.has_data() != in_place && self.random.one_in(REPORTS) {
                completed.0.entry(*number).or_insert_with(|| copy_for(task, &machine.log, id));
            }
            let copy = completed.0.get(number);
            tasks.extend(copy.map(|it| (*number, done(it.as_ref().map(DiskLog::history)))));
        }
        let backups = BackupReport {
            can_back_up: true,
            can_restore: true,
            catalog: Some(vec![StoredBackup::default()]),
            tasks,
            ..BackupReport::default()
        };
        report.archive.get_or_insert_default().backups = Some(Box::new(backups));
        let application = assignment.and_then(|it| it.application.as_deref());
        report.readiness.get_or_insert_default().application =
            application.map(|(id, _)| ApplicationReport { id: *id, progress: done(None) });
    }

    pub(crate) fn install_restored(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get_mut(id) else { return };
        let Some(persisted) = machine.persisted.as_mut() else { return };
        let order = persisted.assignment.orders.restore;
        machine.done.restore = order;
        let Some(copy) = self.tasks.as_ref().and_then(|it| it.0.get(&order)?.clone()) else {
            return;
        };
        begin_copy(&mut machine.view, persisted);
        bring_copy(&mut machine.view, persisted, &copy.history());
        (machine.server, machine.replay) = (ServerMemory::default(), SimReplay::default());
        (machine.control, machine.wal_from, machine.asked) = (copy.timeline(), 0, None);
        machine.log = copy;
        machine.slots.clear();
        machine.refresh();
    }
}

/// A restore gives up the last quarter of the log.
fn copy_for(task: &ArchiveTask, log: &DiskLog, node: NodeId) -> Option<DiskLog> {
    let ArchiveTask::Restore { onto, .. } = task else { return None };
    let records = log.records().len();
    let mut copy = log.up_to(records - records / 4);
    copy.fork(*onto);
    copy.push_own(node);
    Some(copy)
}
