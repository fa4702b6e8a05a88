//! Which nodes can join, and the reasons for refusals.

use fsm::Millis;
use fsm::group::GroupRecord;
use fsm::group::GroupSnapshot;
use fsm::group::join::{AcceptedJoin, AddressOccupant, admit, is_superseded, join};
use fsm::group::record::GroupPhase;
use fsm::group::view::{GroupView, ProbeResult};
use shared::api::{JoinRequest, KeeperProcess, NodeIdentity};
use shared::ids::{GroupId, NodeId, SystemIdentifier};
use shared::report::{DataState, NodeReport};
use shared::settings::GroupSettings;
use sim::at;
use sim::node::SYSTEM;
use sim::world::{present, request};

fn empty() -> GroupRecord {
    GroupRecord::new("default".parse().unwrap(), GroupId(0), GroupSettings::default())
}

fn joined(record: &GroupRecord, request: &JoinRequest) -> (GroupRecord, AcceptedJoin) {
    let joined = join(record, request, "secret", at(1)).unwrap();
    let next = joined.decision.as_ref().map_or_else(|| record.clone(), |d| d.record.clone());
    next.validate().unwrap();
    (next, joined)
}

/// Node 1 has joined, and the group has its cluster.
fn record() -> GroupRecord {
    let (record, _) = joined(&empty(), &request(1));
    GroupRecord { system_identifier: Some(SYSTEM), ..record }
}

fn identity(secret: &str) -> NodeIdentity {
    NodeIdentity {
        formation: "default".parse().unwrap(),
        node_id: NodeId(1),
        secret: secret.to_owned(),
    }
}

#[track_caller]
fn refused(request: &JoinRequest, code: u8, reason: &str) {
    let error = join(&record(), request, "secret", at(1)).unwrap_err();
    assert_eq!((error.code, error.reason.as_str()), (code, reason), "{}", error.message);
}

#[test]
fn names_and_addresses_are_unique() {
    refused(&JoinRequest { name: request(1).name, ..request(2) }, 3, "duplicate_name");
    let JoinRequest { host, port, .. } = request(1);
    refused(&JoinRequest { host, port, ..request(2) }, 3, "duplicate_address");
    let same_host = JoinRequest { host: request(1).host, port: 5433, ..request(2) };
    assert_eq!(joined(&record(), &same_host).0.nodes.len(), 2);
}

/// Two hosts have exchanged their addresses.
#[test]
fn a_node_keeps_the_address_at_which_it_answers() {
    let (record, _) = joined(&record(), &request(2));
    let JoinRequest { host, port, rest, .. } = request(2);
    let swapped =
        JoinRequest { host, port, rest, identity: Some(identity("secret")), ..request(1) };
    let error = join(&record, &swapped, "secret", at(1)).unwrap_err();
    assert_eq!(error.reason, "duplicate_address", "it may be mistyped");
    let there = JoinRequest { answers_there: true, ..swapped };
    let (record, _) = joined(&record, &there);
    assert_eq!(record.nodes[&NodeId(1)].host, request(2).host);
    let new = JoinRequest { answers_there: true, ..request(3) };
    let new = JoinRequest { host: there.host, port: there.port, ..new };
    let error = join(&record, &new, "secret", at(1)).unwrap_err();
    assert_eq!(error.reason, "duplicate_address", "a new node replaces none");
}

#[test]
fn a_node_of_another_cluster_is_rejected() {
    let data = DataState::Present { system_identifier: SystemIdentifier(1) };
    refused(&JoinRequest { data, ..request(2) }, 3, "other_cluster");
    refused(
        &JoinRequest { data, identity: Some(identity("secret")), ..request(1) },
        3,
        "other_cluster",
    );
    joined(&record(), &JoinRequest { data: present(), ..request(2) });
    joined(&empty(), &JoinRequest { data, ..request(1) });
}

/// The first node starts with an empty directory, and another node has the existing cluster. In either order, that
/// cluster is not replaced.
#[test]
fn an_existing_cluster_is_not_replaced_by_a_new_one() {
    let data = DataState::Present { system_identifier: SystemIdentifier(1) };
    let (forming, _) = joined(&empty(), &request(1));
    let (with_data, _) = joined(&forming, &JoinRequest { data, ..request(2) });
    assert_eq!(with_data.system_identifier, Some(SystemIdentifier(1)));
    let founding =
        GroupRecord { phase: GroupPhase::Promoting, primary: Some(NodeId(1)), ..forming };
    let error = join(&founding, &JoinRequest { data, ..request(2) }, "secret", at(1)).unwrap_err();
    assert_eq!(error.reason, "other_cluster", "{}", error.message);
    joined(&founding, &request(2));
}

#[test]
fn identities_are_proved() {
    refused(&JoinRequest { identity: Some(identity("wrong")), ..request(1) }, 3, "bad_secret");
    let strange = Some(NodeIdentity { node_id: NodeId(7), ..identity("secret") });
    refused(&JoinRequest { identity: strange, ..request(1) }, 3, "unknown_node");
}

