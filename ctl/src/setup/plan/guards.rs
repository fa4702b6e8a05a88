//! The refusals and checks of `setup apply`. All precede its first change.

use super::apply::{ApplyPlanner, ApplyStep, rejection};
use super::facts::HostService::Monitor;
use super::facts::{ClusterFacts, DeclarationAnswer, HostStage, NoCluster, UnitState};
use super::node::{self, NodeStart};
use super::{Awaited, files};
use crate::failure::CommandFailure;
use crate::setup::cluster_file::ClusterOptions;
use crate::setup::host_files::MONITOR_DIR;
use crate::setup::refused;
use shared::api::{ErrorReason, HealthLevel};

const NEW_TOKENS: &str = "use the newest copy, or make one with `pgtandem setup secrets FILE` on a host with a working monitor";

impl ApplyPlanner<'_> {
    pub(super) fn guard(&mut self) {
        if self.facts.cluster.as_ref().is_ok_and(|cluster| cluster.has_stale_tokens) {
            self.agenda.notes.push(format!(
                "warning: the tokens of the file are no longer valid, so it cannot replace a machine: {NEW_TOKENS}"
            ));
        }
        let (facts, options) = (self.facts, &self.file.options);
        let conflict = files::port_conflict(options, &facts.files);
        self.agenda.notes.extend(conflict.map(|text| format!("warning: {text}")));
        if self.taken.contains(&ApplyStep::WriteFiles) {
            return;
        }
        let known = facts.cluster.as_ref().ok().and_then(|cluster| cluster.node_on(&facts.host));
        let name = known.map(|node| node.name.as_str());
        if let Err(refusal) = files::check(options, &facts.host, &facts.files, name) {
            self.agenda.refuse(refusal);
        }
        match &facts.cluster {
            Ok(cluster) => self.guard_cluster(cluster),
            Err(none) => self.guard_absence(none),
        }
        let checked = node::start(options, facts).and_then(|start| {
            self.agenda.once(ApplyStep::CheckHost(start), self.taken);
            if start == NodeStart::Founder { node::check_founder(options, facts) } else { Ok(()) }
        });
        if let Err(refusal) = checked {
            self.agenda.refuse(refusal);
        }
    }

    fn guard_cluster(&mut self, cluster: &ClusterFacts) {
        let options = &self.file.options;
        if let Err(refusal) =
            check_names(options, cluster).and_then(|()| check_routes(options, cluster))
        {
            self.agenda.refuse(refusal);
        }
        self.guard_monitors(cluster);
        if cluster.has_stale_tokens && self.facts.has_new_service() {
            self.refuse_tokens("a token of the file is no longer valid");
        }
        match &cluster.answer {
            // The standby that is missing may be this one, so that is checked again once it works.
            DeclarationAnswer::Refused(error)
                if error.is(ErrorReason::TooFewStandbys) && self.facts.has_new_service() => {}
            DeclarationAnswer::Refused(error) => self.agenda.refuse(rejection(error)),
            DeclarationAnswer::Later(cause) => self.await_verdict(cause),
            DeclarationAnswer::Forbidden if self.file.secrets.admin_token.is_some() => {
                self.agenda.linger(Awaited::Monitors);
                self.refuse_tokens("the monitors reject the admin-token of the file");
            }
            DeclarationAnswer::Accepted(_) | DeclarationAnswer::Forbidden => {}
        }
    }

    /// A cluster that cannot be reached or verified is not one that has yet to form.
    fn guard_absence(&mut self, none: &NoCluster) {
        let may_found = self.facts.service(Monitor).is_some_and(|monitor| monitor.is_new);
        if !self.facts.has_new_service() {
            self.await_verdict(&none.cause);
        } else if none.is_rejected && self.file.secrets.admin_token.is_some() {
            self.agenda.linger(Awaited::Monitors);
            self.refuse_tokens("the monitors reject the admin-token of the file");
        } else if let Some(host) = &none.unverified {
            self.agenda.linger(Awaited::Monitor(host.clone()));
            self.refuse_tokens(&format!(
                "the monitor on {host} does not answer with the CA of the file's tokens"
            ));
        } else if let (true, Some(host)) = (may_found, &none.member) {
            self.agenda.linger(Awaited::Monitors);
            let message = format!(
                "nothing was changed, since the keeper on {host} has a cluster, and no monitor of the file answers: start them; if all are lost, see docs/guides/monitors-down.md"
            );
            self.agenda.refuse(refused("exists", message));
        } else if may_found && none.has_later_tokens {
            let cause =
                format!("the tokens of the file are those of a running cluster: {}", none.cause);
            self.agenda.wait(Awaited::Monitors, &cause);
        }
    }

    /// Only the monitors recognise an older copy. A host whose services fail may need the file for its repair.
    fn await_verdict(&mut self, cause: &str) {
        let facts = self.facts;
        let needs_repair = facts.services.iter().any(|service| {
            matches!(service.state, UnitState::Failed(_)) || !service.last_error.is_empty()
        });
        if !facts.changes_files || needs_repair || facts.stage != HostStage::Member {
            return;
        }
        if facts.service(Monitor).is_some_and(|monitor| !monitor.is_new && !monitor.state.runs()) {
            self.agenda.once(ApplyStep::Start(Monitor), self.taken);
        }
        self.agenda.wait(
            Awaited::Monitors,
            &format!("{cause}; --replace changes this host without their check"),
        );
    }

    fn guard_monitors(&mut self, cluster: &ClusterFacts) {
        let was_removed = cluster.monitor_on(&self.facts.host).is_none()
            && self
                .facts
                .service(Monitor)
                .is_some_and(|monitor| !monitor.is_new && !monitor.state.runs());
        let why = if self
            .file
            .options
            .monitor_hosts()
            .iter()
            .all(|host| cluster.monitor_on(host).is_none())
        {
            "the file has none of the running monitors: first add the new ones to monitors, three or more in all, and remove the others afterwards".to_owned()
        } else if was_removed {
            format!("{MONITOR_DIR} has the data of a monitor that was removed: delete it")
        } else {
            return;
        };
        self.agenda.refuse(refused("exists", format!("nothing was changed, since {why}")));
    }

    fn refuse_tokens(&mut self, why: &str) {
        self.agenda.refuse(refused(
            "bad_token",
            format!("nothing was changed, since {why}: {NEW_TOKENS}"),
        ));
    }
}

