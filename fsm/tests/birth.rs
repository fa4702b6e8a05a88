//! The first node of a group creates its cluster, even after an earlier attempt was interrupted.

use fsm::group::record::GroupPhase;
use fsm::group::view::NodeEvidence;
use fsm::group::{GroupRecord, GroupSnapshot, GroupView, join};
use fsm::node::view::PersistedState;
use fsm::node::{LocalData, LocalView, NextAction, PlanStep, plan};
use fsm::requests::{RequestReply, apply};
use fsm::rules::step;
use shared::api::{JoinRequest, OperatorAction};
use shared::goal::{Assignment, NodeGoal};
use shared::ids::{FormationId, GroupId};
use shared::report::{self, NodeReport};
use shared::settings::GroupSettings;
use sim::at;
use sim::node::{SYSTEM, empty_view};

/// The maximum number of decisions until the first node is assigned to be the primary.
const DECISIONS: usize = 10;

/// The first assignment of the first node.
fn first_assignment() -> Assignment {
    let formation: FormationId = "default".parse().unwrap();
    let mut record = GroupRecord::new(formation.clone(), GroupId(0), GroupSettings::default());
    let request = JoinRequest::of_new_node(formation, "node1".parse().unwrap());
    let joined = join::join(&record, &request, "secret", at(0)).unwrap();
    record = joined.decision.unwrap().record;
    let mut view = GroupView::default();
    let report = Some(NodeReport::of_new_node("keeper"));
    view.nodes.insert(joined.node, NodeEvidence { report, ..NodeEvidence::default() });
    for _ in 0..DECISIONS {
        record = step(&GroupSnapshot::new(&record, &view, at(0)), 0)
            .map_or(record, |decision| decision.record);
    }
    GroupSnapshot::new(&record, &view, at(0)).assignment(joined.node).unwrap()
}

/// A standby has joined with its data. An empty node must not create another cluster, unless that standby is dropped.
#[test]
fn a_group_waits_for_the_primary_of_its_data() {
    let formation: FormationId = "default".parse().unwrap();
    let mut record = GroupRecord::new(formation.clone(), GroupId(0), GroupSettings::default());
    let mut view = GroupView::default();
    let mut join = |name: &str, port, data, record: &GroupRecord| {
        let request = JoinRequest::of_new_node(formation.clone(), name.parse().unwrap());
        let joined = join::join(record, &JoinRequest { port, data, ..request }, "secret", at(0));
        let joined = joined.unwrap();
        let mut report = NodeReport { data, ..NodeReport::of_new_node("keeper") };
        report.postgres.in_recovery = (data != report::DataState::Empty).then_some(true);
        view.nodes
            .insert(joined.node, NodeEvidence { report: Some(report), ..NodeEvidence::default() });
        (joined.node, joined.decision.unwrap().record)
    };
    let data = report::DataState::Present { system_identifier: SYSTEM };
    let (standby, with_standby) = join("node1", 1, data, &record);
    record = join("node2", 2, report::DataState::Empty, &with_standby).1;
    assert!(step(&GroupSnapshot::new(&record, &view, at(0)), 0).is_none());
    view.nodes.remove(&standby);
    assert!(step(&GroupSnapshot::new(&record, &view, at(0)), 0).is_none(), "its keeper is down");
    let drop = OperatorAction::Drop {
        node: "node1".parse().unwrap(),
        force: true,
        destroy: false,
        fenced: false,
    };
    let Ok(RequestReply::Decided(dropped, _)) =
        apply(&GroupSnapshot::new(&record, &view, at(0)), &drop)
    else {
        panic!("it was not dropped")
    };
    let phase = step(&GroupSnapshot::new(&dropped.record, &view, at(0)), 0)
        .map(|decision| decision.record.phase);
    assert_eq!(phase, Some(GroupPhase::Promoting));
}

fn next(assignment: Assignment, data: LocalData) -> NextAction {
    let view = LocalView { data, heard: true, ..empty_view() };
    plan(&view, Some(&PersistedState::of(assignment))).next
}

#[test]
fn an_interrupted_initdb_is_repeated() {
    let assignment = first_assignment();
    assert!(matches!(assignment.goal, NodeGoal::Primary { timeline: None, .. }), "{assignment:?}");
    for data in [LocalData::Empty, LocalData::Rebuilding] {
        assert_eq!(next(assignment.clone(), data), NextAction::Do(PlanStep::Initialise));
    }
    // From here on there is a cluster, and no other one is created in its place (rule 11).
    let known = Assignment { system_identifier: Some(SYSTEM), ..assignment };
    for data in [LocalData::Empty, LocalData::Rebuilding] {
        assert!(matches!(next(known.clone(), data), NextAction::Wait(_)));
    }
}
