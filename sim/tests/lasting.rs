//! P8: one fault that never ends, with the default timers. The judge is the application.

use crate::takeovers::formed;
use shared::api::{GroupStatus, OperatorAction};
use shared::ids::NodeId;
use shared::settings::GroupSettings;
use sim::machine::FrozenProcess;
use sim::partial::PartialFault;
use sim::world::MONITOR;
use sim::{Mutation, SimWorld, walk};

const NODE_TIMEOUT_MS: u64 = 3000;
const PROMISED_MS: u64 = 3 * NODE_TIMEOUT_MS;
/// Long enough for a second and a third change of the primary.
const WATCHED_MS: u64 = 3 * PROMISED_MS;
/// The rounds between two commits of the application.
const PACE: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastingFault {
    HostOff,
    KeeperDead,
    CannotStart,
    Frozen(FrozenProcess),
    /// From so many other nodes, and perhaps from the monitor.
    Cut {
        peers: usize,
        monitor: bool,
    },
    Partial(PartialFault),
}

impl LastingFault {
    fn all() -> Vec<Self> {
        let mut all = vec![Self::HostOff, Self::KeeperDead, Self::CannotStart];
        all.extend(
            [FrozenProcess::Host, FrozenProcess::Keeper, FrozenProcess::Postgres].map(Self::Frozen),
        );
        let cuts = [(0, true), (1, false), (1, true), (2, false), (2, true)];
        all.extend(cuts.map(|(peers, monitor)| Self::Cut { peers, monitor }));
        all.extend(PartialFault::ALL.map(Self::Partial));
        all
    }

    fn begin(self, world: &mut SimWorld, id: NodeId) {
        match self {
            Self::HostOff => world.crash_host(id),
            Self::KeeperDead => world.end_keeper(id),
            Self::CannotStart => world.fill_disk(id),
            Self::Frozen(what) => world.freeze(id, what),
            Self::Cut { peers, monitor } => {
                let others = world.ids().into_iter().filter(|other| *other != id).take(peers);
                for other in others.chain(monitor.then_some(MONITOR)) {
                    world.set_cut(id, other, true);
                }
            }
            Self::Partial(fault) => world.impair(id, fault),
        }
    }
}

#[derive(Debug)]
struct ServiceSeen {
    outage_ms: u64,
    changes: u64,
}

fn behind_balancer(mutation: Mutation) -> (SimWorld, NodeId, Vec<NodeId>) {
    let (mut world, primary, standbys) = formed(3, GroupSettings::default(), mutation);
    world.has_balancer = true;
    watch(&mut world, 1000);
    (world, primary, standbys)
}

/// A client with several hosts may choose any writable node, so each of them has to acknowledge.
fn watch(world: &mut SimWorld, ms: u64) -> ServiceSeen {
    let (began, epoch) = (world.now, world.monitor.record.epoch);
    let (mut served_at, mut outage_ms) = (began, 0);
    while world.now < began + ms {
        let chosen: Vec<_> = world.ids().into_iter().filter(|id| world.takes_writes(*id)).collect();
        let is_reached = chosen.iter().any(|id| !world.has_balancer || world.is_balanced_to(*id));
        let mut commits = Vec::new();
        for id in chosen {
            world.write(id);
            commits.extend(world.machines.get(id).unwrap().log.records().last().copied());
        }
        (0..PACE).for_each(|_| walk::turns(world));
        outage_ms = outage_ms.max(world.now - served_at);
        if is_reached && commits.iter().all(|commit| world.ledger.is_acknowledged(*commit)) {
            served_at = world.now;
        }
    }
    assert_eq!(world.violation(), None, "{}", world.trace().join("\n"));
    ServiceSeen { outage_ms, changes: world.monitor.record.epoch.0 - epoch.0 }
}

fn status(world: &SimWorld) -> GroupStatus {
    fsm::advice::status(&world.monitor.snapshot(world.monitor_now()))
}

fn at_the_primary(fault: LastingFault, mutation: Mutation) -> ServiceSeen {
    let (mut world, primary, _) = behind_balancer(mutation);
    fault.begin(&mut world, primary);
    watch(&mut world, WATCHED_MS)
}

