//! Timelines that were created outside pgtandem, and that an operator accepts or not.

use fsm::explain::timelines::timelines;
use fsm::group::GroupPhase;
use fsm::group::GroupSnapshot;
use fsm::group::election::{ElectionChoice, ElectionWait, choose};
use fsm::requests::{RequestReply, apply};
use shared::api::{OperationOutcome, OperatorAction, TimelineState};
use shared::ids::{NodeId, TimelineId};
use shared::settings::GroupSettings;
use sim::{SimWorld, WalkPlan, at, walk};

fn formed() -> (SimWorld, NodeId, Vec<NodeId>) {
    let settings = GroupSettings { node_timeout_ms: 3000, ..GroupSettings::default() };
    let mut world = WalkPlan { settings, ..WalkPlan::new(3) }.world(1);
    walk::converge(&mut world).unwrap();
    let record = &world.monitor.record;
    let primary = record.primary.unwrap();
    let standbys = record.nodes.keys().copied().filter(|id| *id != primary).collect();
    (world, primary, standbys)
}

/// Like `walk::round`, but without ending the maintenance.
fn rounds(world: &mut SimWorld, count: usize) {
    for _ in 0..count {
        for id in world.ids() {
            drop(world.keeper_turn(id));
            world.postgres_turn(id);
        }
        while !world.messages.is_empty() {
            world.deliver();
        }
        world.monitor_turn();
        world.pass(10);
    }
}

fn accept(timeline: u32) -> OperatorAction {
    let reason = "it has what is needed".to_owned();
    OperatorAction::AcceptTimeline { timeline: TimelineId(timeline), reason, fenced: false }
}

fn ask(world: &mut SimWorld, action: &OperatorAction) -> Result<OperationOutcome, (u8, String)> {
    let (record, view) = (&world.monitor.record, &world.monitor.view);
    match apply(&GroupSnapshot::new(record, view, at(world.now)), action) {
        Ok(RequestReply::Already(result)) => Ok(result.outcome),
        Ok(RequestReply::Decided(decision, result)) => {
            decision.record.validate().unwrap();
            world.monitor.commit(*decision, world.now);
            Ok(result.outcome)
        }
        Err(error) => Err((error.code, error.reason)),
    }
}

/// Promotes a standby during maintenance and ends that, so that its keeper stops it. It then has its own log.
fn promoted_by_hand(world: &mut SimWorld, id: NodeId) -> u32 {
    let node = world.monitor.record.nodes[&id].name.clone();
    ask(world, &OperatorAction::Maintenance { node, on: true, allow_failover: false }).unwrap();
    rounds(world, 100);
    world.promote_by_hand(id);
    rounds(world, 50);
    let view = &world.monitor.view;
    view.report(id).unwrap().diverged.as_ref().unwrap().history.timeline.0
}

#[test]
fn an_accepted_timeline_becomes_the_groups() {
    let (mut world, old, standbys) = formed();
    let chosen = standbys[0];
    let timeline = promoted_by_hand(&mut world, chosen);
    let epoch = world.monitor.record.epoch;
    assert_eq!(ask(&mut world, &accept(timeline)), Ok(OperationOutcome::Accepted));
    assert!(!world.monitor.record.nodes[&chosen].maintenance);
    // A repeated request continues the operation.
    assert_eq!(ask(&mut world, &accept(timeline)), Ok(OperationOutcome::Accepted));
    rounds(&mut world, 400);
    assert_eq!(walk::settled(&world), Some(chosen), "{:?}", world.monitor.record.phase);
    let record = &world.monitor.record;
    assert_eq!(record.finished.last().unwrap().outcome, OperationOutcome::Done);
    // The timeline has its own epoch, and the promotion another one.
    assert_eq!(record.epoch.0, epoch.0 + 2);
    let entry = record.lineage.entry(epoch.next()).unwrap();
    assert_eq!((entry.timeline.0, entry.accepted), (timeline, Some(chosen)));
    let parent = record.present_timeline().unwrap().start.unwrap().parent;
    assert_eq!(parent, Some(epoch.next()));
    for id in [old, standbys[1]] {
        let log = &world.machines.get(id).unwrap().log;
        assert_eq!(log.timeline(), world.machines.get(chosen).unwrap().log.timeline());
    }
    // The log of another node on a timeline with that number must not be accepted as this one.
    let lineage =
        |id| GroupSnapshot::new(record, &world.monitor.view, at(0)).assignment(id).unwrap().lineage;
    assert_eq!(lineage(chosen).entry(epoch.next()).unwrap().accepted, None);
    assert_eq!(lineage(old).entry(epoch.next()).unwrap().accepted, Some(chosen));
}

