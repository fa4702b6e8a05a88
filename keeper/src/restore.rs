//! Restores a backup beside the data directory, and replays WAL up to a target: for `restore`, `backup verify`, a drill,
//! and the first node of a new group.
//!
//! What must hold: until it is installed, the copy changes no file of the node, and it never writes to an archive. Not
//! here: standbys that are made from a backup (`copies`).

mod dropped;
mod end;
mod install;
mod neighbours;
pub(crate) mod origin;
mod replay;
mod scratch;
mod server;

pub(crate) use scratch::{CopyPurpose, ScratchCopy};

use crate::disk::disk_in_task;
use crate::engine::catalog;
use crate::engine::error::ArchiveError;
use crate::engine::files::StanzaFiles;
use crate::options::create::{CopyMethod, MakesCopies as _};
use crate::options::restore::BackupSource;
use fsm::backups::{GroupHistory, starting_points};
use origin::ReplayCourse;
use postgres::instance::ServerInstance;
use postgres::storage;
use postgres::transfer::RunningTransfer;
use program::causes::in_full;
use shared::backup::{RestoreTarget, StoredBackup};
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use shared::size::format_bytes;
use std::time::{Duration, Instant};
use tokio::process::Command;

/// How often the progress and the free space are read.
const POLL: Duration = Duration::from_millis(250);
/// A copy leaves this much free for the node's own server, or a twentieth of a smaller disk.
const RESERVE: u64 = 1 << 30;

/// Why there is no copy.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("the replay has not found {0}: the archived WAL lacks it, or has a gap before it{1}")]
    NotReached(RestoreTarget, String),
    /// A replay that stops at this position has the same commits, and the database.
    #[error("the replay has passed the start of DROP DATABASE {0} at {1}")]
    PassedDrop(String, Lsn),
    /// Another backup may work.
    #[error("{0}")]
    Unusable(String),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{0}")]
    Other(String),
}

impl RestoreError {
    fn of(error: impl std::error::Error) -> Self {
        Self::Other(in_full(&error))
    }
}

/// One restore.
#[derive(Clone, Copy)]
pub(crate) struct RestoreJob<'a> {
    pub(crate) source: &'a BackupSource,
    pub(crate) copy: &'a ScratchCopy,
    pub(crate) target: &'a RestoreTarget,
    /// The timeline whose history is replayed; `None`: the newest in the archive.
    pub(crate) timeline: Option<TimelineId>,
    /// `None` for a new group.
    pub(crate) history: Option<GroupHistory<'a>>,
    /// The timeline that the copy begins; `None`: the next free one.
    pub(crate) onto: Option<TimelineId>,
    /// Up to where the archive is known to have had WAL.
    pub(crate) archived: Option<Lsn>,
    /// Statements that the keeper's role runs in the promoted copy.
    pub(crate) sql: Option<&'a str>,
    /// A replay that gets here has all commits up to the target time.
    pub(crate) complete_at: Option<Lsn>,
    /// The only repository to read; `None`: all.
    pub(crate) repository: Option<u32>,
    /// The node has given up its data, whose files the copy takes.
    pub(crate) in_place: bool,
    /// Receives the present step.
    pub(crate) show: &'a (dyn Fn(String) + Sync),
    /// Receives each backup that a test has failed to restore, or in whose place another one has worked.
    pub(crate) found_damage: &'a (dyn Fn(&StoredBackup) + Sync),
}

/// A promoted copy that was stopped cleanly.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct RestoredCopy {
    /// What was restored, for the operator.
    pub(crate) text: String,
    pub(crate) history: ServerHistory,
}

