//! What the failure of hosts or zones does to the monitors. The predictions of `fsm` assume that a monitor decides.

use crate::certificate::host_of;
use fsm::group::{GroupRecord, GroupSnapshot, NodeRecord};
use shared::api::{
    ApiError, ErrorReason, GroupStatus, GroupSummary, HealthLevel, MonitorList, MonitorRole,
    MonitorState, MonitorStatus, PredictedOutcome, Prediction, SummaryLevel,
};
use shared::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The nodes and the zones that fail.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    pub nodes: BTreeSet<NodeId>,
    pub zones: BTreeSet<String>,
}

impl Outage {
    pub(crate) fn of_primary(record: &GroupRecord) -> Self {
        Self { nodes: record.primary.into_iter().collect(), ..Self::default() }
    }

    /// Adds a zone with all its nodes.
    pub(crate) fn add_zone(
        &mut self,
        record: &GroupRecord,
        zone: &str,
        monitors: &MonitorList,
    ) -> Result<(), ApiError> {
        let mut known = record.zones();
        known.extend(monitors.monitors.iter().filter_map(|it| it.zone.as_deref()));
        if !known.contains(zone) {
            let known = Vec::from_iter(known).join(", ");
            let known = if known.is_empty() { "none: set them with --zone" } else { &known };
            let message =
                format!("there is no zone '{}'; the zones are {known}", zone.escape_debug());
            return Err(ApiError::new(ErrorReason::BadValue, message));
        }
        self.nodes.extend(record.nodes.keys().filter(|id| record.zone_of(**id) == Some(zone)));
        self.zones.insert(zone.to_owned());
        Ok(())
    }

    /// A node may fail without its host, but the monitors of a zone fail with it.
    pub(crate) fn predict(&self, group: &GroupSnapshot<'_>, monitors: &MonitorList) -> Prediction {
        let mut prediction = fsm::whatif::if_dies(group, &self.nodes);
        let Some(why) = self.lost_monitors(group.record, monitors) else { return prediction };
        let needs_monitor = group.record.primary.is_none_or(|id| self.nodes.contains(&id));
        if self.zones.is_empty() || !needs_monitor {
            prediction.warnings.push(why);
            return prediction;
        }
        Prediction {
            steps: Vec::new(),
            outcome: PredictedOutcome::StandsStill,
            reason: format!("there would be no primary: {why}"),
            primary: None,
            alternatives: Vec::new(),
            writable: false,
            writable_after_ms: None,
            replays: Vec::new(),
            ..prediction
        }
    }

    /// A warning if too few monitors would outlast these hosts and zones, and another node would.
    pub(crate) fn lost_monitors(
        &self,
        record: &GroupRecord,
        monitors: &MonitorList,
    ) -> Option<String> {
        let gone = self.nodes.iter().filter_map(|id| record.nodes.get(id));
        let hosts: Vec<_> = gone.map(|node| node.host.as_str()).collect();
        let is_gone = |host: &str| hosts.iter().any(|gone| gone.eq_ignore_ascii_case(host));
        let is_lost = |monitor: &&MonitorStatus| {
            host(monitor).is_some_and(|host| is_gone(&host))
                || zone_of(record, monitor).is_some_and(|zone| self.zones.contains(zone))
        };
        let working = voters(monitors).filter(|it| it.state == MonitorState::Ok);
        let lost: Vec<_> = working.filter(is_lost).map(|it| it.name.as_str()).collect();
        if lost.len() <= monitors.tolerates
            || record.nodes.keys().all(|id| self.nodes.contains(id))
            || self.zones.is_empty() && record.nodes.values().all(|node| is_gone(&node.host))
        {
            return None;
        }
        let what = if self.zones.is_empty() { "host" } else { "zone" };
        Some(format!(
            "if the whole {what} fails, there is no failover: no monitor can lead without {}; see 'pgtandem monitors'",
            lost.join(" and ")
        ))
    }
}

/// Corrects the status of a monitor that gets reports, while none stores their states or takes commands.
pub(crate) fn show_without_leader(status: &mut GroupStatus) {
    let mut text = "no monitor leads, so there is no failover and this status may be out of date: see `pgtandem monitors`".to_owned();
    for node in &mut status.nodes {
        let name = &node.name;
        let is_primary = status.primary.as_ref() == Some(name);
        if is_primary && status.writable {
            text = format!("{text}; the primary {name} takes writes");
        } else if is_primary {
            let state = if node.health == HealthLevel::Ok {
                "takes no writes"
            } else {
                "does not report here"
            };
            text = format!(
                "{text}; the primary {name} {state}: `pgtandem-keeper status` there says what helps"
            );
        }
        if node.health == HealthLevel::Ok && !node.pg_running {
            node.health = HealthLevel::Bad;
        }
    }
    status.summary = Some(GroupSummary { level: SummaryLevel::Bad, text });
}

