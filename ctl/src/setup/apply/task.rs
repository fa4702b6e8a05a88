//! Collects the facts for `setup apply`, and takes its steps.

use super::file_changes::FilePlan;
use super::{AppliedHost, ApplyOptions};
use crate::addresses;
use crate::commands::{haproxy, monitors};
use crate::failure::CommandFailure;
use crate::operation::{deadline_after, result_of};
use crate::output;
use crate::progress::PAUSE;
use crate::setup::applied::{AppliedRecord, EarlierRecord};
use crate::setup::cluster::LiveCluster;
use crate::setup::cluster_file::ClusterFile;
use crate::setup::host_service::HostService::{self, Haproxy, Keeper, Monitor};
use crate::setup::plan::apply::{self, ApplyStep};
use crate::setup::plan::facts::{
    ClusterFacts, DeclarationAnswer, FormerManager, HostFacts, HostPast, HostStage, JoinMark,
    PatroniFacts, ServiceFacts, UnitState,
};
use crate::setup::plan::{Agenda, AgendaItem};
use crate::setup::rounds::SetupTask;
use crate::setup::{
    auto_failover, leftovers, patroni, preflight, refused, services, takeover, unusable,
};
use shared::api::{CreateToken, DeclarationRequest, OperationOutcome, OperatorAction, TokenRole};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The token of a new monitor is revoked once it has joined. This is for a run that never gets so far.
const TOKEN_LIFE_S: u64 = 86_400;

pub struct ApplyTask<'a> {
    given: &'a ApplyOptions,
    cluster: LiveCluster<'a>,
    files: &'a FilePlan,
    request: DeclarationRequest,
    past: HostPast,
    record: AppliedRecord,
    /// Why HAProxy has rejected its new file. It continues to run with the former one.
    reload_error: Option<String>,
    done: &'a mut AppliedHost,
}

impl SetupTask for ApplyTask<'_> {
    type Step = ApplyStep;

    async fn agenda(&mut self, taken: &[ApplyStep]) -> Result<Agenda<ApplyStep>, CommandFailure> {
        let facts = self.observe(taken).await?;
        if let Ok(ClusterFacts { answer: DeclarationAnswer::Accepted(difference), .. }) =
            &facts.cluster
            && !difference.is_new
        {
            self.record.earlier = EarlierRecord::default();
        }
        let mut agenda = apply::agenda(self.cluster.file, &facts, taken);
        if !self.given.dry_run {
            self.done.works =
                facts.cluster.as_ref().is_ok_and(|it| !it.is_forming) && !facts.services.is_empty();
        } else if matches!(agenda.items.first(), Some(AgendaItem::Do(step)) if !matches!(step, ApplyStep::CheckHost(_)))
        {
            for item in std::mem::take(&mut agenda.items) {
                match item {
                    AgendaItem::Do(step) => self.done.changes.extend(step.changes()),
                    AgendaItem::Refuse(failure) => return Err(failure),
                    AgendaItem::Wait(..) | AgendaItem::Linger(..) => {}
                }
            }
        }
        Ok(agenda)
    }

    async fn take(&mut self, step: &ApplyStep) -> Result<(), CommandFailure> {
        self.act(step).await?;
        self.done.changes.extend(step.changes());
        if matches!(step, ApplyStep::CheckHost(_)) { Ok(()) } else { self.save() }
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(self.given.timeout)
    }
}

impl<'a> ApplyTask<'a> {
    pub fn new(
        given: &'a ApplyOptions,
        file: &'a ClusterFile,
        files: &'a FilePlan,
        record: AppliedRecord,
        done: &'a mut AppliedHost,
    ) -> Result<Self, CommandFailure> {
        let declaration = file.declaration().map_err(unusable)?;
        let former = record.earlier.declaration(&declaration);
        let request =
            DeclarationRequest { declaration, former, revert: given.revert, dry_run: false };
        let may_found = files.is_new(Keeper) && !given.beside_existing;
        let past = HostPast {
            stage: record.stage,
            has_had_keeper: record.services.contains(&Keeper),
            may_be_cloned: given.replace,
            other_cluster: may_found.then(preflight::used_cluster).flatten(),
        };
        let cluster = LiveCluster::new(file)?;
        Ok(Self { given, cluster, files, request, past, record, reload_error: None, done })
    }

