//! What `status`, `explain` and predictions say about WAL that is not replayed yet.

use crate::group::{healthy, name, primary, standbys};
use fsm::explain::status::status;
use fsm::explain::{blockers, explain};
use fsm::group::record::{ElectionState, GroupPhase};
use fsm::whatif::{self, succession};
use shared::api::{Blocker, OperatorAction, ReplayStatus};
use shared::ids::NodeId;
use shared::report::{NodeReport, ReplayBacklog, StepView};
use sim::SimWorld;
use std::collections::BTreeSet;

fn report(world: &mut SimWorld, id: NodeId) -> &mut NodeReport {
    world.monitor.view_mut().nodes.get_mut(&id).unwrap().report.as_mut().unwrap()
}

fn lags(world: &mut SimWorld, id: NodeId, ms: u64) {
    report(world, id).backlog = Some(ReplayBacklog { bytes: 2 << 30, ms });
}

fn replays(world: &mut SimWorld, id: NodeId) {
    lags(world, id, 12_000);
    let (name, progress) = (StepView::REPLAY.to_owned(), Some((1 << 30, 3 << 30)));
    report(world, id).step =
        Some(StepView { name, progress, elapsed_ms: 6000, limit_ms: None, is_wait: false });
}

/// An election without a report of the primary, in which no node is sealed although the grace period has ended.
fn electing() -> SimWorld {
    let mut world = healthy(3);
    let old = primary(&world);
    let record = world.monitor.record_mut();
    record.phase = GroupPhase::Electing(ElectionState::because("primary-dead"));
    record.ticket = record.ticket.next();
    world.now += 60_000;
    let now = fsm::Millis(world.now);
    let view = world.monitor.view_mut();
    view.nodes.remove(&old);
    view.nodes.values_mut().for_each(|evidence| evidence.reported_at = now);
    world
}

fn blocked(world: &SimWorld) -> Vec<Blocker> {
    blockers(&world.monitor.snapshot(world.now))
}

#[test]
fn status_and_explain_show_a_long_replay() {
    let mut world = healthy(3);
    let [slow, usual] = standbys(&world)[..] else { panic!("two standbys") };
    lags(&mut world, slow, 12_000);
    lags(&mut world, usual, 200);
    let group = world.monitor.snapshot(world.now);
    let status = status(&group);
    let of = |id| status.nodes.iter().find(|node| node.id == id).unwrap();
    assert_eq!(of(slow).replay, Some(ReplayStatus { bytes: 2 << 30, ms: Some(12_000) }));
    assert!(of(slow).warnings[0].contains("2048 MB of WAL to replay (about 12 s)"));
    assert_eq!((of(usual).warnings.len(), of(primary(&world)).replay), (0, None));
    let found: Vec<_> = explain(&group, None).wanting.into_iter().map(|it| it.rule).collect();
    assert_eq!(found, ["has-replayed"]);
    assert_eq!(blocked(&world), []);
}

#[test]
fn the_outage_includes_the_replay_of_the_candidate_but_not_of_a_running_standby() {
    let mut world = healthy(3);
    let [first, second] = standbys(&world)[..] else { panic!("two standbys") };
    let next = |world: &SimWorld| succession(&world.monitor.snapshot(world.now), &[]).unwrap();
    let usual = next(&world).outage.unwrap();
    lags(&mut world, first, 5000);
    lags(&mut world, second, 12_000);
    let next = next(&world);
    let outage = next.outage.unwrap();
    assert_eq!((usual.replay_ms, outage.replay_ms), (0, 5000));
    assert_eq!(outage.processes_ms, usual.processes_ms + 5000);
    assert!(outage.host_ms >= usual.host_ms + 5000, "{outage:?}");
    let text = next.prediction.describe_replays().unwrap();
    assert!(text.contains("it is promoted") && !text.contains("it can confirm commits"), "{text}");
}

#[test]
fn a_replay_that_no_commit_waits_for_is_no_outage() {
    let mut world = healthy(3);
    let [slow, fast] = standbys(&world)[..] else { panic!("two standbys") };
    lags(&mut world, slow, 12_000);
    let to_slow = OperatorAction::Switchover { to: Some(name(&world, slow)) };
    let refused = whatif::ask(&world.monitor.snapshot(world.now), &to_slow).unwrap_err();
    assert!(refused.message.contains("max-replay-time"), "{refused:?}");
    lags(&mut world, slow, 8000);
    let group = world.monitor.snapshot(world.now);
    let to = |id| {
        let action = OperatorAction::Switchover { to: Some(name(&world, id)) };
        whatif::ask(&group, &action).unwrap().replay_ms()
    };
    // The old primary confirms the commits.
    assert_eq!((to(fast), to(slow)), (0, 8000));
    // A standby that streams confirms commits whatever it has replayed.
    assert_eq!(whatif::if_dies(&group, &BTreeSet::from([fast])).replays, []);
}

#[test]
fn an_election_that_waits_for_live_nodes_advises_no_data_loss() {
    let mut world = electing();
    let slow = standbys(&world)[0];
    replays(&mut world, slow);
    let found = blocked(&world);
    let codes: Vec<_> = found.iter().map(|it| it.code.as_str()).collect();
    assert_eq!(codes, ["waiting_for_answers", "replaying"]);
    let progress = "has 2048 MB of WAL to replay (about 12 s); 1024 MB of 3072 MB are replayed";
    assert_eq!(found[1].text, format!("{} {progress}", name(&world, slow)));
    assert!(!format!("{found:?}").contains("allow-data-loss"), "{found:?}");
}

#[test]
fn only_absent_nodes_are_named_as_missing_witnesses() {
    let mut world = electing();
    let [slow, absent] = standbys(&world)[..] else { panic!("two standbys") };
    replays(&mut world, slow);
    world.monitor.view_mut().nodes.remove(&absent);
    let first = blocked(&world).remove(0);
    assert_eq!(first.code, "not_enough_witnesses");
    assert!(first.nodes.contains(&name(&world, absent)), "{first:?}");
    assert!(!first.nodes.contains(&name(&world, slow)), "{first:?}");
}

#[test]
fn a_promotion_shows_the_replay_that_it_waits_for() {
    let mut world = healthy(3);
    let elected = primary(&world);
    world.monitor.record_mut().phase = GroupPhase::Promoting;
    replays(&mut world, elected);
    let codes: Vec<_> = blocked(&world).into_iter().map(|it| it.code).collect();
    assert_eq!(codes, ["promoting", "replaying"]);
}