/// Nothing limits what an asynchronous primary writes without its keeper (rule 30).
fn follow_advice_to_accept_loss(world: &mut SimWorld, primary: NodeId) {
    assert_eq!(watch(world, PROMISED_MS).changes, 0);
    let text = status(world).summary.unwrap().text;
    assert!(
        text.contains(
            "stop PostgreSQL there before `pgtandem failover --allow-data-loss --fenced`"
        ),
        "{text}"
    );
    world.crash_host(primary);
    world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: true });
}

#[test]
fn the_application_commits_again_after_each_fault_of_the_primary() {
    let (usual, asynchronous) = (GroupSettings::default(), crate::asynchronous::settings(1 << 30));
    let lenient = GroupSettings { number_sync_standbys: Some(0), ..usual.clone() };
    let modes = [
        (true, &usual),
        (false, &usual),
        (true, &lenient),
        (true, &asynchronous),
        (false, &asynchronous),
    ];
    for (has_balancer, settings) in modes {
        for fault in LastingFault::all() {
            let (mut world, primary, _) = formed(3, settings.clone(), Mutation::None);
            world.has_balancer = has_balancer;
            watch(&mut world, 1000);
            fault.begin(&mut world, primary);
            let is_unkept = [LastingFault::KeeperDead, LastingFault::Frozen(FrozenProcess::Keeper)]
                .contains(&fault);
            if is_unkept && has_balancer && settings.max_data_loss.is_some() {
                follow_advice_to_accept_loss(&mut world, primary);
            }
            let seen = watch(&mut world, WATCHED_MS);
            assert!(
                seen.outage_ms <= PROMISED_MS && seen.changes <= 1,
                "{fault:?}, {has_balancer}, {settings:?}: {seen:?}"
            );
            world.mend();
            walk::converge(&mut world).unwrap();
        }
    }
}

#[test]
fn no_fault_of_a_standby_is_noticed() {
    for fault in LastingFault::all() {
        let (mut world, _, standbys) = behind_balancer(Mutation::None);
        fault.begin(&mut world, standbys[0]);
        let seen = watch(&mut world, WATCHED_MS);
        assert!(seen.outage_ms < 1000 && seen.changes == 0, "{fault:?}: {seen:?}");
    }
}

#[test]
fn without_the_rule_the_group_stands_still() {
    let partial = PartialFault::ALL.into_iter().filter(|it| *it != PartialFault::SlowDisk);
    let others = [LastingFault::KeeperDead, LastingFault::Cut { peers: 2, monitor: false }];
    for fault in partial.map(LastingFault::Partial).chain(others) {
        assert_eq!(
            at_the_primary(fault, Mutation::JudgesProcesses).outage_ms,
            WATCHED_MS,
            "{fault:?}"
        );
    }
}

#[test]
fn a_former_primary_without_a_keeper_keeps_no_clients() {
    let outage = |mutation| at_the_primary(LastingFault::KeeperDead, mutation).outage_ms;
    assert!(outage(Mutation::None) <= PROMISED_MS);
    assert_eq!(outage(Mutation::LeavesFormerPrimary), WATCHED_MS);
}

#[test]
fn a_primary_that_serves_without_its_keeper_stays() {
    let (mut world, primary, _) = formed(3, GroupSettings::default(), Mutation::None);
    watch(&mut world, 1000);
    world.end_keeper(primary);
    assert_eq!(watch(&mut world, WATCHED_MS).changes, 0);
    assert!(status(&world).summary.unwrap().text.contains("takes writes, but has not reported"));
}

/// The primary has the load, so it is the first to be slow.
#[test]
fn storage_that_is_slow_for_all_causes_no_failover() {
    let changes = |mutation| {
        let (mut world, primary, standbys) = behind_balancer(mutation);
        world.impair(primary, PartialFault::SlowDisk);
        watch(&mut world, 1000);
        for id in standbys {
            world.impair(id, PartialFault::SlowDisk);
        }
        watch(&mut world, WATCHED_MS).changes
    };
    assert_eq!(changes(Mutation::None), 0);
    assert!(changes(Mutation::SlowIsFailed) > 0);
}

#[test]
fn no_request_stops_a_primary_while_the_storage_of_all_successors_hangs() {
    let (mut world, ..) = behind_balancer(Mutation::None);
    for id in world.ids() {
        world.impair(id, PartialFault::SlowDisk);
    }
    watch(&mut world, NODE_TIMEOUT_MS * 3 / 2);
    let failover = OperatorAction::Failover { allow_data_loss: false, fenced: false };
    let restart = OperatorAction::Restart { node: world.monitor.record.primary_name().unwrap() };
    for action in [failover, restart, OperatorAction::Switchover { to: None }] {
        let refusal = fsm::requests::apply(&world.monitor.snapshot(world.monitor_now()), &action)
            .unwrap_err();
        assert!(refusal.message.contains("has not finished a write"), "{refusal:?}");
    }
}

