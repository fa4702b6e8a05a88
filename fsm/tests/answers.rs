//! Status and explanations: at every moment of random walks they match the actual state, and for a stuck group there
//! is always a reason.

use fsm::Millis;
use fsm::explain::explain;
use fsm::explain::status::status;
use fsm::group::GroupSnapshot;
use fsm::group::election::{ElectionChoice, choose};
use fsm::group::{GroupPhase, GroupRecord};
use fsm::trace::{DecisionCause, MonitorLine};
use shared::api::ArchiveStatus;
use shared::ids::{Epoch, TimelineId};
use shared::lsn::Lsn;
use shared::report::{ArchiveFailure, ArchiveView, ArchiveWork, ArchivedLog, ArchivedUpTo, Lease};
use sim::random::RandomSource;
use sim::{SimWorld, WalkPlan, at, walk};

const SEEDS: u64 = 60;
/// One in this many actions is a fault.
const CALM: u64 = 25;
/// More rounds than any timer needs.
const ROUNDS: usize = 400;

fn worlds() -> impl Iterator<Item = SimWorld> {
    (0..SEEDS).map(|seed| {
        let mut world = WalkPlan::new(2 + seed % 5).world(seed);
        walk::converge(&mut world).unwrap();
        world.faulty = true;
        world
    })
}

/// Status and explanation are based on one record and one view, and match both.
fn agree(world: &SimWorld) {
    let (record, view, now) = (&*world.monitor.record, &*world.monitor.view, at(world.now));
    let status = status(&GroupSnapshot::new(record, view, now));
    let group = explain(&GroupSnapshot::new(record, view, now), None);
    let explains = |text: &str| group.sentences.iter().any(|sentence| sentence.contains(text));
    assert_eq!(explains("the cluster accepts writes"), status.writable, "{group:?}");
    assert_eq!(status.primary.is_some(), record.phase == GroupPhase::Serving, "{status:?}");
    assert_eq!(status.nodes.len(), record.nodes.len());
    assert_eq!(status.sync.pending.is_some(), !record.is_sync_settled(), "{status:?}");
    if let Some(operation) = &status.operation {
        assert_eq!(operation.blocked_by, group.blocked_by);
    }
    for (id, node) in &record.nodes {
        let own = explain(&GroupSnapshot::new(record, view, now), Some(*id));
        assert!(own.sentences[0].starts_with(node.name.as_str()), "{own:?}");
        assert!(group.sentences.contains(&own.sentences[0]), "{group:?}");
        let zero = own.sentences.iter().any(|sentence| sentence.contains("candidate priority"));
        assert_eq!(zero, node.preferences.candidate_priority == 0);
    }
    let named = group.blocked_by.iter().flat_map(|blocker| &blocker.nodes);
    for name in named {
        assert!(record.nodes.values().any(|node| node.name == *name), "{group:?}");
    }
    if let GroupPhase::Electing(election) = &record.phase
        && !election.drains()
    {
        let waits = matches!(
            choose(&GroupSnapshot::new(record, view, now), election, 0),
            ElectionChoice::Wait(_)
        );
        assert_eq!(waits, !group.blocked_by.is_empty(), "{group:?}");
    }
}

#[test]
fn status_and_explanation_match_the_state() {
    let (mut writable, mut blocked) = (0, 0);
    for mut world in worlds() {
        for _ in 0..600 {
            walk::act(&mut world, CALM);
            agree(&world);
            let (record, view) = (&*world.monitor.record, &*world.monitor.view);
            let status = status(&GroupSnapshot::new(record, view, at(world.now)));
            writable += u32::from(status.writable);
            blocked += u32::from(
                !explain(&GroupSnapshot::new(record, view, at(world.now)), None)
                    .blocked_by
                    .is_empty(),
            );
        }
    }
    assert!(writable > 1000 && blocked > 1000, "{writable} {blocked}");
}