/// A warning if no monitor may fail, and the primary would then need more than its usual standbys.
pub(crate) fn needed_monitor(group: &GroupSnapshot<'_>, monitors: &MonitorList) -> Option<String> {
    if monitors.tolerates > 0 || !group.record.newest_spec()?.is_asynchronous() {
        return None;
    }
    let effect = match group.record.nodes.len() {
        1 => "the only node does not start again once its keeper has stopped it",
        _ => "the primary takes writes only while the keepers of all nodes answer",
    };
    Some(format!(
        "while a monitor is down, {effect}; `pgtandem-keeper status` then says what helps"
    ))
}

/// A warning if the nodes are in several zones, and one zone has a majority of the monitors.
pub(crate) fn crowded_zone(record: &GroupRecord, monitors: &MonitorList) -> Option<String> {
    if record.zones().len() < 2 {
        return None;
    }
    let zones: Vec<_> = voters(monitors).filter_map(|it| zone_of(record, it)).collect();
    let count = |zone: &str| zones.iter().filter(|it| **it == zone).count();
    let zone = zones.iter().find(|zone| count(zone) * 2 > monitors.voters)?;
    Some(format!(
        "zone {zone} has {} of {} monitors: if it fails, there is no failover; run one monitor in each of three zones",
        count(zone),
        monitors.voters
    ))
}

/// A warning for each node whose host has so many monitors that the others cannot lead.
pub(crate) fn crowded_hosts(record: &GroupRecord, monitors: &MonitorList) -> Vec<String> {
    let warning = |(id, node): (&NodeId, &NodeRecord)| {
        let outage = Outage { nodes: [*id].into(), ..Outage::default() };
        let why = outage.lost_monitors(record, monitors)?;
        let needs_it = record.newest_spec().is_some_and(|spec| {
            spec.standbys.iter().filter(|it| *it != id).count() < spec.required.max(1)
        });
        let stop = if needs_it && record.primary != Some(*id) {
            "; the primary would stop too, so run a monitor on another host"
        } else {
            ""
        };
        Some(format!("{}: {why}{stop}", node.name))
    };
    record.nodes.iter().filter_map(warning).collect()
}

/// A warning for each machine that has several nodes, or several monitors.
pub(crate) fn crowded_machines(group: &GroupSnapshot<'_>, monitors: &MonitorList) -> Vec<String> {
    let nodes = group.record.nodes.iter().filter_map(|(id, node)| {
        let machine = group.report(*id)?.readiness.as_ref()?.machine.as_deref()?;
        Some(((machine, "nodes"), node.name.to_string()))
    });
    let monitors = voters(monitors)
        .filter_map(|it| Some(((it.machine.as_deref()?, "monitors"), it.name.to_string())));
    let mut members = BTreeMap::<_, Vec<_>>::new();
    for (place, name) in nodes.chain(monitors).filter(|((machine, _), _)| !machine.is_empty()) {
        members.entry(place).or_default().push(name);
    }
    let warning = |((machine, kind), names): ((&str, _), Vec<String>)| {
        format!(
            "the {kind} {} run on the same machine {}, and would fail together: move one of them",
            names.join(" and "),
            machine.escape_debug()
        )
    };
    members.into_iter().filter(|(_, names)| names.len() > 1).map(warning).collect()
}

fn voters(monitors: &MonitorList) -> impl Iterator<Item = &MonitorStatus> {
    monitors.monitors.iter().filter(|it| it.role != MonitorRole::Learner)
}

fn host(monitor: &MonitorStatus) -> Option<String> {
    host_of(monitor.url.as_deref()?)
}

/// Without a zone of its own, a monitor has that of a node on its host.
fn zone_of<'a>(record: &'a GroupRecord, monitor: &'a MonitorStatus) -> Option<&'a str> {
    monitor.zone.as_deref().or_else(|| {
        let host = host(monitor)?;
        let mut beside = record.nodes.iter().filter(|(_, it)| it.host.eq_ignore_ascii_case(&host));
        beside.find_map(|(id, _)| record.zone_of(*id))
    })
}
