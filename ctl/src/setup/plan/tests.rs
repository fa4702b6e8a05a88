//! The agendas, on modelled hosts. The model checks in each state that no host has two managers, that the monitors have
//! their majority, and that only a service is stopped which the cluster has let go.

mod model;

use super::apply::ApplyStep;
use super::facts::HostService::{Keeper, Monitor};
use super::facts::{
    DeclarationAnswer, HostFacts, HostStage, KeeperFileChange, KeeperPlaces, NoCluster, UnitState,
};
use super::{AgendaItem, apply};
use crate::setup::cluster_file::ClusterFile;
use model::ModelCluster;
use shared::api::{ApiError, ClusterDifference, ErrorReason};

const OF_PATRONI: &str = "adopt = true\npatroni = '/patroni.yml'";

fn file(more: &str) -> ClusterFile {
    ClusterFile::parse(&format!("hosts = ['a=a', 'b=b', 'c=c']\nadmin-token = 'x'\n{more}"))
        .unwrap()
}

fn ends_as_the_file_says(stage: HostStage, more: &str) {
    for end in ModelCluster::new(stage).ends(&file(more), ModelCluster::apply) {
        assert!(end.is_declared && end.turn.is_none(), "{end:#?}");
        for host in &end.hosts {
            assert!(!host.has_patroni && host.stage != HostStage::Adopting, "{end:#?}");
            for service in [&host.monitor, &host.keeper] {
                assert!(
                    service.state == UnitState::Active
                        && service.is_enabled
                        && !service.is_outdated,
                    "{end:#?}"
                );
            }
        }
    }
}

/// The refusal or the wait that precedes each step.
fn objection(facts: &HostFacts) -> Option<String> {
    for item in apply::agenda(&file(""), facts, &[]).items {
        match item {
            AgendaItem::Refuse(failure) => return Some(failure.to_api_error().reason),
            AgendaItem::Wait(awaited, _) => return Some(awaited.to_string()),
            AgendaItem::Do(_) => break,
            AgendaItem::Linger(..) => {}
        }
    }
    None
}

#[test]
fn new_hosts_form_a_cluster() {
    ends_as_the_file_says(HostStage::Empty, "");
}

#[test]
fn monitors_restart_in_turn() {
    ends_as_the_file_says(HostStage::Member, "");
}

#[test]
fn keepers_replace_patroni() {
    ends_as_the_file_says(HostStage::Adopting, OF_PATRONI);
}

#[test]
fn patroni_replaces_the_keepers() {
    for end in ModelCluster::new(HostStage::Member).ends(&file(OF_PATRONI), ModelCluster::undo) {
        assert!(end.hosts.iter().all(|host| host.has_patroni));
    }
}

#[test]
fn members_leave_before_their_services_stop() {
    for (monitors, of_b, of_c) in
        [("'a', 'b', 'c'", &[][..], &[Keeper][..]), ("'a'", &[Monitor], &[Keeper, Monitor])]
    {
        let text = format!("hosts = ['a=a', 'b=b']\nmonitors = [{monitors}]\nadmin-token = 'x'");
        let mut cluster = ModelCluster::new(HostStage::Member);
        cluster.hosts[1].former.extend(of_b);
        cluster.hosts[2].former.extend(of_c);
        let ends = cluster.ends(&ClusterFile::parse(&text).unwrap(), ModelCluster::apply);
        for end in &ends {
            assert!(end.turn.is_none() && !end.hosts[2].keeper.is_enabled, "{end:#?}");
            assert!(end.hosts.iter().all(|host| host.dropped == host.former), "{end:#?}");
        }
        let has_stopped = ends.iter().any(|end| !end.hosts[2].monitor.is_enabled);
        assert_eq!(has_stopped, of_c.contains(&Monitor));
    }
}

#[test]
fn a_service_that_cannot_start_gets_its_former_files_back() {
    for unit in [Keeper, Monitor] {
        let mut cluster = ModelCluster::new(HostStage::Member);
        cluster.hosts[1].rejects = Some(unit);
        for end in cluster.ends(&file(""), ModelCluster::apply) {
            assert_eq!(end.turn, None, "{end:#?}");
            for service in [&end.hosts[1].monitor, &end.hosts[1].keeper] {
                assert!(
                    service.state == UnitState::Active && service.former_files == 0,
                    "{end:#?}"
                );
            }
        }
    }
}

