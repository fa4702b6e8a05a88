//! Major upgrades, step by step (rule 26 of `docs/internals/safety.md`).

use crate::takeovers::{formed, serves, turns_until};
use fsm::group::election::witnesses;
use shared::api::OperatorAction;
use shared::ids::NodeId;
use shared::settings::GroupSettings;
use shared::upgrade::{UpgradeOptions, UpgradeStage};
use sim::ledger::BrokenPromise;
use sim::{Mutation, SimWorld, WalkPlan, walk};

/// A group whose primary has just been told to stop for an upgrade.
fn draining(nodes: u64, keep: Option<&str>, mutation: Mutation) -> (SimWorld, NodeId, Vec<NodeId>) {
    let settings = GroupSettings {
        number_sync_standbys: Some(u32::from(nodes > 1)),
        ..WalkPlan::new(nodes).settings
    };
    let (mut world, primary, standbys) = formed(nodes, settings, mutation);
    let options =
        UpgradeOptions { to: 18, dry_run: false, max_outage_ms: 60_000, drop_logical: false };
    world.ask(&OperatorAction::Upgrade { options, keep: keep.map(str::to_owned) });
    reach(&mut world, UpgradeStage::Converting);
    (world, primary, standbys)
}

fn reach(world: &mut SimWorld, stage: UpgradeStage) {
    let is_there = |world: &SimWorld| world.monitor.record.versions.at(stage).is_some();
    turns_until(world, is_there);
    assert!(is_there(world), "no {stage}: {}", world.trace().join("\n"));
}

fn has_package(world: &SimWorld, id: NodeId) -> bool {
    let progress = world.machines.get(id).unwrap().view.upgrade.progress.as_ref();
    progress.is_some_and(|it| it.package().is_some())
}

/// Clients write wherever they can.
fn busy_turns(world: &mut SimWorld, rounds: usize) {
    for _ in 0..rounds {
        world.ids().into_iter().for_each(|id| world.write(id));
        walk::turns(world);
    }
}

fn loses_a_commit_without(mutation: Mutation, script: impl Fn(Mutation) -> SimWorld) {
    let whole = script(Mutation::None);
    assert_eq!(whole.violation(), None, "{}", whole.trace().join("\n"));
    let world = script(mutation);
    let (found, trace) = (world.violation(), world.trace().join("\n"));
    assert!(matches!(found, Some(BrokenPromise::Lost { .. })), "{found:?}\n{trace}");
}

/// One standby is slow. Meanwhile the others serve with the old version, and then take the catalogs from before.
///
/// C50 (P1): while C assembles its data, A is elected again and acknowledges a commit. Then all take the catalogs from
/// before that commit. Prevented by rule 26.
#[test]
fn no_node_is_elected_during_an_upgrade() {
    loses_a_commit_without(Mutation::ElectsInUpgrade, |mutation| {
        let (mut world, primary, standbys) = draining(3, Some("none"), mutation);
        let (quick, slow) = (standbys[0], standbys[1]);
        // The slow one cannot fetch the package.
        while world.monitor.record.versions.at(UpgradeStage::Assembling).is_none() {
            walk::turns(&mut world);
        }
        world.set_cut(primary, slow, true);
        (0..10).for_each(|_| drop(world.keeper_turn(quick)));
        busy_turns(&mut world, 100);
        world.crash_host(slow);
        busy_turns(&mut world, 600);
        world
    });
}

/// A standby has missed the last commit and the upgrade. It returns when the kept node has failed.
///
/// C52 (P1): C has missed the last commit before the upgrade. The kept node fails during a rollback, and C is elected.
/// Prevented by rule 26.
#[test]
fn a_rollback_needs_the_whole_old_log() {
    loses_a_commit_without(Mutation::RollsBackShort, |mutation| {
        let (mut world, primary, standbys) = draining(4, None, mutation);
        let (short, kept) = (standbys[0], standbys[2]);
        world.crash_host(short);
        world.write(primary);
        (0..4).for_each(|_| world.ids().into_iter().for_each(|id| world.postgres_turn(id)));
        reach(&mut world, UpgradeStage::Decided);
        busy_turns(&mut world, 100);
        world.ask(&OperatorAction::RollBackUpgrade { allow_data_loss: true });
        world.crash_host(kept);
        world.restart(short);
        busy_turns(&mut world, 1200);
        world
    });
}

fn has_no_primary_without(mutation: Mutation, script: impl Fn(Mutation) -> SimWorld) {
    for (mutation, expected) in [(Mutation::None, true), (mutation, false)] {
        let mut world = script(mutation);
        let has_primary = |world: &SimWorld| world.ids().into_iter().any(|id| serves(world, id));
        turns_until(&mut world, has_primary);
        assert_eq!(has_primary(&world), expected, "{mutation}: {}", world.trace().join("\n"));
    }
}

