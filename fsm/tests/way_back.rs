//! `setup undo`: the primary continues without its keeper, under a manager that may make its commits asynchronous.

use crate::group::{ask, done, healthy, name, primary, run_for, standbys};
use fsm::group::view::ProbeResult;
use shared::api::OperatorAction;
use sim::SimWorld;

const END: OperatorAction = OperatorAction::WayBack { on: false };

fn begun() -> SimWorld {
    let mut world = healthy(3);
    done(&mut world, &OperatorAction::WayBack { on: true });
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
