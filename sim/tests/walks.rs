//! P1, P2 and P3 on random walks of the real decision code. `SEEDS=100000 cargo test -p sim` runs more walks. A
//! failure prints its seed, and `SEED=n` repeats it, like `sim replay`.

use shared::settings::{FormationKey, GroupSettings};
use sim::WalkPlan;
use sim::disturb::{
    CASCADES, LASTING, LOST_RECORDS, MONITORS, OPERATIONS, PROMOTIONS, REPLACEMENTS, SLOW_STORE,
    UPGRADES, WAY_BACK,
};

/// The range of seeds, with the default number of walks.
pub fn seeds(default: u64) -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    match number("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SEEDS").unwrap_or(sim::walk::in_this_tier(default)),
    }
}

/// Runs the walks, and returns how often a node was assigned to a standby.
fn walk(walk: &WalkPlan, default: u64) -> usize {
    let seeds = seeds(default);
    let (mut acknowledged, mut promotions, mut longest, mut cascaded) = (0, 0, 0, 0);
    for seed in seeds.clone() {
        match walk.run(seed) {
            Ok(summary) => {
                acknowledged += summary.acknowledged;
                promotions += summary.promotions;
                longest = longest.max(summary.rounds);
                cascaded += summary.cascaded;
            }
            Err(failure) => panic!("{}", walk.shorten(&failure)),
        }
    }
    println!("{acknowledged} commits, {promotions} promotions, {longest} rounds at most to heal");
    let walks = usize::try_from(seeds.end - seeds.start).unwrap();
    // A simulation without commits and promotions would test nothing.
    assert!(acknowledged > walks, "{acknowledged} commits in {walks} walks");
    assert!(walks < 100 || promotions * 5 > walks, "{promotions} promotions in {walks} walks");
    cascaded
}

/// Shorter than the default and with more faults, since there are many walks.
fn short(nodes: u64) -> WalkPlan {
    WalkPlan { actions: 1200, calm: 30, ..WalkPlan::new(nodes) }
}

#[test]
fn two_nodes() {
    walk(&short(2), 2000);
}

#[test]
fn three_nodes() {
    walk(&short(3), 3000);
}

#[test]
fn asynchronous_commits() {
    for nodes in [2, 3] {
        let settings =
            GroupSettings { node_timeout_ms: 300, ..crate::asynchronous::settings(1 << 30) };
        walk(&WalkPlan { settings, ..short(nodes) }, 1000);
    }
}

/// Rules 7 and 12.
#[test]
fn with_early_promotions_and_rejecting_firewalls() {
    for nodes in [2, 3, 4] {
        let mut plan = WalkPlan { misleads: true, ..short(nodes) };
        walk(&plan, 400);
        plan.settings.set_text(FormationKey::MaxDataLoss, "1GB").unwrap();
        walk(&plan, 400);
    }
}

#[test]
fn four_nodes() {
    walk(&short(4), 2000);
}

#[test]
fn five_nodes_of_which_two_are_waited_for() {
    let settings = GroupSettings { number_sync_standbys: Some(2), ..WalkPlan::new(5).settings };
    walk(&WalkPlan { settings, ..short(5) }, 1200);
}

#[test]
fn six_nodes() {
    walk(&short(6), 700);
}

#[test]
fn seven_nodes() {
    walk(&short(7), 600);
}

#[test]
fn three_groups_below_one_monitor() {
    walk(&WalkPlan { groups: 3, actions: 3600, ..short(3) }, 500);
}

/// Rule 14: the rebuilt record is as good as the lost one.
#[test]
fn three_nodes_below_a_monitor_that_loses_its_record() {
    walk(&WalkPlan { mix: LOST_RECORDS, ..short(3) }, 1500);
}

#[test]
fn four_nodes_below_a_monitor_that_loses_its_record() {
    walk(&WalkPlan { mix: LOST_RECORDS, ..short(4) }, 700);
}

#[test]
fn two_nodes_below_a_monitor_that_loses_its_record() {
    walk(&WalkPlan { mix: LOST_RECORDS, ..short(2) }, 700);
}

/// Rule 25.
#[test]
fn machines_are_replaced_and_forgotten() {
    for (nodes, key, value) in [
        (2, FormationKey::NodeCount, "2"),
        (3, FormationKey::NodeCount, "3"),
        (4, FormationKey::ForgetAfter, "1s"),
    ] {
        let mut plan = WalkPlan { mix: REPLACEMENTS, ..short(nodes) };
        plan.settings.set_text(key, value).unwrap();
        walk(&plan, 400);
    }
}

