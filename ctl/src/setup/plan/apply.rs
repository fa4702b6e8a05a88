//! The agenda of `setup apply`.
//!
//! What must hold: all checks precede the first change, PostgreSQL is not restarted, and a run that was interrupted is
//! completed by the next one.

use super::facts::HostService::{Keeper, Monitor};
use super::facts::{
    ClusterFacts, DeclarationAnswer, HostFacts, HostService, HostStage, JoinMark, ServiceFacts,
    UnitState,
};
use super::node::NodeStart;
use super::{Agenda, Awaited};
use crate::failure::CommandFailure;
use crate::setup::cluster_file::ClusterFile;
use crate::setup::{refused, unusable};
use shared::api::{ApiError, ErrorReason, ValueChange};
use shared::ids::NodeName;
use std::collections::BTreeSet;

const STALE_TOKENS: &str =
    "the tokens of the file are no longer valid: run `pgtandem setup secrets FILE`";

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ApplyStep {
    /// Runs the checks of PostgreSQL, pgBackRest and the two programs. It changes nothing.
    CheckHost(NodeStart),
    WriteFiles,
    /// Forgets the former files of a service that works with the new ones.
    KeepFiles(HostService),
    /// With the error of the service. Services that have not read their new files get the former ones too.
    RestoreFiles(HostService, String),
    BeginJoining(HostService, JoinMark),
    EndJoining(HostService, JoinMark),
    Start(HostService),
    Reload(HostService),
    Stop(HostService),
    PausePatroni,
    /// Ends this unit of a former manager, and starts the keeper.
    ReplaceManager(String),
    RemoveLeftovers,
    DropSlots(Vec<String>),
    BecomeMember,
    Declare(Vec<ValueChange>),
    DropNode {
        name: NodeName,
        is_dead: bool,
    },
    TakeTurn,
    ReturnTurn,
    /// Makes this monitor the leader.
    MoveLead(NodeName),
    RemoveMonitor(NodeName),
}

pub(super) struct ApplyPlanner<'a> {
    pub file: &'a ClusterFile,
    pub facts: &'a HostFacts,
    pub taken: &'a [ApplyStep],
    pub agenda: Agenda<ApplyStep>,
}

pub fn agenda(file: &ClusterFile, facts: &HostFacts, taken: &[ApplyStep]) -> Agenda<ApplyStep> {
    let mut planner = ApplyPlanner { file, facts, taken, agenda: Agenda::new() };
    planner.plan();
    planner.agenda
}

pub(super) fn rejection(error: &ApiError) -> CommandFailure {
    let has_own_reason =
        error.is(ErrorReason::OlderDeclaration) || error.is(ErrorReason::NameInUse);
    refused(
        if has_own_reason { &error.reason } else { "not_changed" },
        format!("no value was changed: {error}"),
    )
}

impl ApplyStep {
    /// The changes that an operator would notice.
    pub fn changes(&self) -> Vec<String> {
        vec![match self {
            Self::Declare(changes) => return changes.iter().map(ToString::to_string).collect(),
            Self::Start(unit) => format!("start {unit}"),
            Self::Reload(unit) => format!("reload {unit}"),
            Self::Stop(unit) => format!("stop and disable {unit}"),
            Self::PausePatroni => "pause Patroni".to_owned(),
            Self::ReplaceManager(unit) => format!("replace {unit} by {Keeper}"),
            Self::RemoveLeftovers => {
                "remove the former slots and parameters of replication".to_owned()
            }
            Self::DropNode { name, .. } => format!("drop node {name}"),
            Self::RemoveMonitor(name) => format!("remove monitor {name}"),
            Self::CheckHost(_)
            | Self::KeepFiles(_)
            | Self::RestoreFiles(..)
            | Self::WriteFiles
            | Self::BeginJoining(..)
            | Self::EndJoining(..)
            | Self::DropSlots(_)
            | Self::BecomeMember
            | Self::MoveLead(_)
            | Self::TakeTurn
            | Self::ReturnTurn => return Vec::new(),
        }]
    }
}