#[test]
fn timelines_that_cannot_be_accepted() {
    let (mut world, _, standbys) = formed();
    let timeline = promoted_by_hand(&mut world, standbys[0]);
    let mut expect = |action: &OperatorAction, code: u8, reason: &str| {
        assert_eq!(ask(&mut world, action), Err((code, reason.to_owned())), "{action:?}");
    };
    expect(&accept(timeline + 50), 3, "unknown_timeline");
    let silent = OperatorAction::AcceptTimeline {
        timeline: TimelineId(timeline),
        reason: "  ".to_owned(),
        fenced: true,
    };
    expect(&silent, 1, "bad_value");
    let present = world.monitor.record.present_timeline().unwrap().timeline.0;
    assert_eq!(ask(&mut world, &accept(present)), Ok(OperationOutcome::Done));
    // A second node that reports the same number and the same files.
    let stray = world.monitor.view.report(standbys[0]).unwrap().diverged.clone();
    let evidence = world.monitor.view_mut().nodes.get_mut(&standbys[1]).unwrap();
    evidence.report.as_mut().unwrap().diverged = stray;
    assert_eq!(ask(&mut world, &accept(timeline)), Err((3, "ambiguous_timeline".to_owned())));
}

/// No data is given up for a node that is lost meanwhile.
#[test]
fn an_accepted_timeline_lapses_with_its_node() {
    let (mut world, old, standbys) = formed();
    let timeline = promoted_by_hand(&mut world, standbys[0]);
    assert_eq!(ask(&mut world, &accept(timeline)), Ok(OperationOutcome::Accepted));
    world.crash_host(standbys[0]);
    rounds(&mut world, 600);
    let record = &world.monitor.record;
    assert_eq!(record.phase, GroupPhase::Serving);
    assert!(record.primary == Some(old) || record.primary == Some(standbys[1]));
    assert!(record.lineage.0.iter().all(|entry| entry.accepted.is_none()));
    assert_eq!(record.finished.last().unwrap().outcome, OperationOutcome::Failed);
}

/// A node that may still serve has to be sealed, dead, or declared fenced, as for any accepted data loss.
#[test]
fn the_old_primary_must_be_stopped_first() {
    let (mut world, old, standbys) = formed();
    let timeline = promoted_by_hand(&mut world, standbys[0]);
    world.set_cut(old, sim::world::MONITOR, true);
    world.set_cut(standbys[1], sim::world::MONITOR, true);
    assert_eq!(ask(&mut world, &accept(timeline)), Ok(OperationOutcome::Accepted));
    rounds(&mut world, 300);
    let record = &world.monitor.record;
    let election = record.phase.election().unwrap();
    let choice =
        choose(&GroupSnapshot::new(record, &world.monitor.view, at(world.now)), election, 0);
    assert!(matches!(choice, ElectionChoice::Wait(ElectionWait::Fencing(_))), "{choice:?}");
    let fenced = OperatorAction::AcceptTimeline {
        timeline: TimelineId(timeline),
        reason: "it is off".to_owned(),
        fenced: true,
    };
    assert_eq!(ask(&mut world, &fenced), Ok(OperationOutcome::Accepted));
    rounds(&mut world, 200);
    assert_eq!(world.monitor.record.primary, Some(standbys[0]));
}

#[test]
fn timelines_show_an_accepted_one() {
    let (mut world, _, standbys) = formed();
    let timeline = promoted_by_hand(&mut world, standbys[0]);
    let timelines_of = |world: &SimWorld| timelines(&world.monitor.snapshot(world.now), &[]);
    let before = timelines_of(&world);
    assert_eq!(before.strays.len(), 1);
    assert_eq!(before.strays[0].timeline.0, timeline);
    ask(&mut world, &accept(timeline)).unwrap();
    rounds(&mut world, 400);
    let after = timelines_of(&world);
    assert!(after.strays.is_empty());
    let states: Vec<_> = after.timelines.iter().map(|t| (t.state, t.accepted)).collect();
    let expected = [
        (TimelineState::Passed, false),
        (TimelineState::Passed, true),
        (TimelineState::Present, false),
    ];
    assert_eq!(states, expected);
    assert_eq!(after.timelines[2].nodes.len(), 3);
}
