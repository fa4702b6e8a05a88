//! `setup undo` leaves servers that work without their keepers, and no second primary.

use shared::api::OperatorAction;
use sim::sites::{SiteMutation, TwoSites};
use sim::{WalkPlan, walk};

#[test]
fn after_an_undo_at_any_moment_of_a_switchover_each_server_gets_the_commits() {
    let mut before = WalkPlan::new(3).world(1);
    before.has_receivers = true;
    walk::converge(&mut before).unwrap();
    let ids = before.ids();
    before.add_backlog(ids[2], 200);
    let to = Some(before.monitor.record.nodes[&ids[1]].name.clone());
    before.ask(&OperatorAction::Switchover { to });
    let mut beside_receiver = 0;
    for moment in 0..40 {
        walk::turns(&mut before);
        let mut world = before.clone();
        for _ in 0..300 {
            for id in &ids {
                world.undo(*id);
            }
            let receives = world.machines.get(ids[2]).unwrap().view.receiver.is_some();
            beside_receiver += usize::from(receives && world.is_released(ids[1]));
            walk::turns(&mut world);
        }
        world.write(ids[1]);
        (0..10).for_each(|_| walk::turns(&mut world));
        let commit = *world.machines.get(ids[1]).unwrap().log.records().last().unwrap();
        let all_have_it =
            world.machines.values().all(|machine| machine.is_released && machine.log.holds(commit));
        assert!(
            all_have_it && world.ledger.is_acknowledged(commit),
            "{moment}: {:#?}",
            world.trace()
        );
        assert_eq!(world.violation(), None);
    }
    assert!(beside_receiver > 0);
}

#[test]
fn the_other_site_never_takes_over_beside_a_released_primary() {
    for has_lease in [true, false] {
        let mut sites = TwoSites::new(7, 2, SiteMutation::None).unwrap();
        sites.add_backups();
        if has_lease {
            sites.set_lease(400);
        }
        sites.ask(1, &OperatorAction::SetSiteFailover { automatic: true });
        let primary = sites.worlds[0].monitor.record.primary.unwrap();
        sites.worlds[0].undo(primary);
        sites.rounds(300);
        sites.take_over(1);
        sites.rounds(300);
        assert_eq!(sites.violation, None, "{:#?}", sites.trace());
        assert_eq!(sites.worlds[0].is_released(primary), !has_lease);
    }
}
