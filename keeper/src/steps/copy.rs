//! Copies and rewinds run in the background and report progress. The old data directory is kept until a new copy is
//! complete. `make` creates a copy, `check` verifies it before it replaces the old data.

mod check;
mod logs;
mod make;
mod own_files;
mod unarchived;

pub(crate) use check::copy_all;

use super::StepError;
use crate::clock;
use crate::node::managed;
use crate::node::{BackgroundJob, JobResult, LocalNode, disk};
use crate::options::create::{CopyMethod, CopyRequest, MakesCopies as _};
use crate::steps::auto_conf;
use fsm::node::continuity::LastServer;
use fsm::node::{ManagedFile, PlanStep};
use own_files::SavedFiles;
use postgres::backup::BackupOptions;
use postgres::conninfo::CopySource;
use postgres::datadir::DataDir;
use postgres::instance::ServerInstance;
use postgres::owner::SystemUser;
use postgres::programs::ProgramDirectory;
use postgres::rewind::{self, EarlyWal, RewindOptions, RewindResult};
use postgres::session::PostgresSession;
use postgres::transfer::TransferProgress;
use shared::goal::CopyOrigin;
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use std::path::{Path, PathBuf};
use tokio::sync::watch;

impl LocalNode {
    fn upstream_source(&self, from: NodeId) -> Result<CopySource, StepError> {
        let member = self.assignment()?.member(from).cloned();
        let member =
            member.ok_or_else(|| StepError::NotSo(format!("node {from} is not a member")))?;
        disk(|| managed::write_passfile(self))?;
        Ok(managed::source(self, &member))
    }

    /// Starts a new copy. An empty data directory is filled in place; otherwise the copy is made beside the old data
    /// and replaces it when it is complete.
    pub(super) async fn begin_clone(&mut self, from: NodeId) -> Result<(), StepError> {
        let source = self.upstream_source(from)?;
        let upstream = self.confirm_upstream(from).await?;
        self.check_source_is_sound(&upstream).await?;
        self.use_programs_of(&upstream).await?;
        let tablespaces = upstream.tablespaces().await?;
        let own = || disk(|| super::room::tree_size(&self.instance.data_dir.join("base")));
        let bytes = upstream.data_size().await?.unwrap_or_else(own);
        self.check_room_to_clone(&upstream, bytes, &tablespaces).await?;
        self.claim_tablespaces(&tablespaces)?;
        self.stop(true).await?;
        self.crashes.forget();
        self.claim_wal_dir()?;
        let ways = self.ways();
        // The local PostgreSQL has ended, so it has acknowledged nothing beyond this position (rule 11).
        let end = LogPosition { epoch: self.assignment()?.epoch, lsn: upstream.flush_lsn().await? };
        self.begin_rebuilding(Some(end))?;
        let order = self.assignment()?.orders.copy;
        self.persist(|state| state.done.copy = order)?;
        let options = BackupOptions {
            max_rate: self.config.max_rate.clone(),
            slot: None,
            wal_dir: self.wal_dir(),
            tablespaces,
        };
        let primary = self.assignment()?.member(from).map(|member| self.replicator_at(member));
        let primary = primary.ok_or(StepError::NotYet("an assignment that names the primary"))?;
        logs::keep(&self.instance).await;
        let request = self.request(Some(source), options)?;
        let expected =
            check::ExpectedCopy::of(self.assignment()?, &upstream, self.version()?).await?;
        let plan = make::CopyTask {
            data_dir: self.instance.data_dir.clone(),
            request,
            ways,
            expected,
            primary: Some(primary),
            bytes,
            patience: self.config.create_replica_patience,
            own_files: self.own_files(),
            lineage: self.assignment()?.lineage.clone(),
            epoch: self.assignment()?.epoch,
        };
        let (sender, progress) = watch::channel(None);
        let task = tokio::spawn(async move { plan.run(&sender).await });
        self.begin_job(PlanStep::Clone { from }, CopyOrigin::Node(from), progress, task)
    }

    /// A host may have several major versions, and without data the keeper has taken the newest.
    async fn use_programs_of(&mut self, primary: &PostgresSession) -> Result<(), StepError> {
        let number = primary.current_setting("server_version_num").await?;
        let major = number.parse::<u32>().unwrap_or_default() / 10_000;
        if self.config.bin_dir.is_none()
            && self.version()? != major
            && let Some(programs) = disk(|| ProgramDirectory::find_major(major))
        {
            tracing::info!(
                "the primary runs PostgreSQL {major}: using {}",
                programs.dir().display()
            );
            self.instance.programs = programs;
        }
        Ok(())
    }