#[test]
fn a_host_takes_the_name_that_its_cluster_has_for_it() {
    let mut facts = ModelCluster::new(HostStage::Member).facts(0);
    let [before, after] = ["former", "a"]
        .map(|name| KeeperPlaces { name: Some(name.to_owned()), ..KeeperPlaces::default() });
    facts.files.keeper = Some(KeeperFileChange { before, after, ..KeeperFileChange::default() });
    assert_eq!(objection(&facts), None);
    facts.cluster.as_mut().unwrap().nodes[0].name = "former".parse().unwrap();
    assert_eq!(objection(&facts).unwrap(), "exists");
}

#[test]
fn neither_of_the_last_two_monitors_restarts() {
    let mut cluster = ModelCluster::new(HostStage::Member);
    cluster.hosts[2].monitor.state = UnitState::Inactive;
    cluster.hosts[2].is_done = true;
    for end in cluster.ends(&file(""), ModelCluster::apply) {
        assert!(end.is_declared && end.hosts.iter().all(|host| host.monitor.is_outdated));
    }
}

#[test]
fn no_file_changes_before_the_monitors_have_seen_the_declaration() {
    let mut facts = ModelCluster::new(HostStage::Member).facts(0);
    assert_eq!(objection(&facts), None);
    facts.cluster.as_mut().unwrap().answer =
        DeclarationAnswer::Refused(ApiError::new(ErrorReason::OlderDeclaration, ""));
    assert_eq!(objection(&facts).unwrap(), "older_declaration");
    facts.cluster = Err(NoCluster::default());
    assert_eq!(objection(&facts).unwrap(), "the monitors");
}

#[test]
fn a_monitor_with_another_authority_is_not_one_that_is_missing() {
    let mut facts = ModelCluster::new(HostStage::Empty).facts(0);
    assert_eq!(objection(&facts), None);
    facts.cluster.as_mut().unwrap_err().unverified = Some("b".to_owned());
    assert_eq!(objection(&facts).unwrap(), "bad_token");
}

#[test]
fn no_monitor_founds_a_cluster_beside_running_keepers() {
    let mut facts = ModelCluster::new(HostStage::Empty).facts(0);
    facts.cluster.as_mut().unwrap_err().member = Some("b".to_owned());
    assert_eq!(objection(&facts).unwrap(), "exists");
}

#[test]
fn a_missing_standby_does_not_prevent_its_replacement() {
    let mut facts = ModelCluster::new(HostStage::Member).facts(0);
    facts.cluster.as_mut().unwrap().answer =
        DeclarationAnswer::Refused(ApiError::new(ErrorReason::TooFewStandbys, ""));
    assert_eq!(objection(&facts).unwrap(), "not_changed");
    facts.services[1].is_new = true;
    assert_eq!(objection(&facts), None);
}

#[test]
fn the_last_monitor_leads_before_the_others_go() {
    let mut facts = ModelCluster::new(HostStage::Member).facts(0);
    let former_monitors = ["b", "c"].map(str::to_owned).into();
    facts.cluster.as_mut().unwrap().answer = DeclarationAnswer::Accepted(ClusterDifference {
        former_monitors,
        ..ClusterDifference::default()
    });
    let items = apply::agenda(&file("monitors = ['a']"), &facts, &[]).items;
    let first = items.iter().find(|item| {
        matches!(item, AgendaItem::Do(ApplyStep::MoveLead(_) | ApplyStep::RemoveMonitor(_)))
    });
    assert!(matches!(first, Some(AgendaItem::Do(ApplyStep::MoveLead(_)))), "{items:?}");
}

#[test]
fn a_stopped_monitor_is_asked_before_the_files_change() {
    let mut facts = ModelCluster::new(HostStage::Member).facts(0);
    facts.cluster = Err(NoCluster::default());
    facts.services[0].state = UnitState::Inactive;
    let items = apply::agenda(&file(""), &facts, &[]).items;
    assert!(
        matches!(items[..], [AgendaItem::Do(ApplyStep::Start(_)), AgendaItem::Wait(..), ..]),
        "{items:?}"
    );
}

#[test]
fn a_removed_monitor_does_not_return_with_its_data() {
    let mut facts = ModelCluster::new(HostStage::Member).facts(0);
    facts.cluster.as_mut().unwrap().monitors.remove(0);
    facts.services[0].state = UnitState::Inactive;
    assert_eq!(objection(&facts).unwrap(), "exists");
}