/// Only lost WAL gives no sign of its place, and is worth two attempts.
#[test]
fn the_primary_stays_if_all_nodes_have_the_fault() {
    for fault in PartialFault::ALL {
        let (mut world, ..) = behind_balancer(Mutation::None);
        for id in world.ids() {
            world.impair(id, fault);
        }
        let most = 2 * u64::from(fault == PartialFault::LargePacketsLost);
        assert!(watch(&mut world, WATCHED_MS).changes <= most, "{fault:?}");
    }
}

#[test]
fn a_fault_shorter_than_the_timeout_causes_no_failover() {
    for fault in PartialFault::ALL {
        let (mut world, primary, _) = behind_balancer(Mutation::None);
        for _ in 0..3 {
            world.impair(primary, fault);
            let during = watch(&mut world, NODE_TIMEOUT_MS - 200);
            world.partial.clear();
            assert_eq!(during.changes + watch(&mut world, 1000).changes, 0, "{fault:?}");
        }
    }
}

#[test]
fn missing_answers_cause_a_failover_only_after_the_overload() {
    let of_disks = [PartialFault::TablespaceFull, PartialFault::SlowDisk];
    for fault in PartialFault::ALL.into_iter().filter(|fault| !of_disks.contains(fault)) {
        let (mut world, primary, _) = behind_balancer(Mutation::None);
        world.overloaded = Some(primary);
        world.impair(primary, fault);
        assert_eq!(watch(&mut world, WATCHED_MS).changes, 0, "{fault:?}");
        let text = status(&world).summary.unwrap().text;
        assert!(text.contains("is overloaded"), "{fault:?}: {text}");
        world.overloaded = None;
        assert_eq!(watch(&mut world, PROMISED_MS).changes, 1, "{fault:?}");
    }
}

/// Queries continue to compute after the load balancer has closed their sessions.
#[test]
fn an_overload_does_not_hide_a_blocked_keeper_for_ever() {
    let (mut world, primary, _) = behind_balancer(Mutation::None);
    world.overloaded = Some(primary);
    world.impair(primary, PartialFault::KeeperPortBlocked);
    // Some of its reports are late.
    for _ in 0..4 {
        watch(&mut world, PROMISED_MS * 5 / 6);
        world.set_cut(primary, MONITOR, true);
        watch(&mut world, PROMISED_MS / 6);
        world.set_cut(primary, MONITOR, false);
    }
    assert_ne!(world.monitor.record.primary, Some(primary));
}

#[test]
fn a_switchover_to_a_node_with_a_hidden_fault_is_undone() {
    for fault in
        [PartialFault::PortBlocked, PartialFault::NotInBalancer, PartialFault::LargePacketsLost]
    {
        let (mut world, _, standbys) = behind_balancer(Mutation::None);
        world.impair(standbys[0], fault);
        let node = world.monitor.record.nodes[&standbys[0]].name.clone();
        world.ask(&OperatorAction::Promote { node });
        let seen = watch(&mut world, WATCHED_MS);
        assert!(seen.outage_ms <= PROMISED_MS && seen.changes == 2, "{fault:?}: {seen:?}");
    }
}

#[test]
fn status_shows_the_outage_and_a_failover_is_obeyed_at_once() {
    for fault in LastingFault::all() {
        let (mut world, primary, _) = behind_balancer(Mutation::None);
        world.ask(&OperatorAction::Pause);
        fault.begin(&mut world, primary);
        let paused = watch(&mut world, PROMISED_MS);
        // The simulated commits of a slow disk take no time.
        let is_writable = status(&world).writable
            || fault == LastingFault::Partial(PartialFault::SlowDisk) && paused.outage_ms < 1000;
        assert!(
            paused.changes == 0 && (paused.outage_ms < 1000) == is_writable,
            "{fault:?}: {paused:?}"
        );
        world.ask(&OperatorAction::Failover { allow_data_loss: false, fenced: false });
        assert_eq!(watch(&mut world, 1000).changes, 1, "{fault:?}");
        assert_ne!(world.monitor.record.primary, Some(primary), "{fault:?}");
    }
}

