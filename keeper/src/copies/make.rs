//! Makes a copy: tries each method until one has produced a valid copy.
//!
//! What must hold: if a program makes no progress, it is ended together with its child processes, and its result is
//! not used. The old data directory stays until the new one has been checked, if the disk has room for both.

use super::aside::{ReplacementCause, ReplacementPermit};
use super::check::{self, ExpectedCopy};
use super::error::CopyError;
use super::install::install;
use super::job::JobResult;
use super::own_files::SavedFiles;
use super::thin_link::ThinLink;
use super::{logs, staging, sync, unarchived};
use crate::archive::queue::ask_again;
use crate::disk::disk_in_task;
use crate::engine::catalog;
use crate::limits::SQL_LIMIT;
use crate::options::create::{CopyMethod, CopyRequest, MakesCopies as _};
use crate::restore::origin::newest_own_backup;
use fsm::backups::GroupHistory;
use postgres::backup::BackupOptions;
use postgres::datadir::beside;
use postgres::datadir::{DataDir, DirectoryContents};
use postgres::instance::ServerInstance;
use postgres::programs::ProgramDirectory;
use postgres::session::primary::OutsideTablespace;
use postgres::session::{PostgresSession, SessionTarget};
use postgres::transfer::{RunningTransfer, TransferProgress};
use postgres::{durable, environment, storage};
use shared::backup::StoredBackup;
use shared::history::Lineage;
use shared::ids::Epoch;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long a program may take to end before it is killed.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// How many checks for progress are made before an attempt without any is ended.
const POLLS: u32 = 20;
/// The longest interval between two checks.
const LONGEST_POLL: Duration = Duration::from_secs(10);

pub(super) struct CopyTask {
    /// The final place.
    pub(super) data_dir: DataDir,
    pub(super) request: CopyRequest,
    pub(super) outside: Option<super::outside::ForeignCopy>,
    /// The methods to try, in order.
    pub(super) ways: Vec<CopyMethod>,
    pub(super) expected: ExpectedCopy,
    pub(super) bin_dir: Option<PathBuf>,
    /// For queries about WAL that is not archived yet; `None` in a standby cluster.
    pub(super) primary: Option<watch::Receiver<SessionTarget>>,
    /// The estimated size.
    pub(super) bytes: u64,
    /// The disk has no room for both copies.
    pub(super) in_place: bool,
    /// The node, if its old data must not be deleted to make room.
    pub(super) last_copy_of: Option<shared::ids::NodeName>,
    pub(super) permit: ReplacementPermit,
    /// How long a method may make no progress.
    pub(super) max_wait: Duration,
    pub(super) own_files: SavedFiles,
    /// The source's file of variables, which no method copies.
    pub(super) variables: Option<Vec<u8>>,
    /// The history that a backup must belong to.
    pub(super) lineage: Lineage,
    pub(super) epoch: Epoch,
}

type ShownProgress = watch::Sender<Option<(u64, u64)>>;

impl CopyTask {
    /// Makes the copy. The error contains the failure of each method.
    pub(super) async fn run(mut self, shown: &ShownProgress) -> Result<JobResult, CopyError> {
        let mut reasons = Vec::new();
        for way in self.ways.clone() {
            match self.by(&way, shown).await {
                Ok(()) if way.is_of_the_primary() && self.outside.is_none() => {
                    return Ok(JobResult::Cloned);
                }
                Ok(()) => return Ok(JobResult::Restored { way: way.to_string() }),
                Err(why) => {
                    let why = format!("{}: {}", way.name(), why.to_string().trim());
                    tracing::warn!("cannot make a copy by {why}");
                    reasons.push(why);
                }
            }
        }
        Err(CopyError::AllMethods(reasons))
    }

    async fn by(&mut self, way: &CopyMethod, shown: &ShownProgress) -> Result<(), CopyError> {
        let (options, mut rate) = (self.request.options.clone(), None);
        loop {
            let result = self.attempt(way, rate, shown).await;
            let Err(CopyError::FasterLink(faster)) = result else { return result };
            tracing::info!("the link has become much faster, so the clone begins again");
            let partial = self.request.copy.data_dir.path().to_owned();
            disk_in_task(move || clear(&partial, false)).await?;
            (self.request.options, rate) = (options.clone(), Some(faster));
        }
    }