impl ApplyPlanner<'_> {
    fn plan(&mut self) {
        let facts = self.facts;
        if self.end_failed_trial() {
            return;
        }
        self.guard();
        self.agenda.once(ApplyStep::WriteFiles, self.taken);
        for service in &facts.services {
            match &facts.former_manager {
                Some(manager) if service.unit == Keeper => self.take_over(manager),
                Some(_) | None => self.load(service),
            }
        }
        let Ok(cluster) = &facts.cluster else { return self.without_cluster() };
        if self.awaits_other_hosts(cluster) {
            return;
        }
        // The new values or options may be what repairs this host.
        let is_repair = !facts.has_new_service() && facts.stage != HostStage::Adopting;
        if is_repair {
            self.change_cluster(cluster);
        }
        self.await_services();
        if facts.service(Monitor).is_some() {
            self.await_monitors(cluster, &[&facts.host]);
        }
        self.await_nodes(cluster, &[&facts.host]);
        for service in &facts.services {
            if let Some(mark) = service.mark {
                self.agenda.step(ApplyStep::EndJoining(service.unit, mark));
            }
        }
        if facts.stage == HostStage::Adopting {
            self.tidy(cluster);
        }
        if facts.stage != HostStage::Member && facts.service(Keeper).is_some() {
            self.agenda.step(ApplyStep::BecomeMember);
        }
        if !is_repair {
            self.change_cluster(cluster);
        }
        self.remove_members(cluster);
        self.await_parameters(cluster);
    }

    /// Starts a service, or lets it read its changed files. A monitor of the cluster does that in its turn.
    fn load(&mut self, service: &ServiceFacts) {
        let unit = service.unit;
        self.judge_trial(service);
        let cluster = self.facts.cluster.as_ref().ok();
        let is_outside = service.is_new && service.state != UnitState::Active;
        let has_begun = self
            .taken
            .iter()
            .any(|step| matches!(step, ApplyStep::BeginJoining(own, _) if *own == unit));
        let was_started = self.taken.iter().any(|step| {
            matches!(step, ApplyStep::Start(own) | ApplyStep::Reload(own) if *own == unit)
                || unit == Keeper && matches!(step, ApplyStep::ReplaceManager(_))
        });
        if service.is_new && !service.state.runs() && !has_begun && !was_started {
            self.agenda.step(ApplyStep::BeginJoining(unit, self.join_mark(cluster)));
        }
        match &service.state {
            UnitState::Failed(why) if was_started => {
                self.agenda.refuse(unusable(format!("{unit} has failed: {why}")));
            }
            state if !state.runs() && was_started => self.agenda.wait(Awaited::Start(unit), ""),
            UnitState::Failed(_) | UnitState::Inactive => self.agenda.step(ApplyStep::Start(unit)),
            UnitState::Changing | UnitState::Active => {
                if !service.is_enabled {
                    self.agenda.once(ApplyStep::Start(unit), self.taken);
                }
                if service.is_outdated && (unit != Monitor || is_outside) {
                    self.agenda.step(ApplyStep::Reload(unit));
                }
            }
        }
    }

    /// Without a token, the cluster cannot be asked for a member that this machine replaces.
    fn join_mark(&self, cluster: Option<&ClusterFacts>) -> JoinMark {
        let host = &self.facts.host;
        let node = self.file.options.node_on(host).unwrap_or_default();
        let has_predecessor = cluster.map_or(self.file.secrets.admin_token.is_none(), |cluster| {
            cluster.node(&node).is_some() || cluster.monitor_on(host).is_some()
        });
        if has_predecessor { JoinMark::Replacing } else { JoinMark::Adding }
    }

    /// No empty cluster is created before each data host has joined: one that is off may have the data of an earlier one.
    fn awaits_other_hosts(&mut self, cluster: &ClusterFacts) -> bool {
        let members = self.file.options.members().into_iter();
        let absent = members.filter(|(name, _)| cluster.node(name).is_none());
        let absent: Vec<_> = absent.map(|(_, host)| host.to_owned()).collect();
        if !cluster.is_forming
            || self.file.options.adopt
            || absent.is_empty()
            || absent.contains(&self.facts.host)
        {
            return false;
        }
        let hosts = absent.join(" and ");
        self.agenda.linger(Awaited::Founders(absent));
        self.agenda.notes.push(format!(
            "the cluster forms once the file is applied on {hosts}; if it has existed before, rebuild its monitor instead (docs/guides/monitors-down.md)"
        ));
        true
    }

    fn without_cluster(&mut self) {
        let facts = self.facts;
        let Err(none) = &facts.cluster else { return };
        // Without a token in the file, a removed host has only the identity of its dropped node.
        if facts.services.is_empty() && none.is_rejected && self.file.secrets.admin_token.is_none()
        {
            return facts
                .former_services
                .iter()
                .for_each(|unit| self.agenda.step(ApplyStep::Stop(*unit)));
        }
        if facts.has_new_service() && !self.file.options.adopt && !none.absent.is_empty() {
            let hosts = none.absent.join(" and ");
            return self
                .agenda
                .notes
                .push(format!("the cluster forms once the file is applied on {hosts}"));
        }
        let failing = facts.services.iter().find(|service| !service.last_error.is_empty());
        let mut cause = failing.map_or(&none.cause, |service| &service.last_error).clone();
        if facts.service(Monitor).is_some_and(|monitor| monitor.is_outdated) {
            cause +=
                "; if its new options repair this one, run `systemctl restart pgtandem-monitor`";
        }
        self.agenda.wait(Awaited::Monitors, &cause);
    }

    fn change_cluster(&mut self, cluster: &ClusterFacts) {
        match &cluster.answer {
            DeclarationAnswer::Accepted(difference) => {
                if difference.is_new {
                    self.agenda.step(ApplyStep::Declare(difference.changes.clone()));
                }
                self.agenda.notes.extend(difference.postponed.clone());
                self.change_monitors(cluster, difference);
            }
            DeclarationAnswer::Later(_) if cluster.nodes.is_empty() && self.facts.service(Keeper).is_none() => {
                self.agenda.notes.push("the cluster forms once the file is applied on the data hosts".to_owned());
            }
            DeclarationAnswer::Later(cause) => self.agenda.wait(Awaited::Monitors, cause),
            DeclarationAnswer::Refused(error) => self.agenda.refuse(rejection(error)),
            DeclarationAnswer::Forbidden => self.agenda.notes.push(
                "the file has no admin-token, so its values are only applied on a host with a monitor".to_owned(),
            ),
        }
    }

    fn await_services(&mut self) {
        for service in
            self.facts.services.iter().filter(|service| service.state != UnitState::Active)
        {
            // The node shows the progress of a keeper.
            if service.unit != Keeper || !service.is_new {
                self.agenda.wait(Awaited::Start(service.unit), &service.last_error);
            }
        }
    }

    pub(super) fn await_monitors(&mut self, cluster: &ClusterFacts, hosts: &[&str]) {
        for host in hosts.iter().filter(|host| !cluster.monitor_works_on(host)) {
            self.agenda.wait(Awaited::Monitor((*host).to_owned()), "");
        }
    }

    pub(super) fn await_nodes(&mut self, cluster: &ClusterFacts, hosts: &[&str]) {
        for (name, host) in
            self.file.options.members().into_iter().filter(|(_, host)| hosts.contains(host))
        {
            let Some(node) = cluster.node(&name) else {
                let cause = if cluster.has_stale_tokens { STALE_TOKENS } else { "" };
                self.agenda.wait(Awaited::Keeper(host.to_owned()), cause);
                continue;
            };
            if let Some(progress) = &node.progress {
                self.agenda.wait(Awaited::Node(node.name.clone(), progress.clone()), &node.warning);
            }
        }
    }

    fn await_parameters(&mut self, cluster: &ClusterFacts) {
        for node in &cluster.parameters {
            if let Some(why) = &node.refused {
                // It may be the rejection of the values that this run has replaced.
                self.agenda.linger(Awaited::Parameters(node.name.clone()));
                self.agenda.refuse(refused(
                    "not_changed",
                    format!("{} rejects the parameters: {why}; correct the file, and apply it with --revert", node.name),
                ));
            } else if node.reachable && !node.applied && node.waits.is_empty() {
                self.agenda.wait(Awaited::Parameters(node.name.clone()), "");
            }
        }
        let pending: Vec<_> =
            cluster.parameters.iter().filter(|node| !node.pending_restart.is_empty()).collect();
        let nodes = match pending.as_slice() {
            [] => return,
            [one] => one.name.as_str(),
            _ => "--all",
        };
        let names: BTreeSet<_> =
            pending.iter().flat_map(|node| node.pending_restart.clone()).collect();
        let names = Vec::from_iter(names).join(", ");
        self.agenda
            .notes
            .push(format!("a restart is pending for {names}: run `pgtandem restart {nodes}`"));
    }
}
