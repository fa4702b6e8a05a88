//! Plans for single states from which no goal is reached, or only in a certain way.

use super::assignments::{assignment, goals, spec};
use super::bodies::bodies;
use super::{NEW, UPSTREAM, memories};
use fsm::Millis;
use fsm::node::balancer::BalancerChecks;
use fsm::node::delay::{MonitorContact, StepDelay, StepSituation};
use fsm::node::primary::cannot_serve;
use fsm::node::{
    ConfiguredUpstream, LocalData, LocalView, ManagedFile, NextAction, NodePlan, PlanStep,
    PostmasterState, ServerFault, ServerState, plan,
};
use shared::goal::{self, NodeGoal};
use shared::history::{EpochStart, HistorySegment, LineageEntry, ServerHistory};
use shared::ids::{Epoch, TimelineId};
use shared::lsn::Lsn;
use shared::state::NodeState;
use sim::node::{SYSTEM, empty_view};

#[test]
fn a_keeper_without_state_does_nothing() {
    for (body, _) in bodies() {
        let plan: NodePlan = plan(&body, None);
        assert_eq!(plan.next, NextAction::wait("the monitor's first answer"));
    }
}

#[test]
fn a_standby_stays_secondary_while_its_parameters_are_written() {
    let secondary = |next| NodePlan { state: NodeState::Secondary, next };
    let reached = secondary(NextAction::Reached);
    let mut seen = 0;
    let is_followed = |it: &goal::Assignment| it.goal.follows().is_some();
    for persisted in goals().iter().filter(|it| is_followed(it)).flat_map(memories) {
        let member = persisted
            .log
            .admitted()
            .map(|it| ConfiguredUpstream::Member { node: it.upstream, admission: it.admission });
        for (mut body, _) in bodies() {
            body.file = ManagedFile { upstream: member.clone(), ..ManagedFile::SEALED };
            body.server.iter_mut().for_each(|server| server.streaming = true);
            if body.process == PostmasterState::Running && plan(&body, Some(&persisted)) == reached
            {
                let step = PlanStep::Configure(body.file.clone());
                body.file.current = false;
                assert_eq!(plan(&body, Some(&persisted)), secondary(NextAction::Do(step)));
                seen += 1;
            }
        }
    }
    assert!(seen > 0);
}

/// The server continues with its open files, and its keeper cannot query it.
#[test]
fn a_server_whose_files_were_removed_is_stopped_before_they_are_copied() {
    let body = LocalView { process: PostmasterState::Starting, heard: true, ..empty_view() };
    assert!(body.is_primary());
    for assignment in goals().into_iter().filter(|assignment| assignment.epoch == Epoch(2)) {
        let others = matches!(
            assignment.goal,
            NodeGoal::Wait | NodeGoal::Primary { .. } | NodeGoal::Dropped
        );
        let memories = if others { Vec::new() } else { memories(&assignment) };
        for persisted in memories {
            let next = plan(&body, Some(&persisted)).next;
            let stops = [PlanStep::StopFast, PlanStep::StopImmediate];
            assert!(stops.map(NextAction::Do).contains(&next), "{:?}: {next:?}", assignment.goal);
        }
    }
}

/// A primary that returns runs as a standby until the monitor has received the end of its log. In this test its
/// keeper loses its state meanwhile.
#[test]
fn a_first_primary_without_saved_state_needs_an_election() {
    let spec = spec(7, 1);
    let first = assignment(NodeGoal::Primary { timeline: None, spec }, 1);
    let is_standby = |view: &LocalView| {
        let is_marked = matches!(view.data, LocalData::Present { standby_signal: true, .. });
        is_marked && view.server.as_ref().is_some_and(|server| server.in_recovery)
    };
    let bodies: Vec<_> = bodies().into_iter().map(|body| body.0).filter(is_standby).collect();
    assert!(!bodies.is_empty());
    for has_begun in [true, false] {
        let mut assignment = first.clone();
        let start = EpochStart { parent: None, lsn: Lsn(0) };
        assignment.lineage.0[0].start = has_begun.then_some(start);
        let fresh = memories(&assignment).into_iter().find(|it| it.promoted.is_none()).unwrap();
        for view in &bodies {
            assert_eq!(cannot_serve(view, &fresh).is_some(), has_begun);
        }
    }
}