    async fn attempt(
        &mut self,
        way: &CopyMethod,
        rate: Option<u64>,
        shown: &ShownProgress,
    ) -> Result<(), CopyError> {
        let path = self.data_dir.place();
        if self.in_place {
            tracing::info!(
                "the disk has no room for two copies, so the new one replaces the old data at once"
            );
            remove(&beside(&path, "new")).await?;
            let (dir, reuses) = (path.clone(), *way == CopyMethod::PgBackRest);
            disk_in_task(move || clear(&dir, reuses)).await?;
        }
        let empty = self.in_place
            || matches!(
                self.data_dir.contents(),
                DirectoryContents::Missing | DirectoryContents::Empty
            );
        let target = if empty { path.clone() } else { beside(&path, "new") };
        if !empty {
            remove(&target).await?;
        }
        self.request.copy.data_dir = DataDir::new(&target);
        // Other methods cannot be told another place for a tablespace.
        let may_stage = !empty && *way == CopyMethod::Basebackup;
        self.prepare_places(may_stage, empty).await?;
        tracing::info!("making a copy by {}", way.name());
        if *way == CopyMethod::PgBackRest {
            self.request.backup = self.newest_backup().await?.unwrap_or_default();
        }
        let mut link = None;
        if let (CopyMethod::Basebackup, Some(primary)) = (way, self.primary()) {
            link = ThinLink::adapt(&mut self.request.options, primary, rate).await;
        }
        self.fill(way, link, shown).await?;
        self.use_programs_of_backup().await;
        self.finish(way).await?;
        if empty {
            return Ok(());
        }
        if self.request.options.is_staged {
            let options = self.request.options.clone();
            disk_in_task(move || staging::check(&options)).await?;
        }
        let cause = if way.is_of_the_primary() {
            ReplacementCause::Install
        } else {
            ReplacementCause::MakeRoom
        };
        self.permit.obtain(cause).await?;
        let (old, copy) = (self.data_dir.clone(), self.request.copy.clone());
        disk_in_task(move || install(&old, &copy))
            .await
            .map_err(|error| CopyError::NotMoved(target, error))
    }

    /// Makes room for the tablespaces and the WAL of the copy, beside the old ones if possible.
    async fn prepare_places(&mut self, may_stage: bool, empty: bool) -> Result<(), CopyError> {
        let (request, bytes) = (self.request.clone(), self.bytes);
        let is_staged = may_stage
            && disk_in_task(move || staging::prepare(&request.copy, &request.options, bytes))
                .await?;
        self.request.options.is_staged = is_staged;
        if is_staged {
            return Ok(());
        }
        let (old, request) = (self.data_dir.clone(), self.request.clone());
        if empty || staging::places(&request.options).next().is_some() {
            if let Some(node) = &self.last_copy_of {
                return Err(super::disk_space::no_room_beside(node).into());
            }
            self.permit.obtain(ReplacementCause::MakeRoom).await?;
        }
        Ok(disk_in_task(move || make_way(&old, &request)).await?)
    }

    /// A standby cluster has no primary that could be asked for its version.
    async fn use_programs_of_backup(&mut self) {
        if self.primary.is_some() {
            return;
        }
        let (copy, bin_dir) = (self.request.copy.data_dir.clone(), self.bin_dir.clone());
        let find = move || {
            let major = copy.major()?;
            Some((major, ProgramDirectory::find_major(major, bin_dir.as_deref())?))
        };
        if let Some((major, programs)) = disk_in_task(find).await {
            (self.expected.major, self.request.copy.programs) = (major, programs);
        }
    }

    /// The archive's newest backup may be of data that were given up, or of another server.
    async fn newest_backup(&self) -> Result<Option<StoredBackup>, CopyError> {
        let (Some(archive), owner) = (&self.request.archive, &self.request.copy.owner) else {
            return Ok(None);
        };
        let Some(entry) = self.lineage.entry(self.epoch) else {
            return Ok(Some(newest_own_backup(archive, owner).await?));
        };
        let history = GroupHistory { lineage: &self.lineage, timeline: entry.timeline };
        let listed = catalog::read(archive, owner).await.unwrap_or_default();
        Ok(listed.into_iter().rfind(|backup| history.has(backup)))
    }

    /// Runs the program as long as it makes progress.
    async fn fill(
        &self,
        way: &CopyMethod,
        link: Option<ThinLink>,
        shown: &ShownProgress,
    ) -> Result<(), CopyError> {
        let command = way.command(&self.request).ok_or(CopyError::NoBackups)?;
        let mut transfer = RunningTransfer::start(command, way.name(), way.reader())?;
        let mut seen = self.mark(&transfer).await;
        let mut since = Instant::now();
        let pause = (self.max_wait / POLLS).min(LONGEST_POLL);
        let progress = transfer.progress();
        let mut widens = std::pin::pin!(async {
            let Some(link) = &link else { return std::future::pending().await };
            link.widens(progress).await
        });
        loop {
            tokio::select! {
                ended = transfer.wait() => return ended.map(drop).map_err(CopyError::Program),
                rate = &mut widens => {
                    transfer.cancel(END_TIMEOUT).await;
                    return Err(CopyError::FasterLink(rate));
                }
                () = sleep(pause) => {}
            }
            let now = self.mark(&transfer).await;
            let (transferred, _, bytes) = now;
            let known = transferred != TransferProgress::default();
            shown.send_replace(Some(if known {
                way.in_bytes(transferred, self.bytes)
            } else {
                (bytes, self.bytes.max(bytes))
            }));
            let is_late = since.elapsed() >= self.max_wait;
            if now != seen || is_late && way.is_of_the_primary() && self.awaits_checkpoint().await {
                (seen, since) = (now, Instant::now());
            } else if is_late {
                transfer.cancel(END_TIMEOUT).await;
                return Err(CopyError::Stalled(self.max_wait.as_secs()));
            }
        }
    }

    fn primary(&self) -> Option<SessionTarget> {
        self.primary.as_ref().map(|it| it.borrow().clone())
    }