    async fn observe(&self, taken: &[ApplyStep]) -> Result<HostFacts, CommandFailure> {
        let files = self.files;
        let is_written = taken.contains(&ApplyStep::WriteFiles);
        let units = files.services();
        let service = |unit: HostService| ServiceFacts {
            unit,
            state: services::state(unit.name()),
            is_enabled: services::is_enabled(unit.name()),
            is_new: files.is_new(unit),
            is_outdated: self.record.outdated.contains(&unit)
                || !is_written && files.outdates(unit),
            mark: services::join_mark(unit.name()),
            former_files: self
                .record
                .former_files
                .get(&unit)
                .map_or(0, std::collections::BTreeMap::len),
            last_error: match &self.reload_error {
                Some(error) if unit == Haproxy => error.clone(),
                Some(_) | None => services::last_error(unit.name()),
            },
        };
        let services = units.iter().copied().map(service).collect();
        let cluster = self.cluster.observe(&files.host, &self.request).await;
        let is_replaced = taken.iter().any(|step| matches!(step, ApplyStep::ReplaceManager(_)));
        let mut former_manager = if is_replaced { None } else { files.former_manager.clone() };
        if let (Some(FormerManager::Patroni(_, facts)), Some(config), Ok(_)) =
            (&mut former_manager, &self.cluster.file.options.patroni, &cluster)
        {
            *facts = Some(PatroniFacts {
                is_paused: patroni::is_paused(config)?,
                members: patroni::members(config)?,
            });
        }
        let is_former =
            |unit: &HostService| self.record.services.contains(unit) && !units.contains(unit);
        Ok(HostFacts {
            host: files.host.clone(),
            stage: if is_written { self.record.stage } else { files.stage },
            changes_files: !self.done.written.is_empty() && !self.given.replace,
            files: files.facts.clone(),
            past: self.past.clone(),
            services,
            former_services: HostService::ALL.into_iter().filter(is_former).collect(),
            former_manager,
            is_standby: self.cluster.file.options.data_dir_on(&files.host).is_standby(),
            cluster,
        })
    }