    /// Restores the newest backup of the cluster that this one follows.
    pub(super) async fn begin_restore(&mut self) -> Result<(), StepError> {
        let mut ways = self.ways();
        ways.retain(|way| !way.is_of_the_primary());
        let archive = self.config.archive.as_ref();
        if ways.is_empty() && archive.is_some_and(crate::archive::ArchiveConfig::is_pgbackrest) {
            ways.push(CopyMethod::PgBackRest);
        }
        if ways.is_empty() {
            let why = "a standby cluster begins with a backup: give the keeper a command that restores one, with --create-replica";
            return Err(StepError::NotSo(why.to_owned()));
        }
        let tablespaces = disk(|| self.own_tablespaces());
        self.claim_tablespaces(&tablespaces)?;
        self.stop(true).await?;
        self.crashes.forget();
        self.claim_wal_dir()?;
        self.begin_rebuilding(None)?;
        let order = self.assignment()?.orders.copy;
        self.persist(|state| state.done.copy = order)?;
        logs::keep(&self.instance).await;
        let options =
            BackupOptions { wal_dir: self.wal_dir(), tablespaces, ..BackupOptions::default() };
        let task = make::CopyTask {
            data_dir: self.instance.data_dir.clone(),
            request: self.request(None, options)?,
            ways,
            expected: check::ExpectedCopy::of_archive(self.assignment()?, self.version()?),
            primary: None,
            bytes: 0,
            patience: self.config.create_replica_patience,
            own_files: self.own_files(),
            lineage: self.assignment()?.lineage.clone(),
            epoch: self.assignment()?.epoch,
        };
        let (sender, progress) = watch::channel(None);
        let task = tokio::spawn(async move { task.run(&sender).await });
        self.begin_job(PlanStep::Restore, CopyOrigin::Archive, progress, task)
    }

    /// Starts a rewind. If it fails, or would be slower, a copy follows.
    pub(super) async fn begin_rewind(&mut self, from: NodeId) -> Result<(), StepError> {
        let source = self.upstream_source(from)?;
        let upstream = self.confirm_upstream(from).await?;
        self.check_source_is_sound(&upstream).await?;
        // pg_rewind reads the control file, which contains the new timeline only after a checkpoint.
        if upstream.checkpoint_timeline().await? != upstream.current_timeline().await? {
            return Err(StepError::NotYet("the checkpoint of the new primary"));
        }
        if self.is_copy_faster(&upstream).await? {
            tracing::info!(
                "there is far more WAL than data, so a new copy is faster than a rewind"
            );
            self.stop(true).await?;
            return self.begin_rebuilding(None);
        }
        self.check_room_to_rewind(&upstream).await?;
        self.stop(false).await?;
        let options = RewindOptions { restore_target_wal: self.offer_archive_to_rewind().await? };
        let control = self.instance.control_data().await?;
        let early = disk(|| EarlyWal::hold(&self.instance.data_dir, &control))
            .map_err(|error| StepError::NotSo(format!("cannot open the WAL: {error}")))?;
        self.begin_rebuilding(None)?;
        logs::keep(&self.instance).await;
        let (instance, own_files) = (self.instance.clone(), self.own_files());
        let (sender, progress) = watch::channel(None);
        let task = tokio::spawn(async move {
            let mut child = rewind::start(&instance, &source, "postgres", options)
                .map_err(|error| error.to_string())?;
            let watched = follow(child.progress(), sender);
            let ended = child.wait().await;
            watched.abort();
            match ended {
                Ok(RewindResult::Changed) => complete_rewind(&instance, early, &own_files)
                    .await
                    .map(|()| JobResult::OfThePrimary),
                Ok(RewindResult::NotRequired) => {
                    Err("pg_rewind sees no divergence although there is one".to_owned())
                }
                Err(error) => Err(error.to_string()),
            }
        });
        self.begin_job(PlanStep::Rewind { from }, CopyOrigin::Node(from), progress, task)
    }

    /// Gives the configuration and the logs of this host to a copy that replaces its data.
    pub(super) async fn carry_over(&self, copy: &ServerInstance) -> Result<(), String> {
        logs::keep(&self.instance).await;
        self.own_files().bring_back(copy).await?;
        logs::bring_back(copy, &self.instance.data_dir).await;
        copy.data_dir.admit_group().map_err(|error| error.to_string())
    }

    fn own_files(&self) -> SavedFiles {
        SavedFiles::of(&self.config.state_dir)
    }