    /// Another attempt would only wait for another checkpoint.
    async fn awaits_checkpoint(&self) -> bool {
        let Some(primary) = &self.primary() else { return false };
        let Ok(session) = PostgresSession::connect(primary, SQL_LIMIT).await else { return false };
        session.holds_copy_for_checkpoint().await.unwrap_or_default()
    }

    /// The values that show progress: the reported progress, the lines of output, and the size of the files.
    async fn mark(&self, transfer: &RunningTransfer) -> (TransferProgress, u64, u64) {
        let transferred = *transfer.progress().borrow();
        let options = &self.request.options;
        let spaces = options.tablespaces.iter().map(|space| space.location.clone());
        let mut all: Vec<PathBuf> = options.wal_dir.iter().cloned().chain(spaces).collect();
        all.push(self.request.copy.data_dir.path().to_owned());
        let written = tokio::task::spawn_blocking(move || {
            all.iter().map(|dir| super::disk_space::tree_size(dir)).sum()
        });
        (transferred, transfer.lines(), written.await.unwrap_or_default())
    }

    /// The final steps of all methods: check the copy, prepare it as a standby and sync it to disk.
    async fn finish(&self, way: &CopyMethod) -> Result<(), CopyError> {
        let copy = &self.request.copy;
        check::check(copy, &self.expected, way.is_of_the_primary()).await?;
        if let Some(outside) = &self.outside {
            outside.prepare(copy).await?;
        }
        if let Some(content) = self.variables.clone() {
            let copy = copy.clone();
            disk_in_task(move || environment::write(&copy, &content)).await?;
        }
        self.own_files.bring_back(copy).await?;
        if !way.is_of_the_primary() {
            let copy = copy.clone();
            let BackupOptions { wal_dir, tablespaces, .. } = self.request.options.clone();
            disk_in_task(move || {
                check::check_tablespaces(&copy.data_dir, &tablespaces)?;
                check::tidy(&copy, wal_dir.as_deref())
            })
            .await?;
        }
        if let Some(log) = self.expected.log() {
            let (own, log) = (copy.clone(), log.clone());
            disk_in_task(move || check::write_histories(&own, &log)).await?;
        }
        copy.data_dir.set_standby(&copy.owner)?;
        if self.request.archive.is_some() && self.primary.is_some() {
            // The last segment gets no mark, since it may be incomplete. A promotion marks it if it is whole.
            let dir = copy.data_dir.clone();
            disk_in_task(move || ask_again(&dir)).await?;
            self.bring_unarchived().await?;
        }
        copy.data_dir.admit_group()?;
        logs::bring_back(copy, &self.data_dir).await;
        sync(&copy.data_dir).await
    }

    /// Adds WAL that is not archived yet. No method copies WAL from before its own start.
    async fn bring_unarchived(&self) -> Result<(), CopyError> {
        let copy = &self.request.copy;
        let (Some(log), Some(primary)) = (self.expected.log(), &self.primary()) else {
            return Ok(());
        };
        let control = copy.control_data().await?;
        let history = log.history()?;
        let brought = unarchived::bring(copy, &control, &history, primary).await?;
        if brought > 0 {
            tracing::info!("also copied {brought} WAL files that are not archived yet");
        }
        Ok(())
    }
}

/// Removes parts of the old copy outside the data directory, since both cannot be in one place. They were checked to
/// belong to this node. The target directories exist and are empty afterwards.
fn make_way(old: &DataDir, request: &CopyRequest) -> std::io::Result<()> {
    let options = &request.options;
    if let Some(dir) = &options.wal_dir {
        // Without the link, the disk check does not write to that directory.
        let link = old.wal_dir();
        if std::fs::symlink_metadata(&link).is_ok_and(|meta| meta.is_symlink()) {
            durable::remove_tree(&link)?;
        }
        storage::empty_wal_dir(dir)?;
    }
    let empty =
        |space: &OutsideTablespace| storage::empty_tablespace(&space.location, &space.directory);
    options.tablespaces.iter().try_for_each(empty)?;
    let ServerInstance { data_dir, owner, .. } = &request.copy;
    data_dir.create(owner).map_err(std::io::Error::other)?;
    let spaces = options.tablespaces.iter().map(|space| &space.location);
    for dir in options.wal_dir.iter().chain(spaces) {
        durable::create_dir(dir, 0o700, owner).map_err(std::io::Error::other)?;
    }
    Ok(())
}

/// Empties a data directory. pgBackRest `reuses` the relation files that its backup has too.
fn clear(dir: &Path, reuses: bool) -> std::io::Result<()> {
    let reuses = reuses && dir.join("PG_VERSION").exists();
    let stays = |path: &PathBuf| reuses && (path.ends_with("base") || path.ends_with("PG_VERSION"));
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| !stays(path)).try_for_each(|path| {
        if path.is_dir() { durable::remove_tree(&path) } else { std::fs::remove_file(path) }
    })
}

async fn remove(path: &Path) -> std::io::Result<()> {
    let path = path.to_owned();
    disk_in_task(move || durable::remove_tree(&path)).await
}