impl RestoreJob<'_> {
    /// Dropping the future ends all programs. The caller removes the copy, also after an error.
    pub(crate) async fn run(&self) -> Result<RestoredCopy, RestoreError> {
        tokio::select! {
            restored = Box::pin(self.before_drops()) => restored,
            full = self.disk_fills() => Err(full),
        }
    }

    async fn before_drops(&self) -> Result<RestoredCopy, RestoreError> {
        let course = self.course().await?;
        let job = Self { timeline: course.timeline, ..*self };
        let mut result = job.try_backups(&course).await;
        while let Err(RestoreError::PassedDrop(name, lsn)) = result {
            tracing::info!("restoring again, up to the start of DROP DATABASE {name} at {lsn}");
            result =
                RestoreJob { target: &RestoreTarget::Lsn(lsn), ..job }.try_backups(&course).await;
        }
        result
    }

    async fn try_backups(&self, course: &ReplayCourse) -> Result<RestoredCopy, RestoreError> {
        if self.source.command.is_some() {
            return self.begin_with(&StoredBackup::default(), course).await;
        }
        let (archive, owner) = (&self.source.archive, &self.node().owner);
        let mut backups = self.candidates(course, catalog::read(archive, owner).await?)?;
        let (mut first, mut unusable) = (None, Vec::new());
        while let Some(backup) = &backups.pop() {
            let error = match self.begin_with(backup, course).await {
                // A verification is there to find that.
                Err(error @ (RestoreError::Unusable(_) | RestoreError::NotReached(..)))
                    if self.copy.purpose == CopyPurpose::Verify =>
                {
                    (self.found_damage)(backup);
                    return Err(error);
                }
                Err(error @ RestoreError::NotReached(RestoreTarget::Name(_), _)) => error,
                Err(error @ RestoreError::Unusable(_)) => {
                    unusable.push(backup.clone());
                    error
                }
                Ok(restored) => {
                    unusable.iter().for_each(self.found_damage);
                    return Ok(restored);
                }
                Err(error) => return Err(error),
            };
            tracing::warn!(
                "cannot use backup {}: {error}",
                backup.label.as_deref().unwrap_or_default()
            );
            if first.is_none()
                && matches!(error, RestoreError::Unusable(_))
                && let Ok(files) = StanzaFiles::open(archive, owner).await
                && let Ok(sizes) = files.backup_sizes().await
            {
                // A listing shows the other backups that need a lost file, without their transfer.
                backups = self.candidates(course, files.info.backups(&sizes)).unwrap_or_default();
                backups.retain(|it| it != backup);
            }
            first.get_or_insert(error);
        }
        Err(first.unwrap_or_else(|| RestoreError::Other("there is no backup".to_owned())))
    }

    /// The best one comes last.
    fn candidates(
        &self,
        course: &ReplayCourse,
        mut listed: Vec<StoredBackup>,
    ) -> Result<Vec<StoredBackup>, RestoreError> {
        listed.retain(|it| course.continues(it));
        listed.retain(|it| self.repository.is_none() || it.repository == self.repository);
        let mut backups =
            starting_points(&listed, self.history, self.target).map_err(RestoreError::Other)?;
        backups.reverse();
        Ok(backups.into_iter().cloned().collect())
    }

    async fn begin_with(
        &self,
        backup: &StoredBackup,
        course: &ReplayCourse,
    ) -> Result<RestoredCopy, RestoreError> {
        let began = Instant::now();
        let name = backup
            .label
            .as_ref()
            .map_or_else(|| "a backup".to_owned(), |it| format!("backup {it}"));
        (self.show)(format!("restoring {name}"));
        self.copy.remove().await.map_err(RestoreError::of)?;
        let instance = self.copy.instance.clone();
        disk_in_task(move || instance.data_dir.create(&instance.owner))
            .await
            .map_err(RestoreError::of)?;
        if self.in_place {
            let (copy, reuses) = (self.copy.clone(), self.source.command.is_none());
            disk_in_task(move || copy.take_files_of_node(reuses))
                .await
                .map_err(RestoreError::of)?;
        }
        let (method, command) = match &self.source.command {
            Some(text) => (CopyMethod::Command(text.clone()), self.own_command(text)?),
            None => (CopyMethod::PgBackRest, self.pgbackrest(backup).await?),
        };
        let transfer = RunningTransfer::start(command, method.name(), method.reader());
        let mut transfer = transfer.map_err(RestoreError::of)?;
        loop {
            if let Ok(ended) = tokio::time::timeout(POLL, transfer.wait()).await {
                ended.map_err(|error| {
                    let text = in_full(&error);
                    let cause = text.split_once("ERROR: ").map_or(&*text, |(_, cause)| cause);
                    RestoreError::Unusable(format!("cannot restore {name}: {cause}"))
                })?;
                break;
            }
            let progress = *transfer.progress().borrow();
            if let Some(percent) = progress.done.saturating_mul(100).checked_div(progress.total) {
                (self.show)(format!("restoring {name}, {percent}%"));
            }
        }
        let (history, last_commit) = self.replay(course).await?;
        let (end, seconds) = (history.start(), began.elapsed().as_secs());
        if let Some(first) = self.history.and_then(|group| group.beginning())
            && end <= first.lsn
        {
            return Err(RestoreError::Other(format!(
                "the target is before timeline {}, on which this cluster was adopted: restore it into a new cluster (docs/guides/restore.md)",
                first.timeline
            )));
        }
        let text =
            format!("{name} was restored and replayed up to {end} in {seconds} s{last_commit}");
        Ok(RestoredCopy { text, history })
    }

    /// Each tablespace goes into a subdirectory of its own location.
    async fn pgbackrest(&self, backup: &StoredBackup) -> Result<Command, RestoreError> {
        let (archive, ServerInstance { data_dir, owner, .. }) =
            (&self.source.archive, &self.copy.instance);
        let label = backup.label.as_deref().unwrap_or_default();
        let spaces = catalog::tablespaces(archive, owner, label).await?;
        let (need, free) = (backup.data_bytes.unwrap_or_default(), data_dir.free_bytes());
        if let Some(free) =
            free.ok().filter(|free| !self.in_place && spaces.is_empty() && *free < need)
        {
            let (need, free, dir) =
                (format_bytes(need), format_bytes(free), data_dir.path().display());
            let advice = if self.copy.purpose == CopyPurpose::Restore {
                ": free some space, or add --in-place"
            } else {
                ""
            };
            return Err(RestoreError::Other(format!(
                "the copy needs {need} in {dir}, and {free} are free{advice}"
            )));
        }
        let mut command = archive.restore(data_dir.path(), backup).command(owner);
        for space in spaces {
            let dir = self.copy.make_tablespace(&space.destination).map_err(RestoreError::of)?;
            command.arg(format!("--tablespace-map={}={}", space.oid, dir.display()));
        }
        // Links of the backup lead to the files of its own server.
        command.args(["--reset-link-all", "--reset-link-map"]);
        Ok(command)
    }

    fn own_command(&self, text: &str) -> Result<Command, RestoreError> {
        if !storage::tablespaces(&self.node().data_dir).is_empty() {
            let why = "a command would restore the tablespaces over those of this node: use pgBackRest, or a new cluster on other hosts";
            return Err(RestoreError::Other(why.to_owned()));
        }
        let mut command = crate::options::create::script(text, &self.copy.instance);
        command.env("PGTANDEM_BIN_DIR", self.node().programs.dir());
        match self.target {
            RestoreTarget::Time(_) => command.env("PGTANDEM_TARGET_TIME", self.target.to_string()),
            RestoreTarget::Lsn(lsn) => command.env("PGTANDEM_TARGET_LSN", lsn.to_string()),
            RestoreTarget::Name(name) => command.env("PGTANDEM_TARGET_NAME", name),
            RestoreTarget::Latest => &mut command,
        };
        Ok(command)
    }

    /// Ends when a disk that the copy writes to is nearly full.
    async fn disk_fills(&self) -> RestoreError {
        loop {
            let dir = self.copy.instance.data_dir.clone();
            let find = move || {
                let places = storage::tablespaces(&dir).into_iter().chain([dir.path().to_owned()]);
                let mut disks = places.filter_map(|place| storage::free_space_in(place).ok());
                disks.find(|space| space.free < RESERVE.min(space.total / 20))
            };
            if let Some(space) = disk_in_task(find).await {
                let (path, free) = (space.path.display(), format_bytes(space.free));
                return RestoreError::Other(format!(
                    "only {free} were left in {path}: free some space"
                ));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn node(&self) -> &ServerInstance {
        &self.copy.node
    }
}
