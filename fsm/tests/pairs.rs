//! Each action against each stage of each activity. `pairs.txt` has the answers; after an intended change,
//! `PGTANDEM_WRITE_PAIRS=1` writes it again.

use crate::group::{name, primary, run_for, standbys};
use fsm::group::GroupRecord;
use fsm::requests::{RequestReply, apply};
use shared::api::{ErrorReason, OperatorAction};
use shared::ids::{SystemIdentifier, TimelineId};
use sim::actions::{self, NamedAction};
use sim::outside::OutsideWorld;
use sim::sites::{SiteMutation, TwoSites};
use sim::{SimWorld, WalkPlan, walk};
use std::collections::{BTreeMap, BTreeSet};

/// Longer than any operation takes.
const ROUNDS: usize = 120;

/// All actions. Those on a node are about the last one.
fn all_actions(world: &SimWorld) -> Vec<NamedAction> {
    let node = name(world, *world.monitor.record.nodes.keys().last().unwrap());
    [
        actions::on_node(&node),
        actions::drops(&node),
        actions::on_group(),
        actions::on_data(TimelineId(2)),
        actions::on_site(SystemIdentifier(18)),
        vec![("site promote with loss", actions::promote_site(true))],
        actions::on_way_back(),
    ]
    .concat()
}

/// What is under way, by the stored fields.
fn stage(record: &GroupRecord) -> String {
    let site = record.site.clone().unwrap_or_default();
    let takeover = record.standby_cluster().and_then(|it| it.takeover);
    let flags = [
        (
            record.phase.election().is_some_and(fsm::group::record::ElectionState::drains),
            "draining",
        ),
        (record.primary.is_some() && !record.is_sync_settled(), "sync change"),
        (site.claim.is_some(), "declaring"),
        (takeover.is_some_and(|it| it.is_declared), "declared"),
        (site.is_shut_down, "shut down"),
        (record.paused.is_some(), "paused"),
        (record.is_on_way_back(), "way back"),
        (record.application.is_some(), "application"),
    ];
    let mut parts = vec![record.operation.as_ref().map_or("idle", |it| it.kind.name()).to_owned()];
    parts.push(record.phase.kind().as_str().to_owned());
    parts.extend(flags.iter().filter(|it| it.0).map(|it| it.1.to_owned()));
    parts.extend(record.tasks().map(|it| format!("task {}", it.task.name())));
    parts.extend(record.versions.upgrade.iter().map(|it| it.stage.to_string()));
    parts.join(", ")
}

/// `None` if it is refused for a reason of its own, or has nothing to do.
fn answer(world: &SimWorld, action: &OperatorAction) -> Option<&'static str> {
    let before = &world.monitor.record;
    let (decision, result) = match apply(&world.monitor.snapshot(world.monitor_now()), action) {
        Ok(RequestReply::Decided(decision, result)) => (decision, result),
        Ok(RequestReply::Already(_)) => return None,
        Err(refusal) => return refusal.is(ErrorReason::Busy).then_some("busy"),
    };
    let mut monitor = world.monitor.clone();
    monitor.commit((*decision).clone(), world.monitor_now());
    assert_eq!(monitor.violation, None, "{action:?} during {}", stage(before));
    let id = |record: &GroupRecord| record.operation.as_ref().map(|it| it.id);
    Some(match (id(before), id(&decision.record)) {
        (None, Some(_)) => "begins",
        (old, new) if old != new => "ends it",
        (_, new) if new == Some(result.id) => "joins",
        _ => "beside",
    })
}

/// The actions that begin an activity.
fn beginnings(world: &SimWorld) -> impl Iterator<Item = OperatorAction> {
    all_actions(world).into_iter().map(|it| it.1).filter(|action| {
        let mut asked = world.clone();
        asked.ask(action);
        stage(&asked.monitor.record) != stage(&world.monitor.record)
    })
}

#[derive(Default)]
struct Answers(BTreeMap<String, String>);

impl Answers {
    fn observe(&mut self, place: &str, world: &SimWorld) {
        self.0.entry(format!("{place}: {}", stage(&world.monitor.record))).or_insert_with(|| {
            let mut answers: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for (name, action) in all_actions(world) {
                if let Some(answer) = answer(world, &action) {
                    answers.entry(answer).or_default().push(name);
                }
            }
            answers.iter().fold(String::new(), |text, (answer, names)| {
                format!("{text}  {answer}: {}\n", names.join(", "))
            })
        });
    }

    fn of_group(&mut self, place: &str, world: &SimWorld) {
        self.observe(place, world);
        for action in beginnings(world) {
            let mut world = world.clone();
            world.ask(&action);
            for _ in 0..ROUNDS {
                self.observe(place, &world);
                walk::turns(&mut world);
            }
        }
    }

    fn of_site(&mut self, sites: &TwoSites, site: usize) {
        for action in beginnings(&sites.worlds[site]) {
            let mut sites = sites.clone();
            sites.ask(site, &action);
            for _ in 0..ROUNDS {
                self.observe("first site", &sites.worlds[0]);
                self.observe("second site", &sites.worlds[1]);
                sites.rounds(1);
            }
        }
    }
}

/// Three nodes with an archive and short timers.
pub fn with_backups() -> SimWorld {
    let mut world = WalkPlan::new(3).world(1);
    world.tasks.get_or_insert_default();
    walk::converge(&mut world).unwrap();
    run_for(&mut world, 1);
    world
}

/// The action with this name.
pub fn action(world: &SimWorld, name: &str) -> OperatorAction {
    all_actions(world).into_iter().find(|it| it.0 == name).unwrap().1
}

/// The same group some seconds after this action.
pub fn after(name: &str) -> SimWorld {
    let mut world = with_backups();
    world.ask(&action(&world, name));
    run_for(&mut world, 3);
    world
}

#[test]
fn each_action_during_each_activity() {
    let (mut answers, world) = (Answers::default(), with_backups());
    let kinds =
        all_actions(&world).into_iter().map(|it| serde_json::json!(it.1)["action"].to_string());
    assert_eq!(kinds.collect::<BTreeSet<_>>().len(), 38);
    for world in [&world, &after("maintenance on"), &after("upgrade")] {
        answers.of_group("group", world);
    }
    let mut strayed = after("maintenance on");
    strayed.promote_by_hand(standbys(&world)[1]);
    run_for(&mut strayed, 1);
    answers.of_group("stray timeline", &strayed);

    let mut stuck = world.clone();
    stuck.crash_host(primary(&world));
    stuck.crash_host(standbys(&world)[0]);
    run_for(&mut stuck, 2);
    answers.of_group("stuck", &stuck);

    let mut sites = TwoSites::new(7, 3, SiteMutation::None).unwrap();
    sites.add_backups();
    answers.of_site(&sites, 0);
    answers.of_site(&sites, 1);
    answers.of_group("outside", &OutsideWorld::new(7, 3).world);

    let lines = answers.0.into_iter().flat_map(|(stage, lines)| [stage, "\n".to_owned(), lines]);
    let text: String = lines.collect();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/pairs.txt");
    if std::env::var_os("PGTANDEM_WRITE_PAIRS").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    let stored = std::fs::read_to_string(path).unwrap();
    let first = text.lines().zip(stored.lines()).enumerate().find(|(_, (new, old))| new != old);
    assert!(text == stored, "the answers differ from {path}: {first:#?}");
}
