//! Restarts of monitors, and the members that the file has lost.
//!
//! What must hold: a monitor is restarted or removed only by the host that has the turn, and only if a majority works without
//! it. The turn ends when the monitor of that host works again.

use super::Awaited;
use super::apply::{ApplyPlanner, ApplyStep};
use super::facts::HostService::{Keeper, Monitor};
use super::facts::{ClusterFacts, DeclarationAnswer, UnitState};
use crate::setup::cluster_file::{MONITORS, monitor_url};
use shared::api::{ClusterDifference, HealthLevel};

impl ApplyPlanner<'_> {
    pub(super) fn change_monitors(
        &mut self,
        cluster: &ClusterFacts,
        difference: &ClusterDifference,
    ) {
        let host = &self.facts.host;
        let Some(own) = self.facts.service(Monitor) else { return };
        let has_turn = difference.monitor_turn.as_ref() == Some(host);
        let mut steps = Vec::new();
        let mut postponed = Vec::new();
        let staying = self.file.options.monitor_hosts();
        let working = staying.iter().filter(|host| cluster.monitor_works_on(host)).count();
        let mut former: Vec<_> =
            difference.former_monitors.iter().filter_map(|host| cluster.monitor_on(host)).collect();
        former.sort_by_key(|monitor| monitor.works);
        for monitor in former {
            if working >= staying.len().min(MONITORS) {
                steps.push(ApplyStep::RemoveMonitor(monitor.name.clone()));
            } else {
                postponed.push(format!(
                    "monitor {} stays until the others work: apply the file on the host of the new one",
                    monitor.name
                ));
            }
        }
        // Of fewer than three monitors, only the leader has a vote.
        if let Some(last) = cluster.monitor_on(host)
            && staying.len() == 1
            && !last.leads
            && !steps.is_empty()
        {
            steps.insert(0, ApplyStep::MoveLead(last.name.clone()));
        }
        let needs_restart = own.is_outdated && own.state.runs();
        if needs_restart && can_spare(cluster, host) {
            steps.push(ApplyStep::Reload(Monitor));
        } else if needs_restart {
            // Another monitor may be starting.
            self.agenda.linger(Awaited::Monitors);
            postponed.push(
                "the monitor of this host keeps its former options, since the others have no majority without it: apply the file again when `pgtandem monitors` shows them".to_owned(),
            );
        }
        match &difference.monitor_turn {
            Some(other) if !has_turn && (needs_restart || !steps.is_empty()) => {
                self.agenda.wait(Awaited::Turn(other.clone()), "");
            }
            None if !steps.is_empty() => self.agenda.step(ApplyStep::TakeTurn),
            Some(_) | None => {}
        }
        self.agenda.notes.extend(postponed);
        for step in steps {
            self.agenda.step(step);
        }
        if has_turn {
            if own.state != UnitState::Active || !cluster.monitor_works_on(host) {
                self.agenda.wait(Awaited::Monitor(host.clone()), &own.last_error);
            }
            self.agenda.step(ApplyStep::ReturnTurn);
        }
    }

    /// A keeper or a monitor stops only after the cluster has let it go. Its data stay.
    pub(super) fn remove_members(&mut self, cluster: &ClusterFacts) {
        let host = &self.facts.host;
        let members = self.file.options.members();
        let mut has_node = cluster.nodes.iter().any(|node| node.host == *host);
        for node in &cluster.nodes {
            let name = &node.name;
            if members.iter().any(|(own, host)| own == name.as_str() || *host == node.host) {
                continue;
            }
            let is_dead = node.health == HealthLevel::Bad;
            if !matches!(&cluster.answer, DeclarationAnswer::Accepted(difference) if difference.former_nodes.contains(name))
            {
                self.agenda.notes.push(format!(
                    "the file lacks {name} on {}: add it to hosts, or run `pgtandem drop node {name}`",
                    node.host
                ));
            } else if is_dead && !cluster.is_writable
                || node.keeps_data
                || cluster.primary.as_ref() == Some(name)
            {
                self.agenda.notes.push(format!(
                    "{name} stays, since it may have the only copy of a commit: see `pgtandem status`"
                ));
            } else {
                self.agenda.step(ApplyStep::DropNode { name: name.clone(), is_dead });
                has_node &= node.host != *host;
            }
        }
        for unit in &self.facts.former_services {
            if *unit == Monitor && cluster.monitor_on(host).is_some() {
                self.agenda.linger(Awaited::Monitors);
                self.agenda.notes.push("the monitor of this host runs on: apply the file on the other hosts, then here again".to_owned());
            } else if *unit != Keeper || !has_node {
                self.agenda.step(ApplyStep::Stop(*unit));
            }
        }
    }
}

/// The only monitor has no majority to lose, and the primary continues by the word of the keepers.
fn can_spare(cluster: &ClusterFacts, host: &str) -> bool {
    let voters = || cluster.monitors.iter().filter(|monitor| monitor.votes);
    let others = voters().filter(|monitor| monitor.works && monitor.url != Some(monitor_url(host)));
    others.count() > voters().count() / 2 || cluster.monitors.len() == 1
}