    async fn act(&mut self, step: &ApplyStep) -> Result<(), CommandFailure> {
        let file = self.cluster.file;
        let node = self.files.node.as_deref().unwrap_or_default();
        match step {
            ApplyStep::CheckHost(start) => {
                self.done.notes = self.files.check_host(file, &self.record, *start).await?;
            }
            ApplyStep::KeepFiles(unit) => drop(self.record.former_files.remove(unit)),
            ApplyStep::RestoreFiles(unit, _) => self.restore_files(*unit)?,
            ApplyStep::WriteFiles => self.write_files()?,
            ApplyStep::BeginJoining(unit, mark) => self.begin_joining(*unit, *mark).await?,
            ApplyStep::EndJoining(unit, mark) => self.end_joining(*unit, *mark).await?,
            ApplyStep::Start(unit) => self.start(*unit)?,
            ApplyStep::Reload(unit) => self.reload(*unit).await?,
            ApplyStep::Stop(unit) => self.stop(*unit)?,
            ApplyStep::PausePatroni => {
                takeover::pause(&file.options.patroni.clone().unwrap_or_default()).await?;
                output::note(
                    "Patroni is paused: do not resume it; to go back, run `pgtandem setup undo`, first on the primary",
                );
            }
            ApplyStep::ReplaceManager(unit) if file.options.patroni.is_none() => {
                auto_failover::replace(unit, &mut self.record)?;
            }
            ApplyStep::ReplaceManager(unit) => {
                self.record.patroni_unit = Some(unit.clone());
                takeover::end_companions(file, &mut self.record)?;
                takeover::replace_unit(unit, &mut self.record, || ())?;
            }
            ApplyStep::RemoveLeftovers => leftovers::remove(file, node)?,
            ApplyStep::DropSlots(names) => {
                let condition = format!(
                    "slot_type = 'physical' AND slot_name = ANY ('{{{}}}')",
                    names.join(",")
                );
                leftovers::drop_slots(&file.options, node, &condition)?;
            }
            ApplyStep::BecomeMember => self.record.stage = HostStage::Member,
            ApplyStep::Declare(_) => {
                self.request(OperatorAction::Declare { request: Box::new(self.request.clone()) })
                    .await?;
                // From now on, a later change by another operator stays.
                self.request.revert = false;
            }
            ApplyStep::DropNode { name, is_dead } => {
                self.request(OperatorAction::Drop {
                    node: name.clone(),
                    force: *is_dead,
                    destroy: false,
                    fenced: false,
                })
                .await?;
            }
            ApplyStep::TakeTurn | ApplyStep::ReturnTurn => {
                let host = self.files.host.clone();
                self.request(OperatorAction::MonitorTurn {
                    host,
                    on: *step == ApplyStep::TakeTurn,
                })
                .await?;
            }
            ApplyStep::MoveLead(name) => {
                self.cluster.connect().await?.0.transfer_leader(name).await?;
            }
            ApplyStep::RemoveMonitor(name) => {
                let (client, _) = self.cluster.connect().await?;
                monitors::remove(&client, name, file.options.monitor_hosts().len() == 1).await?;
            }
        }
        Ok(())
    }

    fn save(&self) -> Result<(), CommandFailure> {
        self.record.write(Path::new("/"))
    }

    async fn request(&self, action: OperatorAction) -> Result<(), CommandFailure> {
        let (client, _) = self.cluster.connect().await?;
        let result = result_of(
            &client,
            &self.cluster.formation,
            &action,
            deadline_after(self.given.timeout),
        )
        .await?;
        if result.outcome == OperationOutcome::Done {
            Ok(())
        } else {
            Err(refused("not_changed", result.reason))
        }
    }

    fn write_files(&mut self) -> Result<(), CommandFailure> {
        for unit in self.files.services() {
            self.record.services.extend(services::is_enabled(unit.name()).then_some(unit));
            let works =
                !self.files.is_new(unit) && services::state(unit.name()) == UnitState::Active;
            if works && self.files.outdates(unit) {
                self.files.remember(unit, &mut self.record);
            }
        }
        self.done.kept = self.files.write(Path::new("/"), &mut self.record)?;
        // An interrupted takeover may have left it.
        if let (Some(former), None) = (&self.record.patroni_unit, &self.files.former_manager) {
            services::end_alone(former)?;
        }
        if !self.record.outdated.is_empty() {
            services::systemctl(&["daemon-reload"])?;
        }
        Ok(())
    }

    fn restore_files(&mut self, failed: HostService) -> Result<(), CommandFailure> {
        let mut units = self.record.outdated.clone();
        units.retain(|unit| self.record.former_files.contains_key(unit));
        for unit in units.into_iter().chain([failed]) {
            self.files.restore(unit, &mut self.record)?;
        }
        services::systemctl(&["daemon-reload"]).map(drop)
    }

    /// The token in the first secrets of the monitors ends with their first CA, so a running cluster issues another.
    async fn begin_joining(&self, unit: HostService, mark: JoinMark) -> Result<(), CommandFailure> {
        let mut token = None;
        if unit == Monitor
            && self.cluster.file.secrets.admin_token.is_some()
            && let Ok((client, _)) = self.cluster.connect().await
        {
            let wanted = CreateToken { role: TokenRole::Monitor, expires_in_s: Some(TOKEN_LIFE_S) };
            token = client.create_token(&self.cluster.formation, &wanted).await?.token;
        }
        services::begin_joining(unit.name(), mark, token.as_deref())
    }

