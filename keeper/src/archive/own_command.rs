//! Keeps the archive of the operator's own `archive_command` whole through a change of the primary.
//!
//! PostgreSQL takes each segment that a standby has received for archived. So the primary reports how far its command has
//! come, the standbys retain the rest, and the next primary puts that back into its queue.
//!
//! What must hold: a segment leaves the queue unarchived only if the command has rejected it before and after it took
//! another file. Many commands refuse to replace a file, and the report may have been a second old. That counts as a gap
//! unless the former primary is there to say otherwise.

use super::queue::{self, DONE, READY, mark_path};
use crate::clock;
use crate::disk::disk;
use crate::error::StepError;
use crate::lifecycle::skipped::{maintain_skipped_timelines, parent};
use crate::member::LocalMember;
use crate::roles::streaming;
use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use fsm::Millis;
use fsm::node::archive::{SegmentRange, WalFile};
use postgres::backup::CLONE_LABEL;
use postgres::children::ServerChild;
use postgres::datadir::DataDir;
use postgres::instance::ServerInstance;
use postgres::{durable, segment, timelines};
use shared::history::ServerHistory;
use shared::lsn::Lsn;
use shared::report::{OwnArchiver, ReadyCondition};
use std::{fs, io};

const CHECK: &str = "own archive";
const INTERVAL_MS: u64 = 1000;
/// After a switchover, the former primary streams within this time.
const RETURN_MS: u64 = 30_000;

/// Status files that PostgreSQL ignores: a segment that waits until the command takes another one, and one that is then
/// tried again.
const REJECTED: &str = "rejected";
const RETRIED: &str = "retried";

#[derive(Debug, Default)]
pub struct OwnArchiveWatch {
    due_at: Millis,
    progress: Option<OwnArchiver>,
    skipped: Option<Lsn>,
    /// The last segment that was skipped, and until when the return of all members clears it.
    doubted: Option<(String, Millis)>,
}

impl OwnArchiveWatch {
    /// `None` unless this is the primary.
    pub fn progress(&self) -> Option<OwnArchiver> {
        self.progress
    }

    /// The server has no such command.
    pub fn end(&mut self, local: &mut LocalMember) {
        *self = Self::default();
        local.record_unarchived(None);
        local.notices().set_failed(CHECK, None);
    }

    pub async fn maintain(
        &mut self,
        local: &mut LocalMember,
        server: &mut LocalServer,
        observed: &NodeObservation,
        of_primary: Option<OwnArchiver>,
    ) {
        if let Some(archiver) = of_primary {
            local.record_unarchived(Some(archiver.next));
        }
        if !local.is_primary() {
            self.progress = None;
            self.skipped = None;
            self.doubted = None;
        }
        if clock::now() < self.due_at || observed.overview.is_none() {
            return;
        }
        self.due_at = clock::now().plus(INTERVAL_MS);
        if maintain_skipped_timelines(local, server).await {
            wake_archiver(server).await;
        }
        let result = async {
            let size = server.known_control().await?.wal_segment_size;
            if let Some(end) = observed.postgres.lsn.filter(|_| local.is_primary()) {
                self.tend_queue(local, server, end, size).await?;
            }
            let members = local.assignment()?.members.len();
            // A former primary that streams checks the skipped segment itself.
            if streaming(&observed.walsenders).count() + 1 >= members {
                self.doubted = None;
            }
            let overdue = self.doubted.take_if(|(_, until)| clock::now() > *until);
            check_gap(local, server, overdue.map(|(file, _)| file), of_primary, size)
        };
        if let Err(error) = result.await {
            tracing::debug!("cannot observe the archive_command: {error}");
        }
    }

    /// `end` is where the log ended before this call.
    async fn tend_queue(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        end: Lsn,
        size: u64,
    ) -> Result<(), StepError> {
        let dir = server.instance().data_dir.clone();
        let timeline = local.persisted().and_then(|it| it.promoted.as_ref()).map(|it| it.timeline);
        let mut progress =
            OwnArchiver { next: Lsn(end.0 - end.0 % size), backup: None, skipped: None };
        let mut inherited = Vec::new();
        for (file, mark) in disk(|| queue::marks(&dir)).map_err(unmarked)? {
            match WalFile::parse(&file, size) {
                Some(WalFile::Backup(range)) if disk(|| !is_of_clone(&dir, &file)) => {
                    progress.backup = Some(range.start);
                }
                Some(WalFile::Segment(range)) if mark != DONE => {
                    if mark != RETRIED {
                        progress.next = progress.next.min(range.start);
                    }
                    if Some(range.timeline) != timeline {
                        inherited.push(InheritedMark { file, mark, range });
                    }
                }
                Some(_) | None => {}
            }
        }
        if !inherited.is_empty() {
            let failing = server.session().await?.archiver_fails_at().await?;
            let step = || self.step(local, &dir, &inherited, failing.as_deref());
            if disk(step).map_err(unmarked)? {
                wake_archiver(server).await;
            }
        }
        self.progress = Some(OwnArchiver { skipped: self.skipped, ..progress });
        Ok(())
    }

