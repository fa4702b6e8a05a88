//! The steps of the plan: convert, assemble and switch.

use super::jobs::{JobContext, JobKind, JobResult, programs_of, reached};
use super::{UpgradeWork, WARNING, assigned, dirs_of};
use crate::archive::queue;
use crate::disk::{disk, disk_in_task};
use crate::error::StepError;
use crate::integrity::continuity::ContinuityWatch;
use crate::limits::{LONGEST_STEP, SQL_LIMIT};
use crate::member::LocalMember;
use crate::notices::NodeNotices;
use crate::pgconfig::ServerConfiguration;
use crate::server::LocalServer;
use fsm::node::view::LogEvent;
use postgres::control::ClusterState;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use postgres::upgrade::package::{self, PackageFile};
use postgres::upgrade::{ClusterConversion, PACKAGE, check_configuration};
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use shared::size::format_bytes;
use shared::upgrade::{UpgradePackage, UpgradeProgress, UpgradeStage};
use std::io::Write as _;
use std::time::{Duration, Instant};

/// The bytes of the package in one answer.
const CHUNK: u32 = 4 << 20;

/// How long and how often a source that is starting is tried. Then the plan names the source again.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(2);
const TRY_AGAIN: Duration = Duration::from_millis(15);

/// A restartpoint without new WAL does nothing.
const FLUSH_AGAIN: Duration = Duration::from_millis(250);

impl UpgradeWork {
    /// `end` is the end of the log.
    pub async fn convert(
        &mut self,
        local: &mut LocalMember,
        server: &mut LocalServer,
        continuity: &mut ContinuityWatch,
        end: LogPosition,
    ) -> Result<(), StepError> {
        server.await_exit().await;
        let has_archive = local.config().archive.is_some();
        let waiting = if has_archive {
            disk(|| queue::waiting(&server.instance().data_dir)).ok()
        } else {
            None
        };
        let why_not = match self.prepared.take() {
            None => "its keeper was restarted after the rehearsal".to_owned(),
            Some(_) if server.running().is_some() => {
                "PostgreSQL has not stopped cleanly".to_owned()
            }
            Some(_) if let Some(file) = waiting.as_ref().and_then(|all| all.first()) => {
                format!("{file} cannot be archived, and restores of the old version need it")
            }
            Some((conversion, _)) => {
                continuity.expect_any_server(local)?;
                self.begin("pg_upgrade");
                self.spawn(JobKind::Convert, local, server, |job| job.convert(conversion, end));
                return Ok(());
            }
        };
        self.fail(local, server, why_not);
        Ok(())
    }

    pub fn assemble(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        from: NodeId,
    ) -> Result<(), StepError> {
        let upgrade = assigned(local).ok_or(StepError::NotYet("an upgrade"))?;
        let package = upgrade.package.clone().ok_or(StepError::NotYet("the package"))?;
        let member = local.assignment()?.member(from).ok_or(StepError::NotYet("the source"))?;
        let source =
            PackageSource { target: local.replicator_at(member), notices: local.notices().clone() };
        let (to, is_undecided) = (upgrade.options.to, upgrade.stage == UpgradeStage::Assembling);
        self.begin("fetching the new files");
        self.spawn(JobKind::Assemble, local, server, async move |job| {
            if is_undecided {
                let bin_dir = job.bin_dir.clone();
                let programs = disk_in_task(move || programs_of(to, bin_dir.as_deref())).await?;
                check_configuration(&job.instance, programs).await?;
            }
            job.assemble(source, package, to).await
        });
        Ok(())
    }

    /// The next plan must not name the step again.
    fn begin(&self, text: &str) {
        self.progress.send_replace(Some(UpgradeProgress::Running { text: text.to_owned() }));
    }

    pub async fn switch(
        &mut self,
        local: &mut LocalMember,
        server: &mut LocalServer,
        pgconfig: &mut ServerConfiguration,
        continuity: &mut ContinuityWatch,
    ) -> Result<(), StepError> {
        let to = assigned(local).ok_or(StepError::NotYet("an upgrade"))?.options.to;
        // Without these, the old data are of more use.
        let programs = disk(|| programs_of(to, local.config().bin_dir.as_deref()))?;
        server.stop_for_new_data().await?;
        continuity.expect_any_server(local)?;
        local.persist(|state| {
            state.shared_slots.clear();
            state.landmark = None;
            state.record(LogEvent::CopyBegun { min_position: None });
        })?;
        let dirs = dirs_of(local, server);
        let _files = self.files.clone().lock_owned().await;
        disk(|| dirs.begin_switch())?;
        self.is_switching = true;
        self.progress.send_replace(None);
        server.use_programs(programs);
        pgconfig.forget_written();
        self.complete_switch(local, server)
    }

    pub(super) fn complete_switch(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
    ) -> Result<(), StepError> {
        let dirs = dirs_of(local, server);
        server.forget_server();
        server.forget_data();
        disk(|| dirs.complete_switch())?;
        (self.is_switching, self.has_former) = (false, true);
        local.notices().clear(WARNING);
        Ok(())
    }