    async fn end_joining(
        &mut self,
        unit: HostService,
        mark: JoinMark,
    ) -> Result<(), CommandFailure> {
        // Otherwise it would join again by itself if it were dropped while it is cut off.
        if unit == Keeper && mark == JoinMark::Replacing {
            self.record.outdated.insert(Keeper);
            self.save()?;
        }
        if let Some(token) = services::joining_token(unit.name()) {
            let (client, _) = self.cluster.connect().await?;
            drop(client.revoke_token(&self.cluster.formation, &token.id).await);
        }
        services::end_joining(unit.name())
    }

    fn start(&mut self, unit: HostService) -> Result<(), CommandFailure> {
        if services::state(unit.name()).runs() {
            self.record.services.insert(unit);
        } else {
            self.record.write_start_of(unit)?;
            drop(services::systemctl(&["reset-failed", unit.name()]));
        }
        services::start(unit.name())
    }

    fn stop(&mut self, unit: HostService) -> Result<(), CommandFailure> {
        services::systemctl(&["disable", "--now", unit.name()])?;
        // A dropped keeper and a removed monitor exit with an error.
        drop(services::systemctl(&["reset-failed", unit.name()]));
        self.record.services.remove(&unit);
        self.record.former_files.remove(&unit);
        Ok(())
    }

    /// Whether it has the hosts of the file now, without a reload.
    async fn update_haproxy(&mut self) -> bool {
        let Some(file) = self.files.files.iter().find(|file| file.service() == Some(Haproxy))
        else {
            return false;
        };
        let hosts =
            self.cluster.file.options.hosts.iter().map(|listed| addresses::resolve(&listed.host));
        let hosts = futures::future::join_all(hosts).await;
        // The process may have the operator's own lines.
        let is_done = self.done.kept.is_empty()
            && haproxy::running::update(&file.lasting, &hosts, self.cluster.file.options.ports())
                .is_ok();
        self.done.notes.extend(is_done.then(|| "HAProxy has kept its sessions".to_owned()));
        is_done
    }

    /// A reload ends with the former process, whose state must not count as that of the new one.
    async fn reload(&mut self, unit: HostService) -> Result<(), CommandFailure> {
        if unit == Haproxy && self.update_haproxy().await {
            self.record.outdated.remove(&unit);
            return Ok(());
        }
        let process = || services::property(unit.name(), "InvocationID");
        let before = process();
        let has_server =
            self.cluster.file.options.data_dir_on(&self.files.host).join("postmaster.pid").exists();
        match unit {
            // PostgreSQL continues.
            Keeper if has_server && services::property(unit.name(), "MainPID") != "0" => {
                services::systemctl(&["kill", "--kill-who=main", "--signal=USR2", unit.name()])
            }
            // systemd is about to start it again.
            Keeper if has_server => Ok(String::new()),
            Keeper | Monitor => services::systemctl(&["restart", "--no-block", unit.name()]),
            Haproxy => match services::systemctl(&["reload-or-restart", unit.name()]) {
                Err(failure) if self.record.former_files.contains_key(&unit) => {
                    self.reload_error = Some(failure.to_string());
                    Ok(String::new())
                }
                outcome => outcome,
            },
        }?;
        let deadline = deadline_after(self.given.timeout);
        while unit != Haproxy && process() == before {
            if Instant::now() >= deadline {
                let message = format!(
                    "{unit} has not restarted: see `journalctl -u {unit}`, and run this command again"
                );
                return Err(CommandFailure::new(
                    crate::exit::CommandExit::TimedOut,
                    "timeout",
                    message,
                ));
            }
            sleep(PAUSE).await;
        }
        self.record.outdated.remove(&unit);
        Ok(())
    }
}
