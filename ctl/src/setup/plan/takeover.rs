//! The agenda by which the keeper replaces a former manager.
//!
//! What must hold: all of Patroni is paused before the first keeper starts, and no host has both. The primary goes first,
//! then one standby after the other, the synchronous ones last. So commits always have a standby that confirms them, and
//! load balancers miss only a moment of answers.

use super::Awaited;
use super::apply::{ApplyPlanner, ApplyStep};
use super::facts::{ClusterFacts, FormerManager};
use super::patroni_member::PatroniMember;
use crate::failure::CommandFailure;
use crate::setup::cluster_file::ClusterOptions;
use crate::setup::refused;

pub const NOT_LEADER: &str = "this host has the data of a primary, but is not the leader in `patronictl list`: let Patroni make it a standby first";

impl ApplyPlanner<'_> {
    pub(super) fn take_over(&mut self, manager: &FormerManager) {
        let facts = self.facts;
        let options = &self.file.options;
        let (FormerManager::Patroni(unit, _) | FormerManager::AutoFailover(unit)) = manager;
        let meanwhile = if matches!(manager, FormerManager::Patroni(..)) {
            "Patroni continues meanwhile"
        } else {
            ""
        };
        match &facts.cluster {
            Ok(cluster) => self.await_monitors(cluster, &options.monitor_hosts()),
            Err(none) if none.absent.is_empty() => self.agenda.wait(Awaited::Monitors, &none.cause),
            Err(none) => self.agenda.wait(Awaited::Founders(none.absent.clone()), meanwhile),
        }
        match manager {
            FormerManager::AutoFailover(_) => {
                let hosts = options.members().into_iter().map(|(_, host)| host);
                self.await_earlier(
                    &hosts.take_while(|host| *host != facts.host).collect::<Vec<_>>(),
                );
            }
            FormerManager::Patroni(_, None) => self.agenda.step(ApplyStep::PausePatroni),
            FormerManager::Patroni(_, Some(patroni)) => {
                self.await_earlier(&earlier_standbys(&patroni.members, &facts.host));
                // Patroni may fail over until it is paused, so the round after the pause checks this again.
                if !facts.is_standby
                    && let Err(refusal) = check_members(options, &patroni.members, &facts.host)
                {
                    self.agenda.refuse(refusal);
                }
                let has_waited = facts.is_standby || self.taken.contains(&ApplyStep::PausePatroni);
                if !patroni.is_paused || !has_waited {
                    self.agenda.step(ApplyStep::PausePatroni);
                }
            }
        }
        self.agenda.step(ApplyStep::ReplaceManager(unit.clone()));
    }

    /// A running standby confirms no commit while its new keeper compares the logs, so the standbys take turns.
    fn await_earlier(&mut self, hosts: &[&str]) {
        let (Ok(cluster), true) = (&self.facts.cluster, self.facts.is_standby) else { return };
        if cluster.primary.is_none() {
            self.agenda.wait(Awaited::PrimaryHost, "");
        }
        self.await_nodes(cluster, hosts);
    }

    /// Other hosts use their slots here until they have keepers, and a standby copies those that the primary still has.
    pub(super) fn tidy(&mut self, cluster: &ClusterFacts) {
        let options = &self.file.options;
        self.await_nodes(cluster, &Vec::from_iter(options.all_hosts()));
        self.agenda.once(ApplyStep::RemoveLeftovers, self.taken);
        let slots_of = |name: String| {
            let mut slots = cluster.node(&name)?.other_slots.clone()?;
            slots.retain(|slot| {
                options.former_slots.contains(slot) || slot.starts_with("pgautofailover_standby_")
            });
            Some(slots)
        };
        let own = options.node_on(&self.facts.host).and_then(slots_of);
        let of_primary = cluster.primary.as_ref().and_then(|name| slots_of(name.to_string()));
        let (Some(own), Some(of_primary)) = (own, of_primary) else {
            return self.agenda.wait(Awaited::SlotLists, "");
        };
        if !own.is_empty() {
            self.agenda.step(ApplyStep::DropSlots(own.clone()));
        }
        if let Some(slot) = of_primary.first().or(own.first()) {
            self.agenda.wait(Awaited::FormerSlot(slot.clone()), "");
        }
    }
}

/// Patroni has to agree that this host is the primary of all data hosts of the file.
fn check_members(
    options: &ClusterOptions,
    members: &[PatroniMember],
    host: &str,
) -> Result<(), CommandFailure> {
    let on = |host: &str| members.iter().find(|it| it.address().0 == host && it.is_running());
    let why = if !on(host).is_some_and(PatroniMember::is_leader) {
        NOT_LEADER.to_owned()
    } else if let Some(other) = members.iter().find(|it| options.node_on(it.address().0).is_none())
    {
        format!(
            "Patroni has the member {}, and the file lacks it: add it to hosts, or remove it from Patroni",
            other.member
        )
    } else if let Some((name, _)) = options.members().into_iter().find(|it| on(it.1).is_none()) {
        format!(
            "{name} does not run in `patronictl list`: wait until it runs, repair it, or remove it from hosts"
        )
    } else {
        return Ok(());
    };
    Err(refused("cannot_adopt", why))
}

/// The hosts of the standbys that are taken over before this one.
fn earlier_standbys<'a>(members: &'a [PatroniMember], host: &str) -> Vec<&'a str> {
    let mut standbys: Vec<_> = members.iter().filter(|it| !it.is_leader()).collect();
    standbys.sort_by_key(|it| (it.is_synchronous(), &it.member));
    let position = standbys.iter().position(|it| it.address().0 == host).unwrap_or_default();
    standbys.iter().take(position).map(|it| it.address().0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::values::listed_host;
    use serde_json::json;

    #[test]
    fn only_the_leader_of_a_whole_cluster_goes_first() {
        let hosts = ["a", "b"].map(|host| listed_host(host).unwrap()).into();
        let options = ClusterOptions { hosts, ..ClusterOptions::default() };
        let check = |rows: &[(&str, &str)]| {
            let row = |(host, role): &(&str, &str)| json!({ "Member": host, "Host": host, "Role": role, "State": "running" });
            let members: Vec<_> = serde_json::from_value(rows.iter().map(row).collect()).unwrap();
            check_members(&options, &members, "a").err().map_or_default(|it| it.to_string())
        };
        assert_eq!(check(&[("a", "Leader"), ("b", "Replica")]), "");
        assert_eq!(check(&[("b", "Leader")]), NOT_LEADER);
        assert!(check(&[("a", "Leader")]).starts_with("node2 does not run"));
        assert!(check(&[("a", "Leader"), ("b", "Replica"), ("c", "Replica")]).contains("member c"));
    }
}