/// The lag in time is the primary's measurement, but at least the age of an unchanged position. Without a measurement
/// there is none.
#[test]
fn the_lag_in_time() {
    let mut world = WalkPlan::new(3).world(1);
    walk::converge(&mut world).unwrap();
    let primary = world.monitor.record.primary.unwrap();
    let standby = world.ids().into_iter().find(|id| *id != primary).unwrap();
    let index = world.monitor.record.nodes.keys().position(|id| *id == standby).unwrap();
    let row = |world: &mut SimWorld, measured, stalled_ms, replayed| {
        let evidence = world.monitor.view_mut().nodes.get_mut(&primary).unwrap();
        let report = evidence.report.as_mut().unwrap();
        let end = report.postgres.lsn;
        let row = report.replicas.iter_mut().find(|row| row.node == standby).unwrap();
        row.replay_lag_ms = measured;
        row.stalled_ms = stalled_ms;
        row.replayed = if replayed { end } else { None };
    };
    let shown = |world: &SimWorld, after| {
        let (record, view) = (&*world.monitor.record, &*world.monitor.view);
        status(&GroupSnapshot::new(record, view, at(world.now + after))).nodes[index].lag_ms
    };
    for (measured, stalled, replayed, lag) in [
        (None, 0, false, None),
        (Some(40), 0, false, Some(40)),
        (Some(40), 7000, false, Some(7000)),
        (None, 7000, false, Some(7000)),
        (Some(40), 0, true, Some(0)),
    ] {
        row(&mut world, measured, stalled, replayed);
        assert_eq!(shown(&world, 0), lag, "{measured:?} {stalled} {replayed}");
    }
    // The last measurement of a primary that no longer reports is outdated.
    assert_eq!(shown(&world, 60_000), None);
}

/// A link that loses packets stalls one stream after the other, and both ends still report.
#[test]
fn a_stream_that_stands_still_is_named() {
    let mut world = WalkPlan::new(3).world(1);
    walk::converge(&mut world).unwrap();
    let primary = world.monitor.record.primary.unwrap();
    let standby = world.ids().into_iter().find(|id| *id != primary).unwrap();
    let long_ms = world.monitor.record.settings.timers().fresh_report_ms();
    let mut named = |flushed, stalled_ms, after| {
        let evidence = world.monitor.view_mut().nodes.get_mut(&primary).unwrap();
        let rows = &mut evidence.report.as_mut().unwrap().replicas;
        let row = rows.iter_mut().find(|row| row.node == standby).unwrap();
        (row.flushed, row.stalled_ms) = (flushed, stalled_ms);
        let (record, view) = (&*world.monitor.record, &*world.monitor.view);
        let nodes = status(&GroupSnapshot::new(record, view, at(world.now + after))).nodes;
        let warns = |warnings: &[String]| warnings.iter().any(|it| it.contains("lost packets"));
        let shown = record.nodes.keys().zip(nodes);
        shown.filter(|(_, node)| warns(&node.warnings)).map(|(id, _)| *id).collect::<Vec<_>>()
    };
    let flushed = Some(Lsn::default());
    assert_eq!(named(flushed, long_ms - 1, 0), []);
    assert_eq!(named(flushed, long_ms, 0), [standby]);
    // A standby that has just returned.
    assert_eq!(named(None, long_ms, 0), []);
    // The silence of the nodes has its own warning.
    assert_eq!(named(flushed, long_ms, 60_000), []);
}

/// The remaining lease decreases with time.
#[test]
fn the_remaining_lease() {
    let mut world = WalkPlan::new(3).world(1);
    let left = |world: &SimWorld, after| {
        let (record, view) = (&*world.monitor.record, &*world.monitor.view);
        status(&GroupSnapshot::new(record, view, at(world.now + after))).lease_left
    };
    walk::converge(&mut world).unwrap();
    let view = world.monitor.view_mut();
    view.unlimited_lease = false;
    view.leases_end = Millis(at(world.now).mono.0 + 500);
    assert_eq!(left(&world, 0), Some(Lease::For { ms: 500 }));
    assert_eq!(left(&world, 400), Some(Lease::For { ms: 100 }));
    assert_eq!(left(&world, 600), Some(Lease::For { ms: 0 }));
    world.monitor.view_mut().unlimited_lease = true;
    assert_eq!(left(&world, 600), Some(Lease::Unlimited));
    world.monitor.record_mut().primary = None;
    assert_eq!(left(&world, 0), None);
}