/// Timeline 2 was created on the upstream outside pgtandem, and was accepted. Another node with records on a timeline
/// of that number cannot prove that it is the same one. The log up to the fork is still a prefix.
#[test]
fn an_accepted_timeline_is_valid_on_its_node_only() {
    let follow = NodeGoal::Follow { upstream: goal::StandbyUpstream::Primary { node: UPSTREAM } };
    let mut assignment = assignment(follow, 3);
    let start = |parent, lsn| Some(EpochStart { parent: Some(Epoch(parent)), lsn: Lsn(lsn) });
    let (begun, next) = (start(1, 400), start(2, 600));
    let accepted = LineageEntry {
        start: begun,
        accepted: Some(UPSTREAM),
        ..LineageEntry::reserved(Epoch(2), TimelineId(2))
    };
    let newest = LineageEntry { start: next, ..LineageEntry::reserved(Epoch(3), NEW) };
    assignment.lineage.0.splice(1.., [accepted, newest]);
    let sealed = |ancestors: &[(u32, u64)], timeline, end| {
        let segment = |(timeline, end): &(u32, u64)| HistorySegment {
            timeline: TimelineId(*timeline),
            end: Lsn(*end),
        };
        let ancestors = ancestors.iter().map(segment).collect();
        let history = ServerHistory { ancestors, timeline: TimelineId(timeline) };
        let (data, process) = (
            LocalData::Present {
                system_identifier: SYSTEM,
                standby_signal: true,
                history: history.clone(),
                clean_end: None,
            },
            PostmasterState::Running,
        );
        let server =
            Some(ServerState { in_recovery: true, history, end: Some(Lsn(end)), streaming: false });
        let file = ManagedFile { upstream: None, spec: None, current: true, restore: false };
        let end = fsm::node::LogEnd::Replayed(Lsn(end));
        LocalView { data, process, server, file, end, heard: true, ..empty_view() }
    };
    let persisted = memories(&assignment).remove(0);
    let next = |view: &LocalView| plan(view, Some(&persisted)).next;
    let clone = NextAction::Do(PlanStep::Clone { from: UPSTREAM });
    assert_eq!(next(&sealed(&[(1, 400)], 2, 500)), clone);
    assert_eq!(next(&sealed(&[(1, 400), (2, 450)], 3, 500)), clone);
    let admitted = |view: &LocalView| {
        matches!(next(view), NextAction::Do(PlanStep::Admit { upstream: UPSTREAM, .. }))
    };
    assert!(admitted(&sealed(&[], 1, 400)));
    assert!(admitted(&sealed(&[(1, 400), (2, 600)], NEW.0, 700)));
    let rewind = NextAction::Do(PlanStep::Rewind { from: UPSTREAM });
    assert_eq!(next(&sealed(&[], 1, 401)), rewind);
}

#[test]
fn a_fault_stops_a_running_server_and_delays_no_immediate_stop() {
    let at_once = NextAction::Do(PlanStep::StopImmediate);
    for persisted in goals().iter().flat_map(memories) {
        let goal = &persisted.assignment.goal;
        for (body, _) in bodies() {
            let next = |fault| plan(&LocalView { fault, ..body.clone() }, Some(&persisted)).next;
            let (usual, broken) = (next(None), next(Some(ServerFault::BrokenSessions)));
            let replaced = next(Some(ServerFault::ReplacedTablespace));
            if body.process == PostmasterState::Stopped || *goal == NodeGoal::Maintenance {
                assert_eq!([&broken, &replaced], [&usual; 2]);
                continue;
            }
            assert_eq!(replaced, at_once);
            if usual == at_once || matches!(goal, NodeGoal::Seal { .. }) {
                assert_eq!(broken, usual);
            } else if matches!(goal, NodeGoal::Primary { .. } | NodeGoal::Follow { .. }) {
                assert_eq!(broken, NextAction::Do(PlanStep::StopFast));
            }
        }
    }
}

#[test]
fn a_silent_monitor_delays_a_step_for_one_lease_at_most() {
    let (view, persisted) = (&empty_view(), &memories(&goals()[0])[0]);
    let postpones = |step: &PlanStep, ms, holds_lease| {
        let contact = MonitorContact {
            first_call_ms: Some(ms),
            answer_age_ms: Some(u64::MAX),
            has_new_assignment: false,
        };
        let situation = StepSituation {
            balancer: None,
            view,
            persisted,
            contact,
            holds_lease,
            planned_ms: ms,
            backlog: None,
            is_failed: false,
        };
        StepDelay::default().postpones(step, &situation, Millis(ms))
    };
    let late = persisted.assignment.timers.lease_ms + 1;
    for step in [PlanStep::StartPrimary, PlanStep::Promote { timeline: TimelineId(3) }] {
        assert!(postpones(&step, 0, true) && !postpones(&step, late, true), "{step:?}");
    }
    assert!(postpones(&PlanStep::StartPrimary, late, false));
    assert!(!postpones(&PlanStep::StopImmediate, 0, false));
}

#[test]
fn a_standby_announces_its_stop_to_a_balancer() {
    let view = &LocalView { stopping: true, ..empty_view() };
    let persisted = &memories(&goals()[0])[0];
    let postpones = |balancer_asked_at, planned_ms| {
        let mut checks = BalancerChecks::default();
        if let Some(at) = balancer_asked_at {
            checks.record_agent(at);
        }
        let contact =
            MonitorContact { first_call_ms: None, answer_age_ms: None, has_new_assignment: false };
        let situation = StepSituation {
            balancer: checks.kind(Millis(planned_ms)),
            view,
            persisted,
            contact,
            holds_lease: false,
            planned_ms,
            backlog: None,
            is_failed: false,
        };
        StepDelay::default().postpones(&PlanStep::StopFast, &situation, Millis(planned_ms))
    };
    assert!(postpones(Some(Millis(0)), 0));
    assert!(!postpones(Some(Millis(0)), 1000) && !postpones(None, 0));
}