#[test]
fn priorities_have_bounds() {
    refused(&JoinRequest { candidate_priority: 101, ..request(2) }, 1, "bad_value");
    joined(&record(), &JoinRequest { candidate_priority: 100, ..request(2) });
}

#[test]
fn a_returning_node_changes_only_its_address() {
    let again = JoinRequest { identity: Some(identity("secret")), ..request(1) };
    let (same, back) = joined(&record(), &again);
    assert_eq!((back.node, back.decision.is_none()), (NodeId(1), true));
    assert_eq!(same, record());
    let moved = JoinRequest { host: "elsewhere".to_owned(), candidate_priority: 1, ..again };
    let (next, back) = joined(&record(), &moved);
    let node = &next.nodes[&NodeId(1)];
    assert_eq!(
        (back.node, node.host.as_str(), node.preferences.candidate_priority),
        (NodeId(1), "elsewhere", 50)
    );
    assert_eq!(next.next_node, NodeId(2));
}

/// A primary that has moved does not answer at its earlier address. That does not mean that it is dead.
#[test]
fn a_node_that_joins_is_alive() {
    use fsm::Millis;
    use fsm::group::detector::health;
    use fsm::group::view::{GroupView, NodeEvidence, ProbeResult};
    use shared::settings::GroupSettings;
    let refused = ProbeResult::Refused(Millis(900));
    let mut view = GroupView::starting(Millis(0), 0);
    let gone = NodeEvidence {
        closed: true,
        keeper: refused,
        postgres: refused,
        ..NodeEvidence::default()
    };
    view.nodes.insert(NodeId(1), gone);
    let timers = GroupSettings::default().timers();
    assert!(health(&view, NodeId(1), &timers, Millis(1000)).is_dead());
    view.record_join(NodeId(1), Millis(1000));
    view.nodes.get_mut(&NodeId(1)).unwrap().postgres = ProbeResult::Refused(Millis(1050));
    assert!(!health(&view, NodeId(1), &timers, Millis(1100)).is_dead());
}

/// A keeper that joins again with its old options does not undo an operator's change.
#[test]
fn a_join_keeps_an_operators_settings() {
    let mut record = record();
    let node = record.nodes.get_mut(&NodeId(1)).unwrap();
    (node.port, node.preferences.zone) = (6000, Some("east".to_owned()));
    node.name = "other".parse().unwrap();
    let again = JoinRequest { identity: Some(identity("secret")), unchanged: true, ..request(1) };
    let (same, back) = joined(&record, &again);
    assert!(back.decision.is_none());
    assert_eq!(same, record);
    record.nodes.get_mut(&NodeId(1)).unwrap().host = "fd00::1".to_owned();
    let (same, _) = joined(&record, &again);
    assert_eq!(same.nodes[&NodeId(1)].rest, "[fd00::1]:6432");
    let (next, _) = joined(&record, &JoinRequest { unchanged: false, ..again });
    let node = &next.nodes[&NodeId(1)];
    assert_eq!(
        (node.port, &node.preferences.zone, &node.name),
        (request(1).port, &None, &request(1).name)
    );
}

#[test]
fn numbers_are_not_used_again() {
    let (record, first) = joined(&record(), &request(2));
    assert_eq!(first.node, NodeId(2));
    let mut record = record;
    record.nodes.remove(&NodeId(2));
    let (_, second) = joined(&record, &request(2));
    assert_eq!(second.node, NodeId(3));
}

/// A join request with the identity of node 1, from the process with this id and start number.
fn process(id: &str, start: u64) -> JoinRequest {
    let process = KeeperProcess { id: id.to_owned(), start, since: 0, after: None };
    let unchanged = true;
    JoinRequest { identity: Some(identity("secret")), process, unchanged, ..request(1) }
}

/// The same machine, copied or moved to another address at the time `since`.
fn elsewhere(id: &str, start: u64, since: u64) -> JoinRequest {
    let process = KeeperProcess { id: id.to_owned(), start, since, after: None };
    let (host, rest) = ("elsewhere".to_owned(), "elsewhere:6432".to_owned());
    JoinRequest { host, rest, unchanged: false, process, ..self::process(id, start) }
}

/// The process "a" takes the place of the one with which node 1 has joined.
fn restarted() -> JoinRequest {
    JoinRequest { replaces: Some(request(1).process.id), ..process("a", 5) }
}

/// Node 1, whose process "a" with the start number 5 reported at 10,000.
fn running() -> (GroupRecord, GroupView) {
    let (record, _) = joined(&record(), &restarted());
    let mut view = GroupView::starting(Millis(0), 0);
    let report = NodeReport::of_new_node("a");
    view.handle_report(&record, NodeId(1), report, Millis(10_000));
    (record, view)
}

#[track_caller]
fn admits(
    group: &(GroupRecord, GroupView),
    request: &JoinRequest,
    found: AddressOccupant,
    at: u64,
) -> String {
    let (record, view) = group;
    match admit(&GroupSnapshot::new(record, view, sim::at(at)), request, found) {
        Ok(()) => "accepted".to_owned(),
        Err(error) => error.reason,
    }
}