    /// Returns whether the queue has changed. `failing` is `None` if the last call of the command has succeeded.
    fn step(
        &mut self,
        local: &LocalMember,
        dir: &DataDir,
        inherited: &[InheritedMark],
        failing: Option<&str>,
    ) -> io::Result<bool> {
        let mut has_changed = false;
        // One at a time, so that each skipped segment needs a success of its own.
        let mut may_retry = failing.is_none() && inherited.iter().all(|it| it.mark != RETRIED);
        for InheritedMark { file, mark, range } in inherited {
            let path = |mark| mark_path(dir, file, mark);
            match mark.as_str() {
                READY if failing == Some(file) && path(RETRIED).exists() => {
                    queue::skip(dir, file)?;
                    self.skipped = self.skipped.max(Some(range.start));
                    self.doubted = Some((file.clone(), clock::now().plus(RETURN_MS)));
                    local.notices().repaired(format!(
                        "archive_command rejects {file} and takes other files, so the keeper has skipped it: the former primary has probably archived it"
                    ));
                }
                READY if failing == Some(file) => fs::rename(path(READY), path(REJECTED))?,
                REJECTED if may_retry => {
                    may_retry = false;
                    fs::hard_link(path(REJECTED), path(RETRIED))?;
                    fs::rename(path(REJECTED), path(READY))?;
                }
                RETRIED if !path(READY).exists() => fs::remove_file(path(RETRIED))?,
                _ => continue,
            }
            has_changed = true;
        }
        Ok(has_changed)
    }
}

/// A status file of a segment from before this primary's timeline.
struct InheritedMark {
    file: String,
    mark: String,
    range: SegmentRange,
}

/// After a promotion, queues the complete segments and the history files that the former primary may not have archived.
pub async fn inherit(
    local: &mut LocalMember,
    server: &mut LocalServer,
    history: &ServerHistory,
) -> Result<(), StepError> {
    // The log of a new version does not continue the former one.
    let is_upgraded = local.assignment()?.versions.in_outage().is_some();
    let Some(from) = local.state().unarchived_from.filter(|_| !is_upgraded) else { return Ok(()) };
    let size = server.known_control().await?.wal_segment_size;
    let ServerInstance { data_dir, owner, .. } = server.instance();
    let queue_again = |file: &str| queue::ask_anew(data_dir, file, owner);
    let mut missing = None;
    disk(|| {
        for number in from.0 / size..history.start().0 / size {
            let timeline = history.timeline_at(Lsn((number + 1) * size));
            let file = segment::name(timeline, Lsn(number * size), size);
            if data_dir.wal_dir().join(&file).exists() {
                queue_again(&file)?;
            } else {
                missing = Some(file);
            }
        }
        // PostgreSQL archives the history files of a promotion before the segment in which its timeline begins.
        let earlier = std::iter::successors(parent(history), parent);
        for promotion in earlier.take_while(|it| !it.ancestors.is_empty() && it.start() >= from) {
            let skipped = timelines::fill_placeholders(data_dir, &promotion, owner);
            for timeline in
                skipped.map_err(io::Error::other)?.into_iter().chain([promotion.timeline])
            {
                queue_again(&timelines::history_file(timeline))?;
            }
        }
        durable::sync_dir(&queue::status_dir(data_dir)).map_err(io::Error::other)
    })
    .map_err(unmarked)?;
    if missing.is_some() {
        local.persist(|state| state.unarchived_gap = missing)?;
    }
    wake_archiver(server).await;
    Ok(())
}

/// Reports a gap until a backup has begun after it. A former primary also knows of one if its successor has skipped a segment
/// that still waits here: the archive has a file that an interrupted command has left.
fn check_gap(
    local: &mut LocalMember,
    server: &LocalServer,
    doubted: Option<String>,
    of_primary: Option<OwnArchiver>,
    size: u64,
) -> Result<(), StepError> {
    let mut gap = local.state().unarchived_gap.clone().max(doubted);
    if let Some(skipped) = of_primary.and_then(|it| it.skipped).filter(|_| !local.is_primary()) {
        let waiting = disk(|| queue::waiting(&server.instance().data_dir)).map_err(unmarked)?;
        let is_skipped = |file: &String| matches!(WalFile::parse(file, size), Some(WalFile::Segment(it)) if it.start == skipped);
        gap = gap.max(waiting.into_iter().find(is_skipped));
    }
    let backup = of_primary.and_then(|it| it.backup);
    gap.take_if(|file| backup > segment::start(file, size));
    let failed = gap.as_ref().map(|file| {
        ReadyCondition::Archive.fails(format!(
            "archive_command may not have stored {file} whole when the primary changed, and a restore would end there: take a new backup from the primary"
        ))
    });
    local.notices().set_failed(CHECK, failed);
    if gap != local.state().unarchived_gap {
        local.persist(|state| state.unarchived_gap = gap)?;
    }
    Ok(())
}

/// A clone leaves a backup history file too. Blocks on the disk.
fn is_of_clone(dir: &DataDir, file: &str) -> bool {
    let text = fs::read(dir.wal_dir().join(file)).unwrap_or_default();
    String::from_utf8_lossy(&text).lines().any(|it| it.strip_prefix("LABEL: ") == Some(CLONE_LABEL))
}

async fn wake_archiver(server: &LocalServer) {
    if let Some(postmaster) = server.running() {
        ServerChild::wake_archiver(postmaster.pid()).await;
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn unmarked(error: io::Error) -> StepError {
    StepError::NotSo(format!("cannot use pg_wal/archive_status: {error}"))
}
