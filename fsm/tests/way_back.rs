//! `setup undo`: the primary continues without its keeper, under a manager that may make its commits asynchronous.

use crate::group::{ask, done, healthy, name, primary, run_for, standbys};
use crate::pairs::{action, with_backups};
use fsm::group::view::ProbeResult;
use fsm::operations::conflicts::WantedWork;
use shared::api::{ErrorReason, OperatorAction};
use sim::SimWorld;
use sim::outside::OutsideWorld;
use sim::sites::{SiteMutation, TwoSites};

const BEGIN: OperatorAction = OperatorAction::WayBack { on: true };
const END: OperatorAction = OperatorAction::WayBack { on: false };

fn begun() -> SimWorld {
    let mut world = healthy(3);
    done(&mut world, &BEGIN);
    world
}

#[test]
fn no_request_promotes_a_node() {
    let world = begun();
    let requests = [
        OperatorAction::Resume,
        OperatorAction::Switchover { to: None },
        OperatorAction::Promote { node: name(&world, standbys(&world)[0]) },
        OperatorAction::Failover { allow_data_loss: true, fenced: true },
    ];
    for request in requests {
        let refusal = ask(&world, &request).unwrap_err();
        assert!(refusal.message.contains("`setup undo` began"), "{request:?}: {refusal:?}");
    }
}

#[test]
fn it_ends_unless_the_primary_answers_without_its_keeper() {
    let mut world = begun();
    assert!(ask(&world, &END).is_ok());
    let former = primary(&world);
    world.crash_host(former);
    run_for(&mut world, 30);
    assert_eq!(primary(&world), former);
    let status = format!("{:?}", fsm::advice::status(&world.monitor.snapshot(world.now)));
    assert!(status.contains("resume --force") && !status.contains("start its keeper"), "{status}");

    let mut released = world.clone();
    let now = released.monitor.snapshot(released.now).now.mono;
    released.monitor.view_mut().nodes.get_mut(&former).unwrap().postgres =
        ProbeResult::Answered(now);
    assert!(ask(&released, &END).unwrap_err().message.contains("second primary"));

    done(&mut world, &END);
    run_for(&mut world, 30);
    assert_ne!(primary(&world), former);
}

#[test]
fn it_does_not_begin_at_a_site_with_a_lease() {
    let mut sites = TwoSites::new(7, 2, SiteMutation::None).unwrap();
    assert!(ask(&sites.worlds[0], &BEGIN).is_ok());
    sites.set_lease(400);
    assert!(ask(&sites.worlds[0], &BEGIN).unwrap_err().is(ErrorReason::SiteIsActive));
}

#[test]
fn nothing_runs_beside_it() {
    let mut restoring = with_backups();
    let restore = action(&restoring, "restore");
    done(&mut restoring, &restore);
    assert!(ask(&restoring, &BEGIN).unwrap_err().message.contains("a restore is in progress"));

    let mut world = with_backups();
    done(&mut world, &OperatorAction::VerifyBackup { node: None });
    done(&mut world, &BEGIN);
    assert_eq!(world.monitor.record.tasks().count(), 0);
    assert!(world.monitor.snapshot(world.now).allows(WantedWork::Passwords).is_err());
    let specs = world.monitor.record.specs.clone();
    world.crash_host(standbys(&world)[0]);
    run_for(&mut world, 10);
    assert_eq!(world.monitor.record.specs, specs);
}

#[test]
fn it_outlasts_the_record() {
    for is_released in [false, true] {
        let mut world = begun();
        run_for(&mut world, 2);
        let former = primary(&world);
        if is_released {
            world.undo(former);
        }
        world.lose_record();
        run_for(&mut world, 30);
        assert!(ask(&world, &OperatorAction::Resume).is_err());
        let commits = world.ledger.counts().0;
        world.write(former);
        run_for(&mut world, 1);
        assert!(world.ledger.counts().0 > commits, "{:#?}", world.trace());
    }
}

#[test]
fn a_group_that_follows_an_outside_primary_has_neither_a_way_back_nor_a_site() {
    let world = OutsideWorld::new(1, 2).world;
    for request in [BEGIN, action(&world, "site init")] {
        assert!(ask(&world, &request).unwrap_err().message.contains("follows an outside primary"));
    }
}