#[test]
fn it_is_no_copy_while_the_disk_of_the_original_does_not_answer() {
    let mut group = running();
    let reports = group.1.nodes.values_mut().filter_map(|evidence| evidence.report.as_mut());
    reports.for_each(|report| report.silent_ms = 5000);
    assert_eq!(admits(&group, &elsewhere("b", 6, 9), AddressOccupant::Other, 10_000), "busy");
}

#[test]
fn a_copy_is_refused_while_the_original_answers() {
    let group = running();
    for at in [10_000, 100_000] {
        assert_eq!(admits(&group, &elsewhere("b", 6, 9), AddressOccupant::Other, at), "copy");
    }
    assert_eq!(
        admits(&group, &process("b", 6), AddressOccupant::Other, 10_000),
        "copy",
        "same options"
    );
    let error = admit(
        &GroupSnapshot::new(&group.0, &group.1, at(10_000)),
        &elsewhere("b", 6, 9),
        AddressOccupant::Other,
    );
    let message = error.unwrap_err().message;
    assert!(message.contains("copy of n1, whose keeper runs at"), "{message}");
}

/// The connection of a killed keeper is closed, so the next process does not wait.
#[test]
fn a_restarted_keeper_is_accepted_at_once() {
    let (record, mut view) = running();
    view.nodes.get_mut(&NodeId(1)).unwrap().closed = true;
    let group = (record, view);
    assert_eq!(admits(&group, &process("b", 6), AddressOccupant::Joining, 10_001), "accepted");
    assert_eq!(admits(&group, &elsewhere("b", 6, 9), AddressOccupant::Nothing, 10_001), "accepted");
    assert_eq!(admits(&group, &elsewhere("b", 6, 9), AddressOccupant::Postgres, 90_000), "busy");
    let restored = process("b", 3);
    assert_eq!(admits(&group, &restored, AddressOccupant::Joining, 10_001), "busy");
    assert_eq!(admits(&group, &restored, AddressOccupant::Joining, 12_200), "accepted");
}

/// The connection may have been closed between two reports, and the monitor does not see that.
#[test]
fn a_process_that_follows_another_on_its_host_is_accepted_at_once() {
    let group = running();
    let mut next = process("b", 6);
    assert_eq!(admits(&group, &next, AddressOccupant::Joining, 10_001), "busy");
    next.process.after = Some("a".to_owned());
    assert_eq!(admits(&group, &next, AddressOccupant::Joining, 10_001), "accepted");
    next.process.after = Some("before a".to_owned());
    assert_eq!(admits(&group, &next, AddressOccupant::Joining, 10_001), "busy");
}

#[test]
fn a_node_on_a_silent_host_keeps_its_process_until_it_is_dead() {
    let (record, mut view) = running();
    let moved = elsewhere("b", 6, 9);
    let evidence = view.nodes.get_mut(&NodeId(1)).unwrap();
    (evidence.keeper, evidence.postgres) =
        (ProbeResult::Silent(Millis(13_200)), ProbeResult::Silent(Millis(13_200)));
    let group = (record, view);
    assert_eq!(admits(&group, &moved, AddressOccupant::Silence, 13_200), "busy");
    assert_eq!(admits(&group, &moved, AddressOccupant::Silence, 13_250), "accepted");
}

/// After a move the original is treated as the copy, even while the node is down.
#[test]
fn the_original_is_refused_after_a_move() {
    let (record, view) = running();
    let moved = JoinRequest { replaces: Some("a".to_owned()), ..elsewhere("b", 6, 9) };
    let group = (joined(&record, &moved).0, view);
    assert_eq!(admits(&group, &process("c", 60), AddressOccupant::Nothing, 90_000), "copy");
    assert_eq!(admits(&group, &elsewhere("c", 7, 9), AddressOccupant::Nothing, 90_000), "accepted");
}

#[test]
fn only_the_accepted_process_reports() {
    let (old, _) = joined(&record(), &restarted());
    let rejects = |record: &GroupRecord, keeper: &str| {
        is_superseded(&record.nodes[&NodeId(1)], &NodeReport::of_new_node(keeper))
    };
    assert!(!rejects(&old, "a") && rejects(&old, "b"));
    let next = process("b", 6);
    let error = join(&old, &next, "secret", at(1)).unwrap_err();
    assert_eq!(error.reason, "busy", "accepted since the monitor looked");
    let (new, back) = joined(&old, &JoinRequest { replaces: Some("a".to_owned()), ..next });
    assert!(rejects(&new, "a") && !rejects(&new, "b"));
    assert_eq!(back.decision.unwrap().events[0].rule, "restarted");
}

/// A monitor that was restored from a backup accepts the new address of a keeper that has moved since.
#[test]
fn an_old_record_learns_the_address() {
    let (record, _) = joined(&record(), &restarted());
    let moved = JoinRequest { unchanged: true, ..elsewhere("b", 9, 9) };
    let (next, _) = joined(&record, &JoinRequest { replaces: Some("a".to_owned()), ..moved });
    assert_eq!(next.nodes[&NodeId(1)].host, "elsewhere");
}
