//! Rule 29: the keeper's own WAL receiver. [`fsm::node::receiver`] decides when it begins and ends.
//!
//! What must hold: it confirms only WAL that is on disk. After [`KeeperReceiver::end`] it neither writes nor confirms.
//!
//! **Readable is not durable.** Linux reports a failed write once, and then treats the pages as written. So after a
//! failed flush the keeper writes those bytes again. A new receiver first stores the last segment again, unless a fork
//! copies it. So does the start of a crashed standby. PostgreSQL's receiver takes over only after a flush has
//! succeeded.
//!
//! C70 (P1): The flush of #1 fails on C. The next receiver can read #1, and confirms #2. B and C lose power, and the
//! log of C ends before #1. Prevented by rule 29: readable is not durable.

mod handover;

use super::logins::StreamLogin;
use crate::clock;
use crate::disk::{disk, disk_in_task};
use crate::member::LocalMember;
use fsm::Millis;
use fsm::node::receiver::{ReceiverProgress, ReceiverState};
use handover::HandoverWatch;
use postgres::session::PostgresSession;
use postgres::session::wal_stream::{StreamMessage, StreamRequest, WalStream};
use postgres::wal::{ContinuedLog, WalWriter};
use program::tasks::{OwnedTask, spawn_owned};
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// An idle stream is confirmed this often, since the primary's lease may need the replies (rule 12).
const REPLY_INTERVAL: Duration = Duration::from_millis(500);
/// A receiver that fails at once is not replaced sooner.
const RETRY: Duration = Duration::from_secs(1);
/// The most WAL that is written with one flush.
const BATCH_BYTES: usize = 4 << 20;

/// `None` after the end. A write that has begun outlasts its task, so it holds this lock.
type SharedWriter = Arc<Mutex<Option<WalWriter>>>;

/// What an admission hands to a receiver.
#[derive(Debug)]
pub struct AdmittedLog {
    pub log: ContinuedLog,
    pub slot: String,
    /// For how long each end of the stream waits for the other.
    pub silence: Duration,
    pub session: PostgresSession,
    pub login: StreamLogin,
}

#[derive(Debug)]
pub struct KeeperReceiver {
    began: Lsn,
    fork: Lsn,
    /// The end of the log on disk, and when the stream began.
    stored: watch::Receiver<(Lsn, Option<Millis>)>,
    writer: SharedWriter,
    task: OwnedTask<()>,
    handover: HandoverWatch,
}

impl KeeperReceiver {
    pub fn start(local: &LocalMember, admitted: AdmittedLog) -> Self {
        let AdmittedLog { log, slot, silence, session, login } = admitted;
        let (began, fork, own) = (log.end, log.history.start(), local.id());
        let (shown, stored) = watch::channel((began, None));
        let (history, segment_size) = (log.history.clone(), log.segment_size);
        let writer = Arc::new(Mutex::new(Some(WalWriter::new(log))));
        let (name, own_writer) = (own.application_name(), Arc::clone(&writer));
        let stream =
            ReceivingTask { name, slot, silence, history, segment_size, writer: own_writer, shown };
        let task = spawn_owned(async move {
            let earliest_end = Instant::now() + RETRY;
            let Err(error) = stream.run(login).await;
            tracing::info!(node.id = own.0, "the keeper's WAL receiver has stopped: {error}");
            tokio::time::sleep_until(earliest_end).await;
        });
        tracing::info!(
            node.id = own.0,
            "the keeper receives WAL from {began} until PostgreSQL can"
        );
        Self { began, fork, stored, writer, task, handover: HandoverWatch::new(session) }
    }

    /// `replayed` is the position of PostgreSQL's replay.
    pub async fn observe(&mut self, local: &LocalMember, replayed: Option<Lsn>) -> ReceiverState {
        let (false, Ok(assignment)) = (self.task.is_finished(), local.assignment()) else {
            return ReceiverState::Done;
        };
        let (stored, since) = *self.stored.borrow();
        let progress = ReceiverProgress {
            began: self.began,
            fork: self.fork,
            stored,
            replayed,
            streamed_ms: since.map_or(0, |since| clock::now().since(since)),
            cost: self.handover.cost().await,
        };
        let state = progress.state(&assignment.timers);
        if state == ReceiverState::Needed {
            self.handover.ask(local.id(), &assignment.members);
        } else {
            self.handover.forget();
        }
        state
    }

    pub async fn end(self) {
        self.task.abort();
        drop(self.task.await);
        disk(|| self.writer.lock().unwrap_or_else(PoisonError::into_inner).take());
    }
}

struct ReceivingTask {
    name: String,
    slot: String,
    silence: Duration,
    history: ServerHistory,
    segment_size: u64,
    writer: SharedWriter,
    shown: watch::Sender<(Lsn, Option<Millis>)>,
}

impl ReceivingTask {
    async fn run(&self, login: StreamLogin) -> io::Result<!> {
        self.write(|writer| writer.secure_last_segment()).await?;
        let mut stream = login.await??;
        self.shown.send_modify(|(_, since)| *since = Some(clock::now()));
        loop {
            let (name, slot, from) = (&*self.name, &*self.slot, self.stored());
            let (timeline, silence) = (self.timeline_of_segment(from), self.silence);
            let request = StreamRequest { name, slot, timeline, from, silence };
            timeout(silence, stream.request(request)).await??;
            self.receive_timeline(&mut stream).await?;
        }
    }

    async fn receive_timeline(&self, stream: &mut WalStream) -> io::Result<()> {
        let mut heard = Instant::now();
        loop {
            let mut is_idle = true;
            if let Ok(first) = timeout(REPLY_INTERVAL, stream.next()).await {
                if self.store_batch(stream, first?).await? {
                    return Ok(());
                }
                (heard, is_idle) = (Instant::now(), false);
            } else if heard.elapsed() > self.silence {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the primary is silent"));
            }
            timeout(self.silence, stream.confirm(self.stored(), is_idle)).await??;
        }
    }

    /// Stores the WAL that has arrived. Returns whether the timeline has ended.
    async fn store_batch(&self, stream: &mut WalStream, first: StreamMessage) -> io::Result<bool> {
        let (mut next, mut parts, mut bytes) = (Some(first), Vec::new(), 0);
        while let Some(StreamMessage::Wal(at, part)) =
            next.take_if(|it| matches!(it, StreamMessage::Wal(..)))
        {
            bytes += part.len();
            parts.push((at, part));
            if bytes < BATCH_BYTES {
                next = stream.next_now().transpose()?;
            }
        }
        if bytes > 0 {
            let flushed = self.write(move |writer| {
                parts.iter().try_for_each(|(at, part)| writer.append(*at, part))?;
                writer.flush()
            });
            let flushed = flushed.await?;
            self.shown.send_modify(|(stored, _)| *stored = flushed);
        }
        Ok(next == Some(StreamMessage::TimelineEnd))
    }

    async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut WalWriter) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let writer = Arc::clone(&self.writer);
        disk_in_task(move || {
            let mut writer = writer.lock().unwrap_or_else(PoisonError::into_inner);
            work(writer.as_mut().ok_or(io::ErrorKind::Interrupted)?)
        })
        .await
    }

    fn stored(&self) -> Lsn {
        self.shown.borrow().0
    }

    /// The segment with a fork is complete only on the later timeline, so one request covers both sides of it.
    fn timeline_of_segment(&self, at: Lsn) -> TimelineId {
        self.history.timeline_at(Lsn((at.0 + 1).next_multiple_of(self.segment_size)))
    }
}