#[test]
fn status_advises_no_failover_after_which_commits_would_wait() {
    let (mut world, primary, standbys) = formed(3, GroupSettings::default(), Mutation::None);
    world.crash_host(standbys[0]);
    watch(&mut world, PROMISED_MS);
    world.end_keeper(primary);
    watch(&mut world, PROMISED_MS);
    let text = status(&world).summary.unwrap().text;
    assert!(text.contains("too few standbys") && !text.contains("pgtandem failover"), "{text}");
}

#[test]
fn a_failover_does_not_wait_for_the_detection_of_a_lost_host() {
    let (mut world, primary, _) = behind_balancer(Mutation::None);
    world.freeze(primary, FrozenProcess::Host);
    world.ask(&OperatorAction::Failover { allow_data_loss: false, fenced: false });
    assert_eq!(watch(&mut world, NODE_TIMEOUT_MS * 2 / 3).changes, 1);
}

#[test]
fn status_names_a_full_disk_and_the_pause() {
    let (mut world, primary, _) = behind_balancer(Mutation::None);
    world.ask(&OperatorAction::Pause);
    world.impair(primary, PartialFault::TablespaceFull);
    watch(&mut world, PROMISED_MS);
    let text = status(&world).summary.unwrap().text;
    assert!(
        text.contains("no writes that need space: /space is full")
            && text.contains("pgtandem resume"),
        "{text}"
    );
}

/// Like a link that loses many packets: some reports arrive, but no WAL.
#[test]
fn a_fault_whose_signs_change_is_one_fault() {
    let (mut world, primary, _) = behind_balancer(Mutation::None);
    world.impair(primary, PartialFault::LargePacketsLost);
    for is_cut in [true, false].repeat(3) {
        world.set_cut(primary, MONITOR, is_cut);
        watch(&mut world, PROMISED_MS / 6);
    }
    assert_ne!(world.monitor.record.primary, Some(primary));
}

#[test]
fn late_reports_of_a_primary_that_commits_cause_no_failover() {
    let (mut world, primary, _) = behind_balancer(Mutation::None);
    for is_cut in [true, false].repeat(6) {
        world.set_cut(primary, MONITOR, is_cut);
        assert_eq!(watch(&mut world, PROMISED_MS / 6).changes, 0);
    }
}

#[test]
fn a_slow_primary_stays_if_its_successor_would_need_it() {
    let (mut world, primary, standbys) = behind_balancer(Mutation::None);
    world.crash_host(standbys[0]);
    watch(&mut world, PROMISED_MS);
    world.impair(primary, PartialFault::SlowDisk);
    assert_eq!(watch(&mut world, WATCHED_MS).changes, 0);
}

#[test]
fn space_for_all_nodes_causes_no_failover() {
    let (mut world, primary, _) = behind_balancer(Mutation::None);
    for id in world.ids() {
        world.impair(id, PartialFault::TablespaceFull);
    }
    watch(&mut world, PROMISED_MS);
    world.partial.retain(|(id, _), _| *id == primary);
    assert_eq!(watch(&mut world, 1000).changes, 0);
}

#[test]
fn a_failover_does_not_wait_for_a_reinit() {
    let (mut world, _, standbys) = behind_balancer(Mutation::None);
    let node = world.monitor.record.nodes[&standbys[0]].name.clone();
    world.ask(&OperatorAction::Reinit { node });
    assert!(world.monitor.record.operation.is_some());
    world.ask(&OperatorAction::Failover { allow_data_loss: false, fenced: false });
    assert_eq!(watch(&mut world, PROMISED_MS).changes, 1);
    walk::converge(&mut world).unwrap();
}

#[test]
fn with_two_nodes_the_monitor_shows_whose_port_is_blocked() {
    for fault in [PartialFault::PortBlocked, PartialFault::NewConnectionsBlocked] {
        for is_at_primary in [true, false] {
            let (mut world, primary, standbys) =
                formed(2, GroupSettings::default(), Mutation::None);
            world.impair(if is_at_primary { primary } else { standbys[0] }, fault);
            let seen = watch(&mut world, WATCHED_MS);
            assert!(seen.outage_ms <= PROMISED_MS, "{fault:?}: {seen:?}");
            assert_eq!(seen.changes, u64::from(is_at_primary), "{fault:?}");
        }
    }
}