    /// Marks the data directory as incomplete, and discards everything proved about its log.
    pub(super) fn begin_rebuilding(
        &mut self,
        min_position: Option<LogPosition>,
    ) -> Result<(), StepError> {
        if !self.state.rebuilding {
            let (files, instance) = (self.own_files(), &self.instance);
            disk(|| files.save(&instance.data_dir, &instance.owner)).map_err(|error| {
                StepError::NotSo(format!("cannot save the configuration of this node: {error}"))
            })?;
        }
        self.asked = None;
        self.in_force.forget_data();
        self.persist(|state| {
            state.rebuilding = true;
            state.shared_slots.clear();
            (state.last_server, state.landmark) = (LastServer::Unknown, None);
            if let Some(persisted) = &mut state.persisted {
                persisted.forget_log();
                persisted.min_position = min_position.or(persisted.min_position);
            }
        })?;
        Ok(())
    }

    /// The copy methods to try. If the last one did not produce a standby that streams (for example a backup without
    /// its WAL), the method after it comes first.
    fn ways(&self) -> Vec<CopyMethod> {
        let mut ways = self.config.create_replica.clone();
        let last = self.state.made_by.as_ref();
        let place = ways.iter().position(|way| Some(&way.to_string()) == last);
        ways.rotate_left(place.map_or(0, |place| (place + 1) % self.config.create_replica.len()));
        ways
    }

    fn version(&self) -> Result<u32, StepError> {
        let version = self.instance.programs.version();
        Ok(version.map_err(|error| StepError::NotSo(error.to_string()))?.major)
    }

    fn request(
        &self,
        source: Option<CopySource>,
        options: BackupOptions,
    ) -> Result<CopyRequest, StepError> {
        let cluster = self.assignment()?.system_identifier.map(|id| id.0.to_string());
        let waldir = options.wal_dir.as_ref().map(|dir| dir.display().to_string());
        let text = |path: &Path| path.display().to_string();
        let mut environment = vec![
            ("PGTANDEM_FORMATION", self.config.formation.to_string()),
            ("PGTANDEM_NODE", self.config.name.to_string()),
            ("PGTANDEM_BIN_DIR", text(self.instance.programs.dir())),
            ("PGPASSFILE", text(&self.passfile())),
        ];
        if let Some(source) = &source {
            environment.extend([
                ("PGTANDEM_PRIMARY_HOST", source.host.clone()),
                ("PGTANDEM_PRIMARY_PORT", source.port.to_string()),
                ("PGTANDEM_PRIMARY_USER", source.user.clone()),
            ]);
        }
        environment.extend(cluster.map(|id| ("PGTANDEM_SYSTEM_IDENTIFIER", id)));
        environment.extend(waldir.map(|dir| ("PGTANDEM_WALDIR", dir)));
        Ok(CopyRequest {
            copy: self.instance.clone(),
            source,
            options,
            archive: self.config.archive.clone(),
            environment,
            backup: None,
        })
    }

    /// pg_rewind reads `restore_command` from the configuration of the target.
    async fn offer_archive_to_rewind(&mut self) -> Result<bool, StepError> {
        if self.config.archive.is_none() {
            return Ok(false);
        }
        let file = ManagedFile { upstream: None, spec: None, current: true, restore: true };
        self.configure(&file).await?;
        Ok(true)
    }

    /// Restores WAL from the archive that the upstream no longer has.
    pub(super) async fn catch_up(&mut self) -> Result<(), StepError> {
        self.persist(|state| {
            if let Some(persisted) = &mut state.persisted {
                persisted.admitted = None;
                persisted.restored = true;
            }
        })?;
        self.configure(&ManagedFile { upstream: None, spec: None, current: true, restore: true })
            .await
    }

    pub(super) fn begin_job(
        &mut self,
        step: PlanStep,
        from: CopyOrigin,
        progress: watch::Receiver<Option<(u64, u64)>>,
        task: tokio::task::JoinHandle<Result<JobResult, String>>,
    ) -> Result<(), StepError> {
        let epoch = self.assignment()?.epoch;
        let source = match from {
            CopyOrigin::Node(from) => format!("node {from}"),
            CopyOrigin::Archive => "the archive".to_owned(),
        };
        tracing::info!(node.id = self.id.0, "{} from {source} started", step.name());
        let began = clock::now();
        self.forget_server();
        self.job = Some(BackgroundJob {
            step,
            purpose: (from, epoch),
            began,
            progress,
            task,
            outcome: None,
        });
        Ok(())
    }

