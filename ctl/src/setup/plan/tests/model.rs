//! Three hosts that follow the real agendas. Host 0 has the primary.

use crate::setup::cluster_file::{ClusterFile, monitor_url};
use crate::setup::plan::apply::{self, ApplyStep};
use crate::setup::plan::facts::HostService::{Keeper, Monitor};
use crate::setup::plan::facts::{
    ClusterFacts, DeclarationAnswer, FileFacts, FormerManager, HostData, HostFacts, HostPast,
    HostService, HostStage, MemberFacts, MonitorFacts, NoCluster, PatroniFacts, ServiceFacts,
    UnitState,
};
use crate::setup::plan::undo::{
    self, ManagedFacts, PrimaryFacts, PrimaryState, UndoFacts, UndoStep,
};
use crate::setup::plan::{Agenda, AgendaItem};
use shared::api::{ClusterDifference, HealthLevel};
use shared::ids::Epoch;
use std::collections::{BTreeSet, HashSet};

pub const HOSTS: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ModelHost {
    pub stage: HostStage,
    pub monitor: ServiceFacts,
    pub keeper: ServiceFacts,
    pub has_patroni: bool,
    pub is_done: bool,
    /// The services that the file no longer gives it.
    pub former: BTreeSet<HostService>,
    /// Those that the cluster has let go.
    pub dropped: BTreeSet<HostService>,
    /// The service that cannot start with its new files.
    pub rejects: Option<HostService>,
    taken: Vec<ApplyStep>,
    undone: Vec<UndoStep>,
    /// A step that was planned from facts which may be outdated by now.
    planned: Option<ApplyStep>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct ModelCluster {
    pub hosts: [ModelHost; 3],
    pub is_declared: bool,
    pub turn: Option<usize>,
    pub is_patroni_paused: bool,
    leader: usize,
    is_founded: bool,
    is_way_back: bool,
    was_interrupted: bool,
}

/// One round of a command on a host.
pub type ModelRound = fn(&mut ModelCluster, &ClusterFile, usize);

impl ModelCluster {
    pub fn new(stage: HostStage) -> Self {
        let runs = stage == HostStage::Member;
        let state = if runs { UnitState::Active } else { UnitState::Inactive };
        let service = |unit| ServiceFacts {
            unit,
            state: state.clone(),
            is_enabled: runs,
            is_new: !runs,
            is_outdated: true,
            ..ServiceFacts::default()
        };
        let has_patroni = stage == HostStage::Adopting;
        let host = ModelHost {
            stage,
            monitor: service(Monitor),
            keeper: service(Keeper),
            has_patroni,
            ..ModelHost::default()
        };
        Self { hosts: HOSTS.map(|_| host.clone()), leader: 2, is_founded: runs, ..Self::default() }
    }

    /// Tries each order of the rounds, with one interruption at each point. Returns the states in which nothing more happens.
    pub fn ends(self, file: &ClusterFile, round: ModelRound) -> Vec<Self> {
        let mut seen = HashSet::new();
        let mut open = vec![self];
        let mut ends = Vec::new();
        while let Some(state) = open.pop() {
            state.check();
            let after = |event: &dyn Fn(&mut Self)| {
                let mut next = state.clone();
                event(&mut next);
                (next != state).then_some(next)
            };
            let running = || (0..3).filter(|at| !state.hosts[*at].is_done);
            let mut next: Vec<_> =
                running().filter_map(|at| after(&|next| round(next, file, at))).collect();
            next.extend((0..3).filter_map(|at| after(&|next| next.finish_start(at))));
            if next.is_empty() {
                assert_eq!(running().next(), None, "it waits for ever: {state:#?}");
                ends.push(state.clone());
            }
            if !state.was_interrupted {
                next.extend(running().filter_map(|at| after(&|next| next.interrupt(at))));
            }
            open.extend(next.into_iter().filter(|next| seen.insert(next.clone())));
        }
        assert!(!ends.is_empty());
        ends
    }

    fn check(&self) {
        let voters: Vec<_> = (0..3).filter(|at| self.votes(*at)).collect();
        let working =
            voters.iter().filter(|at| self.hosts[**at].monitor.state == UnitState::Active);
        // The only voter may restart.
        let is_enough = working.count() > voters.len() / 2 || self.members() == 1;
        assert!(!self.is_founded || is_enough, "no majority: {self:#?}");
        let has_keeper = |host: &ModelHost| host.keeper.state.runs();
        for host in self.hosts.iter().filter(|host| host.has_patroni) {
            let is_alone = !self.hosts.iter().any(has_keeper);
            assert!(
                !has_keeper(host) && (is_alone || self.is_patroni_paused),
                "two managers: {self:#?}"
            );
        }
    }

    fn members(&self) -> usize {
        self.hosts.iter().filter(|host| !host.dropped.contains(&Monitor)).count()
    }

    /// Of fewer than three monitors, only the leader has a vote.
    fn votes(&self, at: usize) -> bool {
        self.members() == 3 || at == self.leader
    }

    fn finish_start(&mut self, at: usize) {
        if !self.is_founded && self.hosts.iter().all(|host| host.monitor.state.runs()) {
            self.is_founded = true;
            self.hosts.iter_mut().for_each(|host| host.monitor.state = UnitState::Active);
        } else if self.is_founded && self.hosts[at].monitor.state.runs() {
            self.hosts[at].monitor.state = UnitState::Active;
        }
    }

    fn interrupt(&mut self, at: usize) {
        self.was_interrupted = true;
        self.end_run(at);
    }

    fn end_run(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.taken.clear();
        host.undone.clear();
        host.planned = None;
        for service in [&mut host.monitor, &mut host.keeper] {
            service.is_new &= !(self.is_founded && service.state.runs());
        }
    }

    pub fn facts(&self, at: usize) -> HostFacts {
        let host = &self.hosts[at];
        let members = HOSTS.iter().zip(&self.hosts).filter(|(_, host)| host.has_patroni).map(|(name, _)| {
            let role = if *name == "a" { "Leader" } else { "Replica" };
            serde_json::from_value(serde_json::json!({ "Member": name, "Host": name, "Role": role, "State": "running" })).unwrap()
        });
        let patroni = || {
            self.is_founded.then(|| PatroniFacts {
                is_paused: self.is_patroni_paused,
                members: members.collect(),
            })
        };
        let absent =
            (0..3).filter(|other| *other != at && !self.hosts[*other].monitor.state.runs());
        let none = NoCluster {
            absent: absent.map(|other| HOSTS[other].to_owned()).collect(),
            ..NoCluster::default()
        };
        let (former, services): (Vec<_>, Vec<_>) = [&host.monitor, &host.keeper]
            .into_iter()
            .partition(|own| host.former.contains(&own.unit));
        let data = match (host.keeper.is_new, host.stage) {
            (false, _) => HostData::Node,
            (true, HostStage::Adopting) => HostData::Unmanaged,
            (true, _) => HostData::None,
        };
        HostFacts {
            host: HOSTS[at].to_owned(),
            stage: host.stage,
            changes_files: true,
            files: FileFacts { data, ..FileFacts::default() },
            past: HostPast::default(),
            services: services.into_iter().cloned().collect(),
            former_services: former
                .iter()
                .filter(|own| own.is_enabled)
                .map(|own| own.unit)
                .collect(),
            former_manager: host
                .has_patroni
                .then(|| FormerManager::Patroni(String::new(), patroni())),
            is_standby: at != 0,
            cluster: if self.is_founded { Ok(self.cluster_facts()) } else { Err(none) },
        }
    }

    fn cluster_facts(&self) -> ClusterFacts {
        let hosts = || HOSTS.into_iter().zip(&self.hosts);
        let members = |unit| hosts().filter(move |(_, host)| !host.dropped.contains(&unit));
        let leaving = |unit| members(unit).filter(move |(_, host)| host.former.contains(&unit));
        let nodes =
            members(Keeper).filter(|(_, host)| host.keeper.state.runs()).map(|(name, _)| {
                MemberFacts {
                    name: name.parse().unwrap(),
                    host: name.to_owned(),
                    health: HealthLevel::Ok,
                    keeps_data: false,
                    progress: None,
                    warning: String::new(),
                    other_slots: Some(Vec::new()),
                }
            });
        let monitors = members(Monitor).map(|(name, host)| MonitorFacts {
            name: name.parse().unwrap(),
            url: Some(monitor_url(name)),
            works: host.monitor.state == UnitState::Active,
            votes: self.votes(position(name)),
            leads: position(name) == self.leader,
        });
        ClusterFacts {
            primary: self.hosts[0].keeper.state.runs().then(|| "a".parse().unwrap()),
            epoch: Epoch(1),
            is_writable: true,
            is_forming: false,
            nodes: nodes.collect(),
            monitors: monitors.collect(),
            parameters: Vec::new(),
            answer: DeclarationAnswer::Accepted(ClusterDifference {
                is_new: !self.is_declared,
                monitor_turn: self.turn.map(|at| HOSTS[at].to_owned()),
                former_nodes: leaving(Keeper).map(|(name, _)| name.parse().unwrap()).collect(),
                former_monitors: leaving(Monitor).map(|(name, _)| name.to_owned()).collect(),
                ..ClusterDifference::default()
            }),
            has_stale_tokens: false,
        }
    }

    /// A refused command is typed again, and a limited wait may end at once.
    fn first<Step>(&mut self, at: usize, agenda: Agenda<Step>) -> Option<Step> {
        match agenda.items.into_iter().find(|item| !matches!(item, AgendaItem::Linger(..))) {
            Some(AgendaItem::Do(step)) => return Some(step),
            Some(AgendaItem::Refuse(_)) if self.hosts[at].rejects.is_some() => {
                self.end_run(at);
                self.hosts[at].is_done = true;
            }
            Some(_) => {}
            None => {
                self.end_run(at);
                self.hosts[at].is_done = true;
            }
        }
        None
    }

    pub fn apply(&mut self, file: &ClusterFile, at: usize) {
        if let Some(step) = self.hosts[at].planned.take() {
            return self.take(at, step);
        }
        match self.first(at, apply::agenda(file, &self.facts(at), &self.hosts[at].taken)) {
            Some(step @ (ApplyStep::Reload(Monitor) | ApplyStep::TakeTurn)) => {
                self.hosts[at].planned = Some(step);
            }
            // These have no effect in the model, so their order among the hosts does not matter.
            Some(
                step @ (ApplyStep::CheckHost(_)
                | ApplyStep::WriteFiles
                | ApplyStep::RemoveLeftovers),
            ) => {
                if let (ApplyStep::WriteFiles, Some(unit)) = (&step, self.hosts[at].rejects) {
                    let service = self.service(at, unit);
                    service.is_outdated |= service.former_files == 0;
                    service.former_files = 1;
                }
                self.hosts[at].taken.push(step);
                self.apply(file, at);
            }
            Some(step) => self.take(at, step),
            None => {}
        }
    }

    fn take(&mut self, at: usize, step: ApplyStep) {
        match step {
            ApplyStep::BeginJoining(unit, mark) => self.service(at, unit).mark = Some(mark),
            ApplyStep::EndJoining(unit, _) => self.service(at, unit).mark = None,
            ApplyStep::Start(unit) | ApplyStep::Reload(unit) => self.start(at, unit),
            ApplyStep::PausePatroni => self.is_patroni_paused = true,
            ApplyStep::ReplaceManager(_) => {
                assert!(self.hosts[..at].iter().all(|earlier| !earlier.has_patroni));
                self.hosts[at].has_patroni = false;
                self.start(at, Keeper);
            }
            ApplyStep::BecomeMember => self.hosts[at].stage = HostStage::Member,
            ApplyStep::Declare(_) => self.is_declared = true,
            ApplyStep::TakeTurn => self.turn = self.turn.or(Some(at)),
            ApplyStep::ReturnTurn => self.turn = self.turn.filter(|holder| *holder != at),
            ApplyStep::KeepFiles(unit) | ApplyStep::RestoreFiles(unit, _) => {
                self.service(at, unit).former_files = 0;
            }
            ApplyStep::MoveLead(ref name) => self.leader = position(name.as_str()),
            ApplyStep::DropNode { ref name, .. } => self.let_go(position(name.as_str()), Keeper),
            ApplyStep::RemoveMonitor(ref name) => {
                assert!(self.turn == Some(at) && position(name.as_str()) != self.leader);
                self.let_go(position(name.as_str()), Monitor);
            }
            ApplyStep::Stop(unit) => {
                assert!(self.hosts[at].dropped.contains(&unit), "a member was stopped: {self:#?}");
                let service = self.service(at, unit);
                (service.state, service.is_enabled) = (UnitState::Inactive, false);
            }
            ApplyStep::CheckHost(_)
            | ApplyStep::WriteFiles
            | ApplyStep::RemoveLeftovers
            | ApplyStep::DropSlots(_) => {}
        }
        // The others matter only after a failure, and would multiply the states.
        let taken = &mut self.hosts[at].taken;
        taken.retain(|earlier| {
            !matches!(earlier, ApplyStep::BeginJoining(..) | ApplyStep::PausePatroni)
        });
        if matches!(
            step,
            ApplyStep::BeginJoining(..) | ApplyStep::PausePatroni | ApplyStep::RestoreFiles(..)
        ) {
            taken.push(step);
        }
    }

    fn let_go(&mut self, at: usize, unit: HostService) {
        assert!(self.is_declared && self.hosts[at].former.contains(&unit), "{self:#?}");
        self.hosts[at].dropped.insert(unit);
    }

    fn service(&mut self, at: usize, unit: HostService) -> &mut ServiceFacts {
        if unit == Monitor { &mut self.hosts[at].monitor } else { &mut self.hosts[at].keeper }
    }

    fn start(&mut self, at: usize, unit: HostService) {
        let rejects = self.hosts[at].rejects == Some(unit);
        let service = self.service(at, unit);
        service.state = match unit {
            _ if rejects && service.former_files > 0 => UnitState::Failed("no".to_owned()),
            Monitor => UnitState::Changing,
            Keeper | HostService::Haproxy => UnitState::Active,
        };
        service.is_enabled = true;
        service.is_outdated = false;
    }

    pub fn undo(&mut self, file: &ClusterFile, at: usize) {
        let state = if self.hosts[0].has_patroni {
            PrimaryState::Released
        } else {
            PrimaryState::WithKeeper
        };
        let primary = PrimaryFacts {
            name: "a".parse().unwrap(),
            state,
            is_way_back: self.is_way_back,
            all_standbys_report: true,
        };
        let managed = ManagedFacts {
            without_monitors: false,
            without_balancer: false,
            runs: true,
            is_patroni_resumed: !self.is_patroni_paused,
            obstacle: None,
            stream_obstacle: None,
            primary: Ok(Some(primary)),
        };
        let facts = if self.hosts[at].has_patroni {
            UndoFacts::Released(None)
        } else {
            UndoFacts::Managed(managed)
        };
        let Some(step) =
            self.first(at, undo::agenda(file, HOSTS[at], &facts, &self.hosts[at].undone))
        else {
            return;
        };
        match step {
            UndoStep::BeginWayBack => self.is_way_back = true,
            UndoStep::PausePatroni => self.is_patroni_paused = true,
            UndoStep::Release { .. } => {
                assert!(self.is_way_back && (at == 0 || state == PrimaryState::Released));
                self.hosts[at].keeper.state = UnitState::Inactive;
                self.hosts[at].has_patroni = true;
            }
            UndoStep::DropSlots | UndoStep::TurnSyncOff(_) | UndoStep::TurnSyncOn => {}
        }
        self.hosts[at].undone.push(step);
    }
}

fn position(name: &str) -> usize {
    HOSTS.iter().position(|host| *host == name).unwrap()
}