/// Refuses a file that gives a host another name than the cluster has for it, as after a removal from the middle.
fn check_names(options: &ClusterOptions, cluster: &ClusterFacts) -> Result<(), CommandFailure> {
    let known = |host: &str| cluster.node_on(host).map(|node| node.name.as_str());
    let members = options.members();
    if members.iter().all(|(name, host)| known(host).is_none_or(|known| known == name)) {
        return Ok(());
    }
    let hosts: Vec<_> = members
        .iter()
        .map(|(_, host)| format!("\"{}={host}\"", known(host).unwrap_or("NAME")))
        .collect();
    Err(refused(
        "exists",
        format!("the file would rename nodes: write hosts = [{}]", hosts.join(", ")),
    ))
}

/// Refuses a file with which the load balancers would lose a node that is in use.
fn check_routes(options: &ClusterOptions, cluster: &ClusterFacts) -> Result<(), CommandFailure> {
    let unlisted = cluster.nodes.iter().filter(|node| options.node_on(&node.host).is_none());
    for node in unlisted.filter(|node| node.health == HealthLevel::Ok) {
        let name = &node.name;
        let host = &node.host;
        if let Some((_, other)) = options.members().iter().find(|(own, _)| own == name.as_str()) {
            return Err(refused(
                "exists",
                format!("{name} works on {host}, and the file has it on {other}: correct hosts"),
            ));
        }
        if cluster.primary.as_ref() == Some(name) {
            let message = format!(
                "the file lacks the primary {name} on {host}: add it to hosts, or run `pgtandem switchover` first"
            );
            return Err(refused("is_primary", message));
        }
    }
    Ok(())
}