#[test]
fn readers_that_overload_a_standby_do_not_keep_a_blocked_primary() {
    let (mut world, primary, standbys) = formed(2, GroupSettings::default(), Mutation::None);
    world.overloaded = Some(standbys[0]);
    world.impair(primary, PartialFault::NewConnectionsBlocked);
    let seen = watch(&mut world, WATCHED_MS);
    assert!(seen.outage_ms <= PROMISED_MS && seen.changes == 1, "{seen:?}");
}

#[test]
fn status_names_a_blocked_port_as_soon_as_the_standbys_have_found_it() {
    for fault in [PartialFault::PortBlocked, PartialFault::NewConnectionsBlocked] {
        let (mut world, primary, _) = behind_balancer(Mutation::None);
        world.impair(primary, fault);
        let end = world.now + PROMISED_MS;
        let mut named_ms = 0;
        while world.now < end && world.monitor.record.primary == Some(primary) {
            let before = world.now;
            walk::turns(&mut world);
            if format!("{:?}", status(&world)).contains("is not reachable at") {
                named_ms += world.now - before;
            }
        }
        assert!(named_ms >= NODE_TIMEOUT_MS / 2, "{fault:?}: {named_ms} ms");
    }
}

#[test]
fn explain_names_the_lost_standbys_that_commits_wait_for() {
    let (mut world, _, standbys) = behind_balancer(Mutation::None);
    for id in &standbys {
        world.crash_host(*id);
    }
    watch(&mut world, PROMISED_MS);
    let group = world.monitor.snapshot(world.monitor_now());
    let blocker = fsm::advice::explain(&group, None).blocked_by.remove(0);
    assert!(blocker.code == "waiting_for_standbys" && !blocker.nodes.is_empty(), "{blocker:?}");
}

/// The links to these hosts are away for 2 s in every 5 s.
fn flap(world: &mut SimWorld, id: NodeId, others: &[NodeId], times: usize) -> u64 {
    let mut changes = 0;
    for (is_cut, ms) in [(true, 2000), (false, 3000)].repeat(times) {
        for other in others {
            world.set_cut(id, *other, is_cut);
        }
        changes += watch(world, ms).changes;
    }
    changes
}

#[test]
fn a_primary_that_comes_and_goes_is_replaced_once() {
    let (mut world, primary, mut others) = behind_balancer(Mutation::None);
    assert_eq!(flap(&mut world, primary, &[MONITOR], 6), 0);
    others.push(MONITOR);
    assert_eq!(flap(&mut world, primary, &others, 2), 0);
    assert_eq!(flap(&mut world, primary, &others, 4), 1);
    assert_eq!(flap(&mut world, primary, &others, 6), 0);
}

#[test]
fn a_pause_shows_whether_the_timeout_suits() {
    let (mut world, primary, _) = behind_balancer(Mutation::None);
    let check = |world: &SimWorld| {
        fsm::advice::readiness(&world.monitor.snapshot(world.monitor_now()), None)
    };
    assert!(check(&world).longest_silence_ms.values().all(|ms| *ms == 0));
    world.ask(&OperatorAction::Pause);
    for count in 1..=2 {
        LastingFault::Cut { peers: 2, monitor: true }.begin(&mut world, primary);
        watch(&mut world, 4000);
        for other in world.ids().into_iter().chain([MONITOR]) {
            world.set_cut(primary, other, false);
        }
        assert_eq!(watch(&mut world, 5000).changes, 0);
        assert_eq!(check(&world).withheld_failovers, count);
    }
    let found = check(&world);
    assert_eq!(found.longest_silence_ms.values().filter(|ms| **ms >= 4000).count(), 1);
    assert!(found.warnings.iter().any(|it| it.contains("set formation node-timeout")), "{found:?}");
}

#[test]
fn a_quiet_day_advises_a_shorter_timeout() {
    for (timeout_ms, hours, is_advised) in
        [(20_000, 25, true), (20_000, 1, false), (3000, 25, false)]
    {
        let (mut world, ..) = behind_balancer(Mutation::None);
        world.monitor.record_mut().settings.node_timeout_ms = timeout_ms;
        let now = world.monitor_now() + hours * 3_600_000;
        let found = fsm::advice::readiness(&world.monitor.snapshot(now), None);
        assert_eq!(found.warnings.concat().contains("lower node-timeout"), is_advised, "{found:?}");
    }
}
