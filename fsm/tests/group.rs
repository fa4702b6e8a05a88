//! Common code for the tests of the group's state machine: a node, and a healthy group.

use fsm::group::record::NodeRecord;
use fsm::requests::{RequestReply, apply};
use shared::api::{ApiError, OperatorAction};
use shared::goal::{CascadeState, PendingCommands};
use shared::ids::{NodeId, NodeName, Ticket};
use shared::settings::GroupSettings;
use shared::state::NodeState;
use sim::{SimWorld, WalkPlan, walk};

/// A healthy group of this many nodes with default timers.
pub fn healthy(nodes: u64) -> SimWorld {
    let settings = GroupSettings { node_timeout_ms: 3000, ..GroupSettings::default() };
    let mut world = WalkPlan { settings, ..WalkPlan::new(nodes) }.world(1);
    walk::converge(&mut world).unwrap();
    world
}

pub fn primary(world: &SimWorld) -> NodeId {
    world.monitor.record.primary.unwrap()
}

pub fn standbys(world: &SimWorld) -> Vec<NodeId> {
    let ids = world.monitor.record.nodes.keys().copied();
    ids.filter(|id| *id != primary(world)).collect()
}

pub fn name(world: &SimWorld, id: NodeId) -> NodeName {
    world.monitor.record.nodes[&id].name.clone()
}

/// The reply to an operator's request.
pub fn ask(world: &SimWorld, action: &OperatorAction) -> Result<RequestReply, ApiError> {
    apply(&world.monitor.snapshot(world.now), action)
}

/// Makes a request and applies the decision.
pub fn done(world: &mut SimWorld, action: &OperatorAction) {
    match ask(world, action) {
        Ok(RequestReply::Decided(decision, _)) => world.monitor.commit(*decision, world.now),
        other => panic!("{action:?}: {other:?}"),
    }
    assert_eq!(world.monitor.violation, None);
}

/// Changes a setting of the formation.
pub fn set_formation(world: &mut SimWorld, key: &str, value: &str) {
    let (key, value) = (key.to_owned(), value.to_owned());
    done(world, &OperatorAction::SetFormation { key, value, force: false });
}

/// Changes a setting of a node.
pub fn set_node(world: &mut SimWorld, id: NodeId, key: &str, value: &str) {
    let (node, key, value) = (name(world, id), key.to_owned(), value.to_owned());
    done(world, &OperatorAction::SetNode { node, key, value });
}

/// Lets so many seconds pass without further faults.
pub fn run_for(world: &mut SimWorld, seconds: u64) {
    let end = world.now + seconds * 1000;
    while world.now < end {
        walk::turns(world);
    }
    assert_eq!(world.violation(), None);
}

/// The record of a standby.
pub fn node(id: NodeId) -> NodeRecord {
    NodeRecord {
        name: format!("n{id}").parse().unwrap(),
        host: format!("host-{id}"),
        port: 5432,
        rest: format!("host-{id}:6432"),
        preferences: shared::settings::NodePreferences::default(),
        secret: "secret".to_owned(),
        admission: Ticket(1),
        joined: None,
        process: None,
        stateless_keeper: None,
        maintenance: false,
        dropping: false,
        certified: shared::goal::CertifiedServers::default(),
        cascade: CascadeState::default(),
        orders: PendingCommands::default(),
        absent: false,
        failed_logins: [].into(),
        last_repair: None,
        kept: None,
        reported_state: NodeState::Secondary,
        state_changed_at: None,
    }
}