/// The start of a failure stays constant, since the age of the report is included.
#[test]
fn the_progress_of_the_archive() {
    let mut world = WalkPlan::new(3).world(1);
    walk::converge(&mut world).unwrap();
    let primary = world.monitor.record.primary.unwrap();
    let index = world.monitor.record.nodes.keys().position(|id| *id == primary).unwrap();
    let shown = |world: &SimWorld, after| {
        let (record, view) = (&*world.monitor.record, &*world.monitor.view);
        status(&GroupSnapshot::new(record, view, at(world.now + after))).nodes[index]
            .archive
            .clone()
    };
    assert_eq!(shown(&world, 0), None);
    let evidence = world.monitor.view_mut().nodes.get_mut(&primary).unwrap();
    let report = evidence.report.as_mut().unwrap();
    report.postgres.lsn = Some(Lsn(5000));
    let segment = Some(ArchivedUpTo { timeline: TimelineId(3), end: Lsn(4000) });
    let error = "the disk is full".to_owned();
    report.archive = Some(ArchiveView {
        backups: None,
        archived: ArchivedLog { segment, ..ArchivedLog::default() },
        waiting: 2,
        oldest_ms: Some(9000),
        backed_up: Epoch(0),
        failing: vec![ArchiveFailure { work: ArchiveWork::Push, ms: 7000, error }],
    });
    let archive = shown(&world, 0).unwrap();
    assert_eq!((archive.timeline, archive.lsn), (Some(TimelineId(3)), Some(Lsn(4000))));
    assert_eq!((archive.behind_bytes, archive.backed_up_epoch), (Some(1000), None));
    let since = |archive: &ArchiveStatus| archive.failing[0].since.unwrap();
    let between = since(&archive) - archive.waiting_since.unwrap();
    assert_eq!(between.num_milliseconds(), 2000);
    // The wall clock does not advance in these tests, so a report that is half a second older gives a start half a
    // second earlier.
    let later = shown(&world, 500).unwrap();
    assert_eq!((since(&archive) - since(&later)).num_milliseconds(), 500);
}

/// Some hosts stay off, all other faults persist, and no further event happens.
#[test]
fn a_stuck_group_has_a_reason() {
    let mut still = 0;
    for mut world in worlds() {
        for _ in 0..200 {
            walk::act(&mut world, CALM);
        }
        world.random = RandomSource::of_step(world.now, 0);
        world.mend();
        let ids = world.ids();
        for id in ids {
            if world.random.one_in(2) {
                world.crash_host(id);
            }
        }
        for _ in 0..ROUNDS {
            walk::round(&mut world);
        }
        let (record, view) = (&*world.monitor.record, &*world.monitor.view);
        let (status, why) = (
            status(&GroupSnapshot::new(record, view, at(world.now))),
            explain(&GroupSnapshot::new(record, view, at(world.now)), None),
        );
        assert!(status.writable || !why.blocked_by.is_empty(), "{}", walk::describe(&world));
        still += u32::from(!status.writable);
    }
    assert!(still > 10, "{still}");
}

/// A trace contains all inputs of a decision, and no secrets.
#[test]
fn a_trace_can_be_read_again() {
    let mut lines = 0;
    for mut world in worlds().take(10) {
        for step in 0..300 {
            let (record, view) = (GroupRecord::clone(&world.monitor.record), &*world.monitor.view);
            let now = at(world.now);
            for cause in [DecisionCause::Started, DecisionCause::Rule(step)] {
                let line = MonitorLine {
                    now,
                    cause,
                    view: view.clone(),
                    before: record.clone(),
                    decision: record.monitor_started(now),
                };
                let Some(decision) = line.decided_again() else { continue };
                let line = MonitorLine { decision, ..line }.redacted();
                let text = serde_json::to_string(&line).unwrap();
                assert!(!text.contains("secret\":\"s"), "{text}");
                let read: MonitorLine = serde_json::from_str(&text).unwrap();
                assert_eq!(read, line);
                assert_eq!(read.decided_again(), Some(read.decision.clone()));
                lines += 1;
            }
            walk::act(&mut world, CALM);
        }
    }
    assert!(lines > 1000, "{lines}");
}