    /// Checks whether the background job has ended, and cancels it if the goal has changed. Returns whether it is
    /// still running.
    pub async fn look_after_job(&mut self) -> bool {
        let wanted = self.persisted().and_then(|persisted| {
            let assignment = &persisted.assignment;
            Some((assignment.goal.copies_from()?, assignment.epoch))
        });
        let Some(job) = &mut self.job else { return false };
        if wanted != Some(job.purpose) {
            tracing::info!("{} was cancelled: the goal has changed", job.step.name());
            self.job = None;
            return false;
        }
        if job.outcome.is_none() && !job.task.is_finished() {
            let progress = *job.progress.borrow();
            let (name, began) = (job.step.name(), job.began);
            self.show_step(name, progress, began);
            return true;
        }
        job.ended().await;
        let Some(ended) = job.outcome.take() else { return false };
        let (step, from, began) = (job.step.clone(), job.purpose.0, job.began);
        let name = step.name();
        self.job = None;
        self.hba = None;
        self.in_force.forget_data();
        let took = clock::now().since(began);
        match ended {
            Ok(made) => {
                tracing::info!(duration_ms = took, "{name} completed in {took} ms");
                self.warnings.remove("rebuild");
                self.backoff.succeeded(&step);
                if let Some(dir) = disk(|| self.own_files().rejected()) {
                    self.in_force.repaired(format!(
                        "PostgreSQL rejected the configuration of this node, so it now has the postgresql.conf and pg_hba.conf of its source; the former files are in {}",
                        dir.display()
                    ));
                }
                if let Err(error) = self.take_up(made, from).await {
                    tracing::warn!("{name} completed, but this node cannot follow yet: {error}");
                } else if let Err(error) = disk(|| self.own_files().discard()) {
                    tracing::warn!("cannot remove the saved configuration: {error}");
                }
            }
            Err(error) => {
                let text = format!("{name} failed: {}", error.trim());
                tracing::warn!("{text}");
                self.warnings.insert("rebuild", text);
                self.backoff.failed(&step, clock::now());
            }
        }
        false
    }

    /// Completes a copy. Data from a backup has an older log whose end is unknown: the end is established first, and
    /// then the log is verified.
    async fn take_up(&mut self, made: JobResult, from: CopyOrigin) -> Result<(), StepError> {
        match (made, from) {
            (JobResult::OfThePrimary, CopyOrigin::Node(from)) => self.admit_rebuilt(from).await,
            (JobResult::OfThePrimary, CopyOrigin::Archive) => {
                Err(StepError::NotYet("a backup from the archive"))
            }
            (JobResult::OfNewGroup, _) => Ok(self.persist(|state| state.rebuilding = false)?),
            (JobResult::Restored { way }, _) => {
                self.persist(|state| {
                    state.rebuilding = false;
                    state.made_by = Some(way);
                    if let Some(persisted) = &mut state.persisted {
                        persisted.restored = true;
                    }
                })?;
                Ok(())
            }
        }
    }

    /// Admits a copy or a rewound server. Its log is a prefix of its source by the way it was made. No comparison is
    /// possible yet, since it becomes consistent only by streaming.
    async fn admit_rebuilt(&mut self, from: NodeId) -> Result<(), StepError> {
        let assignment = self.assignment()?;
        let admission = assignment
            .member(self.id)
            .map(|member| member.admission)
            .ok_or(StepError::NotYet("an assignment that names this node"))?;
        self.admit(from, admission).await
    }
}

/// Forwards the progress of the transfer.
fn follow(
    mut from: watch::Receiver<TransferProgress>,
    to: watch::Sender<Option<(u64, u64)>>,
) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move {
        while from.changed().await.is_ok() {
            let progress = *from.borrow();
            to.send_replace(Some((progress.done, progress.total)));
        }
    })
}

async fn complete_rewind(
    instance: &ServerInstance,
    early: EarlyWal,
    own_files: &SavedFiles,
) -> Result<(), String> {
    own_files.bring_back(instance).await?;
    let (dir, owner) = (instance.data_dir.clone(), instance.owner.clone());
    let repaired = tokio::task::spawn_blocking(move || {
        early.put_back(&dir, &owner).map_err(|error| format!("cannot restore the WAL: {error}"))?;
        // The server may have been a primary, and must start as a standby.
        prepare(&dir, &owner).map_err(|error| error.to_string())?;
        // It may have the settings of the source.
        auto_conf::forget(&dir, &owner, auto_conf::is_of_recovery)
            .map_err(|error| error.to_string())
    });
    repaired.await.map_err(|error| error.to_string())??;
    logs::bring_back(instance, &instance.data_dir).await;
    sync(&instance.data_dir).await
}

/// Syncs a new copy to disk, so that a power failure after its start loses nothing.
async fn sync(dir: &DataDir) -> Result<(), String> {
    let dir = dir.clone();
    let synced = tokio::task::spawn_blocking(move || postgres::storage::sync(&dir)).await;
    synced.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Makes a copy or a rewound server start as a standby, without an upstream until the monitor assigns one.
fn prepare(dir: &DataDir, owner: &SystemUser) -> Result<(), postgres::durable::DurableError> {
    dir.set_standby(owner)?;
    Ok(())
}

pub(crate) fn beside(path: &Path, what: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".pgtandem-{what}"));
    path.with_file_name(name)
}
