//! Which backups count, their schedule, and `cancel`.

use crate::group::{ask, healthy, name, primary, standbys};
use fsm::backups::{GroupHistory, starting_points, up_to_fork};
use fsm::group::{GroupRecord, GroupSnapshot};
use shared::api::OperatorAction;
use shared::backup::{
    ArchiveTask, BackupKind, BackupReport, RestoreTarget, StoredBackup, TaskProgress,
};
use shared::history::{EpochStart, Lineage, LineageEntry, ServerHistory};
use shared::ids::{Epoch, TimelineId};
use shared::lsn::Lsn;
use shared::report::ArchiveView;
use shared::site::LogEnd;
use shared::{Span, Timestamp};

fn minute(number: i64) -> Timestamp {
    Timestamp::UNIX_EPOCH + Span::minutes(number)
}

/// Timeline 3 left timeline 1 at 100. Timeline 4 is that of a copy.
#[test]
fn only_backups_of_the_history_count() {
    let entry = |epoch, timeline, parent: Option<u64>, lsn| LineageEntry {
        start: Some(EpochStart { parent: parent.map(Epoch), lsn: Lsn(lsn) }),
        ..LineageEntry::reserved(Epoch(epoch), TimelineId(timeline))
    };
    let lineage = Lineage(vec![entry(1, 1, None, 0), entry(2, 3, Some(1), 100)]);
    let catalog = [(1, 1, 50), (2, 1, 150), (3, 3, 120), (4, 4, 130)].map(|(at, timeline, lsn)| {
        StoredBackup {
            finished_at: minute(at),
            end: Some(LogEnd { timeline: TimelineId(timeline), lsn: Lsn(lsn) }),
            ..StoredBackup::default()
        }
    });
    let chosen = |timeline, target| {
        let history = GroupHistory { lineage: &lineage, timeline: TimelineId(timeline) };
        let backups = starting_points(&catalog, Some(history), &target).unwrap_or_default();
        backups.iter().map(|backup| backup.end.unwrap().lsn.0).collect::<Vec<_>>()
    };
    assert_eq!(chosen(3, RestoreTarget::Latest), [120]);
    assert_eq!(chosen(1, RestoreTarget::Latest), [150]);
    assert_eq!(chosen(3, RestoreTarget::Time(minute(2))), [50]);
    assert_eq!(chosen(3, RestoreTarget::Name("some".to_owned())), [120, 50]);
    let of_new_group = starting_points(&catalog, None, &RestoreTarget::Latest).unwrap();
    assert_eq!(of_new_group, [&catalog[3], &catalog[2], &catalog[1]]);
    assert!(chosen(3, RestoreTarget::Lsn(Lsn(49))).is_empty());
}

#[test]
fn a_history_ends_where_the_replay_has_stopped() {
    let history = |text| ServerHistory::parse(TimelineId(9), text).unwrap();
    assert_eq!(up_to_fork(&history("1 0/10\n3 0/30\n5 0/20")), history("1 0/10\n3 0/20"));
    assert_eq!(up_to_fork(&history("1 0/10\n3 0/30")), history("1 0/10\n3 0/30"));
}

#[test]
fn a_missed_or_failed_backup_is_made_up_for() {
    let world = healthy(1);
    let mut record = GroupRecord::clone(&world.monitor.record);
    record.settings.backups.full = "@daily".parse().ok();
    record.settings.backups.incremental = "@hourly".parse().ok();
    let mut at = |time, result: Option<TaskProgress>| {
        let mut view = world.monitor.snapshot(world.now).view.clone();
        let tasks = record.tasks().filter_map(|task| Some((task.id, result.clone()?))).collect();
        let backups =
            Some(Box::new(BackupReport { can_back_up: true, tasks, ..BackupReport::default() }));
        let report = view.nodes.get_mut(&primary(&world)).unwrap().report.as_mut().unwrap();
        report.archive = Some(ArchiveView { backups, ..ArchiveView::default() });
        let now = fsm::Now { wall: minute(time), ..world.monitor.snapshot(world.now).now };
        while let Some(decision) = fsm::rules::step(&GroupSnapshot::new(&record, &view, now), 0) {
            record = decision.record;
        }
        record.tasks().map(|task| task.task.clone()).collect::<Vec<_>>()
    };
    let done = || Some(TaskProgress::Done { text: String::new(), history: None });
    let full = [ArchiveTask::Backup { kind: BackupKind::Full }];
    assert_eq!(at(1, None), []);
    assert_eq!(at(60, None), [ArchiveTask::Backup { kind: BackupKind::Incremental }]);
    assert_eq!(at(61, done()), []);
    assert_eq!(at(3001, None), full);
    assert_eq!(at(3002, Some(TaskProgress::Failed { text: String::new() })), []);
    assert_eq!(at(3012, None), full);
    assert_eq!(at(3013, done()), []);
    assert_eq!(at(100, None), [], "the clock was ahead");
    assert_eq!(at(1440, None), full);
}

#[test]
fn a_cancelled_switchover_leaves_the_primary_in_place() {
    let mut world = healthy(3);
    let (before, to) = (primary(&world), Some(name(&world, standbys(&world)[0])));
    world.ask(&OperatorAction::Switchover { to });
    let id = world.monitor.record.operation.as_ref().map(|operation| operation.id);
    world.ask(&OperatorAction::Cancel { id });
    sim::walk::converge(&mut world).unwrap();
    assert_eq!((primary(&world), world.violation()), (before, None));
    assert_eq!(ask(&world, &OperatorAction::Cancel { id }).unwrap_err().reason, "too_late");
}