    /// New data that cannot be used would be in the way of a copy.
    pub async fn discard_for_copy(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
    ) -> Result<(), StepError> {
        if assigned(local).is_none_or(|upgrade| upgrade.package.is_none()) {
            return Ok(());
        }
        self.end_job(local, server).await;
        let text = "it gets a new copy".to_owned();
        self.progress.send_replace(Some(UpgradeProgress::Failed { text }));
        let dirs = dirs_of(local, server);
        let _files = self.files.lock().await;
        Ok(disk(|| dirs.discard()).map_err(postgres::upgrade::UpgradeError::from)?)
    }
}

struct PackageSource {
    target: SessionTarget,
    notices: NodeNotices,
}

impl JobContext {
    /// A standby writes its buffers while the primary converts, so that its stop is short. Its replay may be behind.
    pub(super) async fn flush(self) -> JobResult {
        let session = self.session("postgres").await;
        loop {
            if let Ok(session) = &session {
                drop(session.checkpoint(LONGEST_STEP).await);
            }
            tokio::time::sleep(FLUSH_AGAIN).await;
        }
    }

    async fn convert(self, conversion: ClusterConversion, end: LogPosition) -> JobResult {
        let control = conversion.old.control_data().await?;
        if control.state != ClusterState::ShutDown {
            return Err(StepError::NotSo("PostgreSQL has not stopped cleanly".to_owned()));
        }
        let stopped = self
            .on_files(
                |dirs| Ok(std::fs::metadata(dirs.data.join("global/pg_control"))?.modified()?),
            )
            .await?;
        let began = Instant::now();
        conversion.convert(&|step| self.show(step)).await?;
        tracing::info!(
            duration_ms = began.elapsed().as_millis(),
            "pg_upgrade has converted the data"
        );
        self.show("packing the new files");
        let packed = self.on_files(move |dirs| {
            let mut file = PackageFile::create(&dirs.data.join(PACKAGE), dirs)?;
            package::pack(&dirs.new, stopped, &mut file)?;
            Ok(file.finish()?)
        });
        let (packed, new) = tokio::join!(packed, conversion.new.control_data());
        let ((hash, bytes), system_identifier) = (packed?, new?.system_identifier);
        let package =
            UpgradePackage { system_identifier, end, checkpoint: control.checkpoint, hash, bytes };
        reached(UpgradeProgress::Converted { package })
    }

    async fn assemble(self, source: PackageSource, package: UpgradePackage, to: u32) -> JobResult {
        let began = Instant::now();
        self.discard().await?;
        if let Err(error) = self.fetch(&source.target, &package).await? {
            source.notices.warn(
                WARNING,
                format!("cannot fetch the files of the new version, retrying: {error}"),
            );
            tokio::time::sleep(TRY_AGAIN * 10).await;
            return Ok(None);
        }
        source.notices.clear(WARNING);
        self.show("linking the relation files");
        self.on_files(move |dirs| Ok(package::assemble(dirs, &dirs.data.join(PACKAGE), to)?))
            .await?;
        // The plan has checked this before, but a server may have been started by hand since.
        let control = self.instance.control_data().await?;
        if control.state != ClusterState::ShutDownInRecovery
            || control.checkpoint != package.checkpoint
        {
            return Ok(None);
        }
        let ready = self.mark_ready(package).await;
        tracing::info!(
            duration_ms = began.elapsed().as_millis(),
            "the data of the new version are assembled"
        );
        ready
    }

    /// The inner error is one of the connection, which may work next time.
    async fn fetch(
        &self,
        source: &SessionTarget,
        package: &UpgradePackage,
    ) -> Result<Result<(), SessionError>, StepError> {
        let session = match connect_when_up(source).await {
            Ok(session) => session,
            Err(error) => return Ok(Err(error)),
        };
        let mut file =
            self.on_files(|dirs| Ok(PackageFile::create(&dirs.data.join(PACKAGE), dirs)?)).await?;
        for from in (0..package.bytes).step_by(CHUNK.try_into().unwrap_or(usize::MAX)) {
            self.show(&format!(
                "fetching the new files, {} of {}",
                format_bytes(from),
                format_bytes(package.bytes)
            ));
            let chunk = match session.read_file(PACKAGE, from, CHUNK).await {
                Ok(chunk) => chunk.unwrap_or_default(),
                Err(error) => return Ok(Err(error)),
            };
            file = self.on_files(move |_| Ok(file.write_all(&chunk).map(|()| file)?)).await?;
        }
        let (hash, _) = self.on_files(|_| Ok(file.finish()?)).await?;
        if hash != package.hash {
            return Err(StepError::NotSo(
                "the primary does not have the files of this upgrade".to_owned(),
            ));
        }
        Ok(Ok(()))
    }
}

async fn connect_when_up(source: &SessionTarget) -> Result<PostgresSession, SessionError> {
    let began = Instant::now();
    loop {
        match PostgresSession::connect(source, SQL_LIMIT).await {
            Err(_) if began.elapsed() < SOURCE_TIMEOUT => tokio::time::sleep(TRY_AGAIN).await,
            outcome => return outcome,
        }
    }
}
