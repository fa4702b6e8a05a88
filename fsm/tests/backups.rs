//! Which backups count, their schedule, and `cancel`.

use crate::group::{ask, healthy, name, primary, standbys};
use fsm::backups::gaps::{ExpectedWal, StoredWal};
use fsm::backups::retention::{FullBackup, to_keep};
use fsm::backups::{GroupHistory, starting_points, up_to_fork};
use fsm::group::record::TaskRecord;
use fsm::group::{GroupRecord, GroupSnapshot};
use fsm::requests::RequestReply;
use shared::api::{ApiError, OperatorAction};
use shared::backup::{
    AcceptedGap, ArchiveTask, BackupKind, BackupReport, PastRestore, RestoreTarget, StoredBackup,
    TaskProgress, TimeSpan,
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

/// Timeline 3 left timeline 1 at 100.
fn forked() -> Lineage {
    let entry = |epoch, timeline, parent: Option<u64>, lsn| LineageEntry {
        start: Some(EpochStart { parent: parent.map(Epoch), lsn: Lsn(lsn) }),
        ..LineageEntry::reserved(Epoch(epoch), TimelineId(timeline))
    };
    Lineage(vec![entry(1, 1, None, 0), entry(2, 3, Some(1), 100)])
}

#[test]
fn a_restore_may_begin_before_the_adopted_timeline() {
    let start = Some(EpochStart { parent: None, lsn: Lsn(100) });
    let lineage =
        Lineage(vec![LineageEntry { start, ..LineageEntry::reserved(Epoch(1), TimelineId(2)) }]);
    let catalog = [50, 150].map(|lsn| StoredBackup {
        end: Some(LogEnd { timeline: TimelineId(1), lsn: Lsn(lsn) }),
        ..StoredBackup::default()
    });
    let history = GroupHistory::present(&lineage).unwrap();
    assert_eq!(
        starting_points(&catalog, Some(history), &RestoreTarget::Latest).unwrap(),
        [&catalog[0]]
    );
    assert!(!history.restores_from(&catalog[0]));
}

/// Timeline 4 is that of a copy.
#[test]
fn only_backups_of_the_history_count() {
    let lineage = forked();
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

#[test]
fn a_gap_ends_the_use_of_the_backups_before_it() {
    let lineage = forked();
    let at = |timeline, lsn| LogEnd { timeline: TimelineId(timeline), lsn: Lsn(lsn) };
    let usable_without = |lost: (u32, u64)| {
        let all = [(1, 40), (1, 80), (1, 120), (3, 120), (3, 160), (3, 200)].into_iter();
        let segments = all
            .filter(|it| *it != lost)
            .map(|(timeline, end)| (TimelineId(timeline), Lsn(end)))
            .collect();
        let mut backups = [at(1, 50), at(3, 130)].map(|end| StoredBackup {
            start: Some(end.lsn),
            end: Some(end),
            ..StoredBackup::default()
        });
        let expected = ExpectedWal {
            lineage: &lineage,
            restores: &[],
            archived: Some(at(3, 200)),
            segment_size: 40,
        };
        expected.mark_gaps(&StoredWal { segments, ..StoredWal::default() }, &mut backups);
        backups.map(|it| GroupHistory::present(&lineage).unwrap().restores_from(&it))
    };
    assert_eq!([(1, 40), (1, 120)].map(usable_without), [[true, true]; 2]);
    assert_eq!([(1, 80), (3, 120)].map(usable_without), [[false, true]; 2]);
    assert_eq!([(3, 160), (3, 200)].map(usable_without), [[false, false]; 2]);
}

#[test]
fn backups_after_a_change_of_the_version_do_not_count_for_the_retention() {
    let kept = |clusters: &[u32]| {
        let backups: Vec<_> =
            clusters.iter().map(|it| FullBackup { cluster: *it, is_damaged: false }).collect();
        to_keep(&backups, 2)
    };
    assert_eq!(kept(&[1, 1, 1]), 2);
    assert_eq!(kept(&[1, 1, 2, 3, 3]), 4);
    assert_eq!(kept(&[1, 2, 3, 3, 3]), 2);
}

#[test]
fn a_standby_verifies_on_the_schedule() {
    let world = healthy(3);
    let (mut record, mut view) =
        (GroupRecord::clone(&world.monitor.record), world.monitor.snapshot(world.now).view.clone());
    record.settings.backups.verify = "@hourly".parse().ok();
    for report in view.nodes.values_mut().filter_map(|it| it.report.as_mut()) {
        let backups = BackupReport {
            can_restore: true,
            catalog: Some(vec![StoredBackup::default()]),
            ..BackupReport::default()
        };
        report.archive =
            Some(ArchiveView { backups: Some(Box::new(backups)), ..ArchiveView::default() });
    }
    for (time, tasks) in [(1, 0), (59, 0), (60, 1), (120, 1)] {
        let now = fsm::Now { wall: minute(time), ..world.monitor.snapshot(world.now).now };
        while let Some(decision) = fsm::rules::step(&GroupSnapshot::new(&record, &view, now), 0) {
            record = decision.record;
        }
        let on_standbys = record
            .tasks()
            .filter(|it| it.task == ArchiveTask::Verify && it.node != primary(&world));
        assert_eq!(on_standbys.count(), tasks, "{time}");
    }
}

#[test]
fn the_plan_of_a_restore_says_if_its_time_is_in_a_gap() {
    let closed = [(60, true), (100, false), (150, false)].map(|it| (50, Some(minute(90)), it));
    for (from, ended_at, (time, is_doubted)) in closed.into_iter().chain([(120, None, (150, true))])
    {
        let gap = Some(AcceptedGap { at: minute(from), ended_at });
        with_backups(
            |record| record.archive.as_mut().unwrap().gap = gap,
            |group| {
                let plan = format!("{:?}", plan_of(group, time).unwrap());
                assert_eq!(plan.contains("outside the spans"), is_doubted, "{plan}");
            },
        );
    }
}

fn plan_of(group: &GroupSnapshot<'_>, time: i64) -> Result<RequestReply, ApiError> {
    let target = RestoreTarget::Time(minute(time));
    let action = OperatorAction::Restore { target, timeline: None, dry_run: true, in_place: false };
    fsm::requests::apply(group, &action)
}

#[test]
fn the_newest_damaged_backup_of_each_repository_counts() {
    with_backups(
        |_| (),
        |group| {
            let (mut record, mut view) = (group.record.clone(), group.view.clone());
            for (repository, end) in [(1, 100), (2, 1), (2, 101), (1, 2)] {
                let report = view.nodes.values_mut().next().unwrap().report.as_mut().unwrap();
                let backups = report.archive.as_mut().unwrap().backups.as_mut().unwrap();
                backups.damaged.push((repository, minute(end)));
                while let Some(decision) =
                    fsm::rules::step(&GroupSnapshot::new(&record, &view, group.now), 0)
                {
                    record = decision.record;
                }
            }
            assert_eq!(record.archive.unwrap().failed_tests, [(1, minute(100)), (2, minute(101))]);
        },
    );
}

#[test]
fn a_node_that_restores_in_place_takes_no_other_order() {
    let world = healthy(3);
    let id = standbys(&world)[0];
    let begin = |record: &mut GroupRecord| {
        let (target, from, onto) = (RestoreTarget::Latest, TimelineId(1), TimelineId(3));
        record.archive.as_mut().unwrap().tasks.push(TaskRecord {
            id: 9,
            task: ArchiveTask::Restore { target, from, onto, complete_at: None, in_place: true },
            node: id,
            requested_at: minute(150),
            epoch: record.epoch,
            is_scheduled: false,
            is_ready: false,
        });
    };
    with_backups(begin, |group| {
        let node = group.record.nodes[&id].name.clone();
        for action in
            [OperatorAction::Restart { node: node.clone() }, OperatorAction::Reinit { node }]
        {
            let refusal = fsm::requests::apply(group, &action).unwrap_err();
            assert!(refusal.message.contains("`pgtandem cancel 9`"), "{refusal:?}");
        }
    });
}

/// A group with a backup at minute 1 and one at minute 100.
fn with_backups(change: impl FnOnce(&mut GroupRecord), ask: impl FnOnce(&GroupSnapshot<'_>)) {
    let world = healthy(3);
    let snapshot = world.monitor.snapshot(world.now);
    let (mut record, mut view) = (snapshot.record.clone(), snapshot.view.clone());
    for report in view.nodes.values_mut().filter_map(|it| it.report.as_mut()) {
        let backups = Some(Box::new(BackupReport { can_restore: true, ..BackupReport::default() }));
        report.archive = Some(ArchiveView { backups, ..ArchiveView::default() });
    }
    let backup = |at| StoredBackup { finished_at: minute(at), ..StoredBackup::default() };
    record.archive.get_or_insert_default().catalog = vec![backup(1), backup(100)];
    change(&mut record);
    ask(&GroupSnapshot::new(&record, &view, fsm::Now { wall: minute(200), ..snapshot.now }));
}

#[test]
fn no_time_is_shown_before_the_oldest_of_a_full_list_of_restores() {
    let restore = |record: &mut GroupRecord| {
        let timeline = GroupHistory::present(&record.lineage).unwrap().timeline;
        let at =
            |at| PastRestore { at: minute(at), left: timeline, onto: timeline, archived: None };
        record.archive.as_mut().unwrap().restores = (10..26).map(at).collect();
    };
    with_backups(restore, |group| {
        let spans = fsm::explain::backups::list(group).unwrap().status.spans;
        assert_eq!(spans, [TimeSpan { from: minute(10), until: minute(100) }]);
        assert!(plan_of(group, 9).unwrap_err().message.contains("--timeline"));
    });
}

/// The digest of the list must stay the same too, since a keeper of that release compares it.
#[test]
fn the_fields_of_0_3_0_are_stored_unchanged() {
    let stored = r#"{"owner":"default-1","catalog":[{"label":"20261228-112541F","kind":"full",
        "started_at":"2026-12-28T11:25:41Z","finished_at":"2026-12-28T11:25:49Z",
        "end":{"timeline":1,"lsn":"0/628EF80"},"data_bytes":23018683,"stored_bytes":4536720}],
        "tasks":[{"id":2,"task":{"task":"restore","target":"latest","from":5,"onto":7},"node":1,
        "requested_at":"2026-12-28T12:10:00Z","epoch":3,"is_scheduled":false,"is_ready":false}],
        "due":{"full":"2027-01-03T01:00:00Z"},"failure":null,"verification":null,
        "restores":[{"at":"2026-12-28T12:00:00Z","left":1,"onto":3}]}"#;
    let record: fsm::group::record::ArchiveRecord = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&record).unwrap(), stored.replace(char::is_whitespace, ""));
}