/// The monitor decides on the report of a keeper that has ended before it learnt the package.
#[test]
fn the_converted_data_outlive_their_keeper() {
    has_no_primary_without(Mutation::DiscardsConverted, |mutation| {
        let (mut world, primary, _) = draining(1, None, mutation);
        turns_until(&mut world, |world| has_package(world, primary));
        drop(world.keeper_turn(primary));
        world.crash_keeper(primary);
        world.restart(primary);
        drop(world.keeper_turn(primary));
        reach(&mut world, UpgradeStage::Decided);
        world
    });
}

/// The standby fails while it assembles its data, so the upgrade is given up.
#[test]
fn the_old_data_stay_until_the_decision() {
    has_no_primary_without(Mutation::SwitchesEarly, |mutation| {
        let (mut world, _, standbys) = draining(2, None, mutation);
        reach(&mut world, UpgradeStage::Assembling);
        world.crash_host(standbys[0]);
        turns_until(&mut world, |world| world.monitor.record.versions.upgrade.is_none());
        world
    });
}

/// The primary fails for good before a standby has fetched its files.
#[test]
fn the_decision_waits_for_a_standby() {
    has_no_primary_without(Mutation::DecidesAlone, |mutation| {
        let (mut world, primary, standbys) = draining(3, Some("none"), mutation);
        turns_until(&mut world, |world| has_package(world, primary));
        for id in standbys {
            world.set_cut(primary, id, true);
        }
        busy_turns(&mut world, 100);
        world.crash_host(primary);
        world
    });
}

#[test]
fn a_rollback_gives_up_commits_only_with_consent() {
    loses_a_commit_without(Mutation::RollsBackUnasked, |mutation| {
        let (mut world, ..) = draining(3, None, mutation);
        reach(&mut world, UpgradeStage::Decided);
        busy_turns(&mut world, 200);
        world.ask(&OperatorAction::RollBackUpgrade { allow_data_loss: false });
        busy_turns(&mut world, 600);
        world
    });
}

/// The seals are about logs of the old version.
#[test]
fn the_decision_needs_new_seals() {
    for mutation in [Mutation::None, Mutation::DecidesUnsealed] {
        let (mut world, ..) = draining(3, None, mutation);
        reach(&mut world, UpgradeStage::Decided);
        let is_invalid = matches!(world.violation(), Some(BrokenPromise::Record(_)));
        assert_eq!(is_invalid, mutation != Mutation::None, "{}", world.trace().join("\n"));
    }
}

/// The primary has sealed its log before `pg_upgrade` added to it.
#[test]
fn giving_up_needs_new_seals() {
    for mutation in [Mutation::None, Mutation::GivesUpUnsealed] {
        let (mut world, primary, _) = draining(3, None, mutation);
        turns_until(&mut world, |world| has_package(world, primary));
        let end = world.machines.get(primary).unwrap().log.end();
        world.monitor.decisions = Some(Vec::new());
        world.crash_host(primary);
        turns_until(&mut world, |world| world.monitor.record.versions.upgrade.is_none());
        let mut records = world.monitor.decisions.iter().flatten().map(|(_, it)| &it.record);
        let given_up = records.find(|record| record.versions.upgrade.is_none()).unwrap();
        let counted = witnesses(given_up, &world.monitor.view).get(&primary).copied();
        let is_false = counted.is_some_and(|position| position.lsn < end);
        assert_eq!(is_false, mutation != Mutation::None, "{}", world.trace().join("\n"));
    }
}

/// Otherwise a restore would begin with a backup of the old version.
#[test]
fn the_new_version_continues_no_old_log() {
    for mutation in [Mutation::None, Mutation::ContinuesOldEpoch] {
        let (mut world, ..) = draining(3, None, mutation);
        reach(&mut world, UpgradeStage::Decided);
        let record = &world.monitor.record;
        let end = record.versions.upgrade.as_ref().unwrap().package.as_ref().unwrap().end;
        assert_eq!(record.lineage.is_prefix(end, record.epoch), mutation != Mutation::None);
    }
}

/// All nodes with the new version fail before one is elected.
#[test]
fn a_rollback_before_the_first_election_needs_no_consent() {
    let (mut world, primary, standbys) = draining(3, None, Mutation::None);
    reach(&mut world, UpgradeStage::Decided);
    world.crash_host(primary);
    world.crash_host(standbys[0]);
    busy_turns(&mut world, 300);
    world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: true });
    assert!(
        world.trace().last().is_some_and(|line| line.contains("no_candidate")),
        "{:?}",
        world.trace().last()
    );
    world.ask(&OperatorAction::RollBackUpgrade { allow_data_loss: false });
    world.restart(standbys[0]);
    busy_turns(&mut world, 1200);
    assert!(serves(&world, standbys[1]), "{}", world.trace().join("\n"));
    assert!(world.violation().is_none() && !world.ledger.has_losses());
}