/// Rule 27.
#[test]
fn with_faults_that_leave_the_primary_alive() {
    for nodes in [3, 4] {
        walk(&WalkPlan { mix: LASTING, calm: 200, ..WalkPlan::new(nodes) }, 400);
    }
}

/// Rule 26.
#[test]
fn major_versions_change() {
    for nodes in 1..=4 {
        walk(&WalkPlan { mix: UPGRADES, actions: 600, ..short(nodes) }, 400);
    }
}

/// Rule 16: reports are answered while a decision is being stored.
#[test]
fn decisions_are_stored_late_or_not_at_all() {
    for nodes in [2, 3] {
        walk(&WalkPlan { mix: SLOW_STORE, ..short(nodes) }, 500);
    }
}

#[test]
fn three_monitors_change_their_leader() {
    for nodes in [2, 3] {
        walk(&WalkPlan { mix: MONITORS, ..short(nodes) }, 500);
    }
}

/// Rule 8: a promotion by hand may take the number of an epoch.
#[test]
fn timeline_numbers_are_consecutive() {
    for nodes in [3, 4] {
        walk(&WalkPlan { is_streamed: true, ..short(nodes) }, 400);
        walk(&WalkPlan { is_streamed: true, mix: PROMOTIONS, ..short(nodes) }, 400);
    }
    walk(&WalkPlan { is_streamed: true, mix: PROMOTIONS, ..cascading(4) }, 200);
}

#[test]
fn each_action_beside_each_other() {
    for nodes in [3, 4] {
        walk(&WalkPlan { mix: OPERATIONS, actions: 2500, ..short(nodes) }, 400);
    }
}

#[test]
fn the_way_back_beside_each_action() {
    for nodes in [2, 3] {
        walk(&WalkPlan { mix: WAY_BACK, actions: 2500, ..short(nodes) }, 400);
    }
}

/// The restored copy is lost, and the election lacks witnesses after its candidate has fetched WAL.
#[test]
fn a_loss_is_accepted_after_a_restore_has_failed() {
    WalkPlan { mix: OPERATIONS, ..short(3) }.run(7139).unwrap();
}

#[test]
fn a_restore_elects_no_node_that_has_gone_into_maintenance() {
    WalkPlan { mix: OPERATIONS, ..short(3) }.run(30_751).unwrap();
}

/// Rare walks of `make soak PART=walks`, in which the simulator's checks or its operator once fell short.
#[test]
fn rare_walks_of_the_soak() {
    for seed in [162_662, 166_527, 202_993, 222_152, 222_535, 294_865, 460_453, 488_558] {
        WalkPlan::new(2 + seed % 6).run(seed).unwrap();
    }
}

/// C56 (P1): A fetches from B, past the start of a later epoch. By A's earlier position, the monitor makes C of that
/// epoch its source. A appends C's WAL to B's. Prevented by rule 5: the keeper fetches only from a history that
/// continues its log.
///
/// Also with a source on an accepted timeline.
#[test]
fn a_candidate_fetches_only_what_continues_its_log_and_leaves_it_a_position() {
    for seed in [66_310, 43_749, 79_314] {
        WalkPlan { mix: OPERATIONS, ..short(3) }.run(seed).unwrap();
    }
}

/// A node moves to a standby only after that has been streaming for a while.
fn cascading(nodes: u64) -> WalkPlan {
    WalkPlan { mix: CASCADES, cascades: true, actions: 2500, calm: 100, ..short(nodes) }
}

/// Standbys of standbys, whichever of them fails.
#[test]
fn four_nodes_that_stream_from_each_other() {
    let cascaded = walk(&cascading(4), 600);
    let walks = seeds(600).count();
    assert!(walks < 100 || cascaded > walks, "{cascaded} moves to a standby in {walks} walks");
}

#[test]
fn six_nodes_that_stream_from_each_other() {
    walk(&cascading(6), 300);
}

#[test]
fn the_same_seed_is_the_same_walk() {
    let once = format!("{:?}", short(3).run(5).unwrap());
    assert_eq!(once, format!("{:?}", short(3).run(5).unwrap()));
}
