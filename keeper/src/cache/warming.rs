//! A standby reads the blocks that the primary has listed. It does nothing while it gets no WAL, since each list writes
//! some. It uses the disk at most half of the time, and not at all while its replay is behind.

use super::listing;
use crate::disk::disk_in_task;
use crate::error::StepError;
use crate::limits::SQL_LIMIT;
use fsm::node::cache::{ListAge, WarmingProgress};
use postgres::cached_blocks::{self, ListedFile};
use postgres::datadir::DataDir;
use postgres::instance::ServerInstance;
use postgres::session::buffers::BufferPool;
use postgres::session::{PostgresSession, SessionTarget};
use postgres::sizing;
use program::tasks::{OwnedTask, spawn_owned};
use shared::lsn::Lsn;
use shared::report::CacheWarmth;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How often a standby that gets WAL looks for another list.
const POLL: Duration = Duration::from_secs(10);
/// Each look is a login. They become this rare while the primary's buffers do not change.
const LATE_POLL: Duration = Duration::from_mins(1);
/// How often it reads the same list again, since its replay and its queries displace blocks.
const REPEAT: Duration = Duration::from_mins(10);
/// The blocks that are requested together. A write of WAL may have to wait for them.
const BATCH: usize = 32;

#[derive(Clone, Debug)]
pub(super) struct StandbyFacts {
    pub(super) primary: SessionTarget,
    pub(super) end: Option<Lsn>,
    pub(super) has_backlog: bool,
}

#[derive(Debug)]
pub(super) struct StandbyWarming {
    facts: watch::Sender<StandbyFacts>,
    warmth: watch::Receiver<Option<CacheWarmth>>,
    _task: OwnedTask<()>,
}

impl StandbyWarming {
    pub(super) fn start(instance: &ServerInstance, facts: StandbyFacts) -> Self {
        let ((facts, seen), (shown, warmth)) = (watch::channel(facts), watch::channel(None));
        let reader = BlockReader { dir: instance.data_dir.clone(), facts: seen, shown, pass: None };
        Self { facts, warmth, _task: spawn_owned(reader.run()) }
    }

    pub(super) fn update(&self, facts: StandbyFacts) {
        self.facts.send_replace(facts);
    }

    pub(super) fn warmth(&self) -> Option<CacheWarmth> {
        *self.warmth.borrow()
    }
}

struct BlockReader {
    dir: DataDir,
    facts: watch::Receiver<StandbyFacts>,
    shown: watch::Sender<Option<CacheWarmth>>,
    /// The last complete one.
    pass: Option<ListPass>,
}

/// One reading of one list.
#[derive(Clone, Copy)]
struct ListPass {
    written: u64,
    began: Instant,
    block_size: u64,
    /// For how long the primary could have replaced the list.
    overdue: Duration,
    progress: WarmingProgress,
}

impl ListPass {
    /// Whether the primary would have replaced the list by now if its buffers still changed.
    fn is_whole(&self) -> bool {
        self.overdue > 2 * Duration::from_millis(listing::POLL_MS)
    }
}

impl BlockReader {
    async fn run(mut self) {
        let mut seen = None;
        loop {
            let StandbyFacts { primary, end, .. } = self.facts.borrow().clone();
            if seen != Some(end) || self.pass.is_some_and(|pass| !pass.is_whole()) {
                match self.look(&primary).await {
                    Ok(()) => seen = Some(end),
                    Err(error) => tracing::debug!("cannot warm the cache: {error}"),
                }
            }
            sleep(self.pass.map_or(POLL, |pass| pass.overdue.clamp(POLL, LATE_POLL))).await;
        }
    }

    async fn look(&mut self, primary: &SessionTarget) -> Result<(), StepError> {
        let session = PostgresSession::connect(primary, SQL_LIMIT).await?;
        let Some(stamp) = session.buffer_list_stamp().await? else {
            self.pass = None;
            self.shown.send_replace(None);
            return Ok(());
        };
        let BufferPool { buffers, block_size, streamed_ms } = session.buffer_pool().await?;
        let overdue_ms = ListAge { buffers, age_ms: stamp.age * 1000, streamed_ms }.overdue_ms();
        // The list may have become due only by the connection of a standby.
        let overdue = Duration::from_millis(overdue_ms.unwrap_or(0).min(streamed_ms));
        let is_read =
            |pass: &ListPass| pass.written == stamp.written && pass.began.elapsed() < REPEAT;
        let pass = if let Some(pass) = self.pass.filter(is_read) {
            ListPass { overdue, ..pass }
        } else {
            let list = session.buffer_list().await?;
            drop(session);
            let mut pass = ListPass {
                written: stamp.written,
                began: Instant::now(),
                block_size,
                overdue,
                progress: WarmingProgress::default(),
            };
            self.read_list(&list, &mut pass).await;
            pass
        };
        self.show(&pass);
        self.pass = Some(pass);
        Ok(())
    }

    async fn read_list(&mut self, list: &[u8], pass: &mut ListPass) {
        let room = disk_in_task(memory_for_cache).await / pass.block_size.max(1);
        for file in cached_blocks::parse(list) {
            pass.progress.listed += cached_blocks::count(&file.blocks);
            tokio::task::yield_now().await;
        }
        for file in cached_blocks::parse(list) {
            self.read_file(file, room, pass).await;
        }
    }

    async fn read_file(&mut self, listed: ListedFile, room: u64, pass: &mut ListPass) {
        let dir = self.dir.clone();
        let (file, listed) = disk_in_task(move || (listed.open(&dir), listed)).await;
        let Some(file) = file.map(Arc::new) else {
            pass.progress.listed -= cached_blocks::count(&listed.blocks);
            return;
        };
        for batch in listed.blocks.chunks(BATCH) {
            let count = cached_blocks::count(batch);
            if pass.progress.read >= room {
                // It counts as missing.
                pass.progress.skipped += count;
                continue;
            }
            drop(self.facts.wait_for(|facts| !facts.has_backlog).await);
            let (file, batch, size, began) =
                (Arc::clone(&file), batch.to_vec(), pass.block_size, Instant::now());
            let missed = disk_in_task(move || cached_blocks::read(&file, &batch, size)).await;
            let missed = missed.unwrap_or(count);
            pass.progress.read += count;
            pass.progress.found += count.saturating_sub(missed);
            // The first files of a list say little about the others.
            if self.pass.is_none() {
                self.show(pass);
            }
            if missed > 0 {
                sleep(began.elapsed()).await;
            }
        }
    }

    fn show(&self, pass: &ListPass) {
        let bytes = pass.progress.listed * pass.block_size;
        let percent = pass.progress.percent(pass.is_whole());
        self.shown.send_replace(percent.map(|percent| CacheWarmth { bytes, percent }));
    }
}

/// The bytes of one list that are read at most: more would displace its own first blocks. Blocks on the disk.
fn memory_for_cache() -> u64 {
    let available = sizing::available_memory().map(|bytes| bytes / 4 * 3);
    // A limit includes PostgreSQL's own memory.
    let limit = sizing::memory_limit().map(|limit| limit / 2);
    limit.into_iter().chain(available).min().unwrap_or(u64::MAX)
}
