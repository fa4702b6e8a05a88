//! A job of an upgrade, and what it needs of the node.

use super::{assigned, dirs_of};
use crate::disk::disk_in_task;
use crate::engine::ArchiveConfig;
use crate::error::StepError;
use crate::limits::SQL_LIMIT;
use crate::member::LocalMember;
use crate::roles::{self, KnownPasswords};
use crate::server::LocalServer;
use fsm::node::archive::is_confirmed_primary;
use postgres::instance::ServerInstance;
use postgres::programs::ProgramDirectory;
use postgres::session::PostgresSession;
use postgres::upgrade::{ClusterConversion, UpgradeDirs, UpgradeError};
use postgres::{conninfo, durable};
use program::tasks::{OwnedTask, spawn_owned};
use shared::goal::NodeGoal;
use shared::upgrade::{MajorUpgrade, UpgradePackage, UpgradeProgress, UpgradeStage};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobKind {
    Discard,
    Rehearse,
    Convert,
    Flush,
    Assemble,
    Analyze,
}

impl JobKind {
    pub(super) fn is_needed(self, local: &LocalMember, upgrade: &MajorUpgrade) -> bool {
        match self {
            Self::Discard | Self::Convert | Self::Assemble => true,
            Self::Rehearse => upgrade.stage <= UpgradeStage::Preparing,
            Self::Flush => {
                let is_sealed = matches!(local.goal(), Some(NodeGoal::Seal { .. }));
                let assembles = upgrade.source != local.id() && upgrade.kept != Some(local.id());
                upgrade.stage == UpgradeStage::Converting && is_sealed && assembles
            }
            Self::Analyze => {
                let is_due = upgrade.stage == UpgradeStage::Decided && !upgrade.is_analyzed;
                is_due && local.persisted().is_some_and(is_confirmed_primary)
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct JobOutcome {
    pub(super) progress: UpgradeProgress,
    pub(super) prepared: Option<ClusterConversion>,
}

/// `Ok(None)`: the job has no result, and begins again if it is still needed.
pub(super) type JobResult = Result<Option<JobOutcome>, StepError>;

#[expect(clippy::unnecessary_wraps, reason = "the last line of a job")]
pub(super) fn reached(progress: UpgradeProgress) -> JobResult {
    Ok(Some(JobOutcome { progress, prepared: None }))
}

#[derive(Debug)]
pub(super) struct UpgradeJob {
    pub(super) kind: JobKind,
    task: OwnedTask<JobResult>,
    result: Option<JobResult>,
}

impl UpgradeJob {
    pub(super) fn spawn(
        kind: JobKind,
        work: impl Future<Output = JobResult> + Send + 'static,
    ) -> Self {
        Self { kind, task: spawn_owned(work), result: None }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.task.is_finished()
    }

    /// Safe to cancel and to call again.
    pub(super) async fn ended(&mut self) {
        if self.result.is_none() {
            let ended = (&mut self.task).await;
            self.result =
                Some(ended.unwrap_or_else(|error| Err(StepError::NotSo(error.to_string()))));
        }
    }

    pub(super) async fn result(mut self) -> JobResult {
        self.ended().await;
        self.result.take().unwrap_or(Ok(None))
    }

    /// Afterwards it starts no program, and reports no progress.
    pub(super) async fn abort(mut self) {
        self.task.abort();
        self.ended().await;
    }
}

#[derive(Debug)]
pub(super) struct JobContext {
    /// That of the upgrade.
    id: Option<u64>,
    pub(super) dirs: UpgradeDirs,
    pub(super) instance: ServerInstance,
    pub(super) bin_dir: Option<PathBuf>,
    pub(super) archive: Option<ArchiveConfig>,
    passwords: KnownPasswords,
    progress: watch::Sender<Option<UpgradeProgress>>,
    files: Arc<Mutex<()>>,
}

/// The programs of a major version, or how to install them.
pub(crate) fn programs_of(
    major: u32,
    bin_dir: Option<&Path>,
) -> Result<ProgramDirectory, StepError> {
    ProgramDirectory::find_major(major, bin_dir).ok_or_else(|| {
        StepError::NotSo(match bin_dir {
            Some(_) => format!("--bin-dir has no PostgreSQL {major}: add its directory, as in OLD:NEW, and restart the keeper"),
            None => format!("PostgreSQL {major} is not installed: install its server and client packages"),
        })
    })
}

impl JobContext {
    pub(super) fn new(
        local: &LocalMember,
        server: &LocalServer,
        progress: watch::Sender<Option<UpgradeProgress>>,
        files: Arc<Mutex<()>>,
    ) -> Self {
        Self {
            id: assigned(local).map(|upgrade| upgrade.id),
            dirs: dirs_of(local, server),
            instance: server.instance().clone(),
            bin_dir: local.config().bin_dir.clone(),
            archive: local.config().archive.clone(),
            passwords: local.watch_passwords(),
            progress,
            files,
        }
    }

    pub(super) fn show(&self, text: &str) {
        self.progress.send_replace(Some(UpgradeProgress::Running { text: text.to_owned() }));
    }

    /// Runs work that blocks on the disk, after that of an aborted job has ended.
    pub(super) async fn on_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&UpgradeDirs) -> Result<T, UpgradeError> + Send + 'static,
    ) -> Result<T, StepError> {
        let (dirs, files) = (self.dirs.clone(), Arc::clone(&self.files).lock_owned().await);
        Ok(disk_in_task(move || work(&dirs).inspect(|_| drop(files))).await?)
    }

    pub(super) async fn discard(&self) -> Result<(), StepError> {
        self.dirs.end_programs().await?;
        self.on_files(|dirs| Ok(dirs.discard()?)).await
    }

    pub(super) async fn discard_all(self) -> JobResult {
        self.discard().await.map(|()| None)
    }

    pub(super) async fn mark_ready(self, package: UpgradePackage) -> JobResult {
        let text = serde_json::to_vec(&(self.id, &package))
            .map_err(|error| StepError::NotSo(error.to_string()))?;
        self.on_files(move |dirs| dirs.mark_ready(&text)).await?;
        reached(UpgradeProgress::Ready { package })
    }

    pub(super) async fn session(&self, database: &str) -> Result<PostgresSession, StepError> {
        let target = roles::keeper_at(&self.instance, &self.passwords.borrow()).database(database);
        Ok(PostgresSession::connect(&target, SQL_LIMIT).await?)
    }

    /// Writes the keeper's password for client programs into the working directory.
    pub(super) async fn passfile(&self) -> Result<PathBuf, StepError> {
        let password =
            self.passwords.borrow().passwords.first().map_or_default(|set| set.keeper.clone());
        let owner = self.instance.owner.clone();
        self.on_files(move |dirs| {
            let path = dirs.work.join("pgpass");
            durable::create_dir(&dirs.work, 0o700, &owner)?;
            conninfo::write_passfile(&path, (roles::KEEPER, &password), &[], &owner)?;
            Ok(path)
        })
        .await
    }
}
