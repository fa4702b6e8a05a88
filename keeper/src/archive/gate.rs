//! The keeper's side of the gate: answers `wal-push` and `wal-get` from the agent's last observation and the present lease,
//! and stores which files the archive has.
//!
//! What must hold: only `fsm::node::archive` permits a call, and only while a client of the gate waits for it. A file
//! counts as stored only if the engine or another keeper has reported it.
//!
//! *What a standby does.* It stores nothing. Under `archive_mode = always` PostgreSQL calls the gate for each segment
//! that it has received, and keeps the segment until the answer is 0. The gate answers 0 once the segment is *known to
//! be stored*: the primary's keeper reports the last stored segment, and the monitor passes that on. PostgreSQL
//! archives in order, so all earlier segments are stored, too. The gate also answers 0 for files that are not part of
//! the history. All others are kept: A2. After a promotion the same `.ready` files make the new primary store what its
//! predecessor did not. PostgreSQL makes none for a segment that was not received to its last byte, though its records
//! may end long before (docs/internals/postgres-facts.md, section 12). The keeper adds it before the promotion.
//!
//! *What a standby cluster does.* The same: a segment that came over the link of two sites may never reach the archive
//! from the active one. The leader knows of stored segments from what it fetches, and from the beats of the other site.
//!
//! *While the server stops*, the gate answers with a code at which PostgreSQL ends its archiver. Nothing waits, and the
//! `.ready` file stays. If the keeper of a serving primary ends and no node takes over, it stores these files
//! afterwards: under an asynchronous spec, or for a site.

use super::condition::{ArchiveCondition, ArchiveMemory, MemoryFile, newest};
use super::protocol::{
    ArchiveQuestion, ArchiveReply, ArchiveVerb, HOLD, LINE_LIMIT, PushBatch, StoreComparison,
    socket,
};
use super::queue;
use crate::engine::call::{ArchiveOutcome, end_engines_of};
use crate::engine::{ArchiveConfig, server};
use crate::fencing::guard::LeaseGuard;
use crate::limits::SQL_LIMIT;
use crate::link::state::LinkState;
use crate::options::restore::BackupSource;
use crate::roles::{self, KnownPasswords};
use crate::state::file::StateError;
use fsm::node::archive::{
    ArchiveContext, ArchiveGet, ArchivePush, SegmentRange, WalFile, is_confirmed_primary, may_get,
    may_push, on_conflict,
};
use fsm::node::sites::{followed_site, limit_by_terms};
use fsm::node::view::PersistedState;
use postgres::datadir::DataDir;
use postgres::durable;
use postgres::instance::ServerInstance;
use postgres::owner::SystemUser;
use postgres::pidfile::PidStatus;
use postgres::postmaster::Postmaster;
use postgres::segment;
use postgres::session::{PostgresSession, SessionError};
use program::tasks::spawn_lasting;
use shared::backup::ArchiveAssignment;
use shared::goal::NodeGoal;
use shared::history::ServerHistory;
use shared::ids::{Epoch, NodeId, TimelineId};
use shared::lsn::Lsn;
use shared::report::ArchivedLog;
use shared::site::LogEnd;
use shared::spec::SyncSpec;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// A request is one line and is sent immediately.
const QUESTION_LIMIT: Duration = Duration::from_secs(5);
/// How often a waiting request is checked again without an event: no event reports that the server is stopped from
/// outside pgtandem.
const POLL: Duration = Duration::from_millis(250);
/// So many waiting segments are pushed together at least, and at most.
const PUSHED_TOGETHER: (usize, u64) = (3, 64);
/// Hard links to them, in `pg_wal`. No backup, clone or rewind copies a name with this prefix.
pub(super) const BATCH: &str = "pgsql_tmp.pgtandem-push";
/// After so many segments in a row a server is catching up, and the next ones are fetched ahead.
const CATCHES_UP: u64 = 2;
/// The archive's version of a file that is about to be stored, in the state directory.
const FOUND: &str = "archive.found";
/// The size of `sun_path` without its last byte (unix(7)).
const LONGEST_SOCKET: usize = 107;

/// The part of the agent's last observation that the gate needs.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct GateFacts {
    /// The accepted assignment.
    pub persisted: PersistedState,
    pub in_force: Option<SyncSpec>,
    /// The flush positions of the connected members.
    pub flushed: Vec<(NodeId, Lsn)>,
    /// The timeline history of a running primary.
    pub history: Option<ServerHistory>,
    /// A checkpoint has been completed since the promotion.
    pub checkpointed: bool,
    /// In bytes.
    pub segment_size: u64,
    /// A rewind or a copy is running.
    pub rebuilding: bool,
    /// An election or the commits wait for a replay that stands still. That of `DROP DATABASE` waits for the archiver.
    pub is_replay_stalled: bool,
    /// The server has a `restore_command`.
    pub restores: bool,
    /// The end of the log of a running server.
    pub position: Option<LogEnd>,
    /// The established end of the log of a sealed node: a primary that was stopped, or was killed meanwhile and runs as a
    /// standby.
    pub ends_at: Option<LogEnd>,
    /// The history of a server that replays the archive of another cluster.
    pub replayed: Option<ServerHistory>,
}

#[derive(Debug)]
pub struct ArchiveGate {
    pub archive: ArchiveConfig,
    pub data_dir: DataDir,
    pub owner: SystemUser,
    pub configured: watch::Receiver<ServerInstance>,
    pub state_dir: PathBuf,
    /// `None` before the agent's first observation.
    pub facts: watch::Receiver<Option<GateFacts>>,
    /// The latest answers of the monitor.
    pub link_state: watch::Receiver<LinkState>,
    pub lease: LeaseGuard,
    /// The running postmaster.
    pub postmaster: watch::Receiver<Option<Postmaster>>,
    pub condition: watch::Sender<ArchiveCondition>,
    pub memory: MemoryFile,
    /// `None` until the monitor has named the group.
    pub orders: watch::Sender<Option<ArchiveOrders>>,
    pub passwords: KnownPasswords,
    /// `None` if this keeper cannot restore backups.
    pub source: Option<BackupSource>,
    /// The data are given up for a restore in place. There may be no control file, and so no facts.
    pub has_made_room: watch::Sender<bool>,
    /// Held during a backup.
    pub backing_up: Mutex<()>,
    /// Held while the backups are listed, so that an older list never replaces a newer one.
    pub listing: Mutex<()>,
    /// The same for the name of the archive's owner.
    pub naming: Mutex<()>,
}

/// Why the gate cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum GateError {
    /// The path of the state directory is too long.
    #[error(
        "{} is longer than the {LONGEST_SOCKET} bytes that a unix socket can have; choose a shorter --state-dir",
        .0.display()
    )]
    Path(PathBuf),
    #[error("cannot listen on {}: {source}", path.display())]
    Listen { path: PathBuf, source: io::Error },
    /// The stored state of the archive cannot be read.
    #[error(transparent)]
    State(#[from] StateError),
}

/// Listens on a socket in the state directory, which only its owner can access.
pub fn listen(state_dir: &Path, instance: &ServerInstance) -> Result<UnixListener, GateError> {
    let path = socket(state_dir);
    if path.as_os_str().len() > LONGEST_SOCKET {
        return Err(GateError::Path(path));
    }
    let failed = |source| GateError::Listen { path: path.clone(), source };
    // A killed keeper has left the socket; this keeper holds the lock of the directory.
    if let Err(error) = durable::remove(&path) {
        tracing::debug!("{error}");
    }
    let listener = UnixListener::bind(&path).map_err(failed)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map_err(failed)?;
    instance.owner.chown(&path).map_err(|error| failed(io::Error::other(error)))?;
    Ok(listener)
}

impl ArchiveGate {
    /// With the present port and programs: those of the running server, or else those of its next start.
    pub(super) fn instance(&self) -> ServerInstance {
        let running = self.postmaster.borrow().as_ref().map(|server| server.instance().clone());
        running.unwrap_or_else(|| self.configured.borrow().clone())
    }

    pub(super) async fn session(&self) -> Result<PostgresSession, SessionError> {
        let target = roles::keeper_at(&self.instance(), &self.passwords.borrow());
        PostgresSession::connect(&target, SQL_LIMIT).await
    }

    /// Runs until the keeper ends.
    pub async fn run(self: Arc<Self>, listener: UnixListener) {
        spawn_lasting("archive-orders", Arc::clone(&self).follow());
        let mut requests = JoinSet::new();
        loop {
            while requests.try_join_next().is_some() {}
            match listener.accept().await {
                Ok((stream, _)) => {
                    let gate = Arc::clone(&self);
                    requests.spawn(async move {
                        if let Err(error) = gate.serve(stream).await {
                            tracing::debug!("a request about the archive failed: {error}");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!("cannot accept requests about the archive: {error}");
                    tokio::time::sleep(POLL).await;
                }
            }
        }
    }

    async fn serve(&self, stream: UnixStream) -> io::Result<()> {
        let own = rustix::process::geteuid().as_raw();
        let peer = stream.peer_cred()?.uid();
        if ![own, self.owner.uid, 0].contains(&peer) {
            return Err(io::Error::other(format!("user {peer} is not allowed to use this socket")));
        }
        let mut stream = BufReader::new(stream);
        let line = timeout(QUESTION_LIMIT, read_line(&mut stream)).await??;
        let question: ArchiveQuestion = serde_json::from_str(&line)?;
        let reply = tokio::select! {
            reply = self.answer(&question) => reply,
            // A client sends nothing before the answer, so this means that it has disconnected.
            gone = stream.read_u8() => {
                drop(gone);
                return Ok(());
            }
        };
        self.record_reply(&question, &reply);
        let mut text = serde_json::to_vec(&reply)?;
        text.push(b'\n');
        stream.get_mut().write_all(&text).await?;
        if let ArchiveReply::Run { batch, .. } = reply {
            let alone = (question.verb == ArchiveVerb::Push).then(|| question.file.clone());
            let pushed = batch.map_or_else(|| Vec::from_iter(alone), |batch| batch.files);
            let (outcome, ()) =
                tokio::join!(self.outcome(&question, &mut stream), self.record_points(pushed));
            if outcome.is_err() {
                self.record_fetched(&question, None);
            }
            self.take(&question, &outcome?).await;
        }
        Ok(())
    }

    /// No limit: the engine has its own, and ends with the archiver. An accepted gap ends a push that hangs.
    async fn outcome(
        &self,
        question: &ArchiveQuestion,
        stream: &mut BufReader<UnixStream>,
    ) -> io::Result<ArchiveOutcome> {
        let (client, pushes) =
            (stream.get_ref().peer_cred()?.pid(), question.verb == ArchiveVerb::Push);
        let line = tokio::select! {
            line = read_line(stream) => line?,
            _ = self.gap_opens(), if pushes => {
                client.into_iter().for_each(end_engines_of);
                return Err(io::ErrorKind::Interrupted.into());
            }
        };
        let outcome: ArchiveOutcome = serde_json::from_str(&line)?;
        if pushes && outcome.code == Some(0) {
            self.condition.send_modify(|it| it.stored_ahead.clone_from(&outcome.also_stored));
        }
        Ok(outcome)
    }

    /// Permits a request as soon as possible; rejects it after a time limit.
    async fn answer(&self, question: &ArchiveQuestion) -> ArchiveReply {
        let deadline = Instant::now() + HOLD;
        let (mut facts, mut link_state) = (self.facts.clone(), self.link_state.clone());
        let mut postmaster = self.postmaster.clone();
        loop {
            facts.mark_unchanged();
            link_state.mark_unchanged();
            postmaster.mark_unchanged();
            let (reply, is_final) = self.reply(question).await;
            if is_final || Instant::now() >= deadline {
                return reply;
            }
            tokio::select! {
                _ = facts.changed() => {}
                _ = link_state.changed() => {}
                _ = postmaster.changed() => {}
                () = sleep_until(deadline.min(Instant::now() + POLL)) => {}
            }
        }
    }

    /// The present answer, and whether it is final.
    async fn reply(&self, question: &ArchiveQuestion) -> (ArchiveReply, bool) {
        let no = |why: &str| ArchiveReply::No { why: why.to_owned() };
        let Some(facts) = self.facts.borrow().clone() else {
            return (no("the keeper is starting"), false);
        };
        let Some(file) = WalFile::parse(&question.file, facts.segment_size) else {
            return (no("this is not the name of a WAL file"), true);
        };
        let stopping = self.is_stopping().await;
        let context = self.context(&facts, stopping, question.bytes == 0);
        match question.verb {
            ArchiveVerb::Push => match may_push(&context, file) {
                ArchivePush::Store if self.open_gap().is_some() => {
                    self.discard(&question.file, file).await;
                    (ArchiveReply::Done { why: "an operator has accepted a gap".to_owned() }, true)
                }
                ArchivePush::Store
                    if self.condition.borrow().stored_ahead.contains(&question.file) =>
                {
                    self.record_stored(question).await;
                    (
                        ArchiveReply::Done { why: "it was stored with an earlier one".to_owned() },
                        true,
                    )
                }
                ArchivePush::Store if !self.condition.borrow().owner.admits(&facts.persisted) => {
                    (no("the archive is not known to belong to this cluster"), false)
                }
                ArchivePush::Store => (self.to_push(question, file, &facts), true),
                ArchivePush::Forget(why) => (ArchiveReply::Done { why: why.to_owned() }, true),
                // It would hold up all segments of a standby. PostgreSQL never removes it.
                ArchivePush::Keep(_)
                    if matches!(file, WalFile::History(_)) && self.open_gap().is_some() =>
                {
                    (ArchiveReply::Done { why: "an operator has accepted a gap".to_owned() }, true)
                }
                ArchivePush::Keep(why) => (no(why), facts.is_replay_stalled),
                ArchivePush::Leave => (ArchiveReply::Leave, true),
            },
            ArchiveVerb::Get => match may_get(&context, file) {
                ArchiveGet::Fetch if self.has_given(&question.file, &facts) => {
                    (no("this server has it already"), true)
                }
                ArchiveGet::Fetch if self.awaits_beat(&facts) && !is_segment(&question.file) => {
                    (no("the heartbeat of the other site is not read yet"), false)
                }
                ArchiveGet::Fetch if !self.is_declared(file, &facts) => {
                    (no("the other site has not declared this timeline"), true)
                }
                ArchiveGet::Fetch => (self.to_get(question, &facts), true),
                ArchiveGet::Absent(why) => (no(why), true),
            },
        }
    }

    /// While a standby cluster waits at the end of a turn, its leader asks again and again for the segment in which the
    /// log ends. The archive has nothing more of it. PostgreSQL also removes its own copy before it keeps the new one
    /// (`KeepFileRestoredFromArchive` in xlogarchive.c), so if it is killed then, the end of the log is missing.
    fn has_given(&self, file: &str, facts: &GateFacts) -> bool {
        matches!(facts.persisted.assignment.goal, NodeGoal::FollowArchive { .. })
            && self.condition.borrow().given.as_deref() == Some(file)
            && self.data_dir.wal_dir().join(file).exists()
    }

    /// PostgreSQL finds a timeline by its history file. A standby cluster follows only those of the other site.
    fn is_declared(&self, file: WalFile, facts: &GateFacts) -> bool {
        let WalFile::History(timeline) = file else { return true };
        let known = facts.persisted.assignment.lineage.0.iter().map(|entry| entry.timeline);
        let mut known = known.chain(facts.replayed.as_ref().map(|own| own.timeline));
        let declared = self.timeline_limit();
        declared.is_none_or(|declared| timeline <= declared) || known.any(|known| timeline <= known)
    }

    /// Whether a new node of a standby cluster has still to learn which timeline it may follow.
    pub(super) fn awaits_beat(&self, facts: &GateFacts) -> bool {
        let (assignment, condition) = (&facts.persisted.assignment, self.condition.borrow());
        assignment.site.is_some()
            && matches!(assignment.goal, NodeGoal::FollowArchive { .. })
            && condition.known.declared_timeline.is_none()
            && !condition.has_read_beat
    }

    /// See [`fsm::node::sites::DeclaredTimeline::limit`].
    pub(super) fn timeline_limit(&self) -> Option<TimelineId> {
        let mut site = self.persisted()?.assignment.site?;
        let condition = self.condition.borrow();
        site.terms.merge(&condition.known.terms);
        let other = followed_site(&site, &site.terms);
        match condition.known.declared_timeline {
            Some(declared) => Some(declared.limit(other, &site.terms)),
            None => limit_by_terms(other, &site.terms, condition.lacks_beats),
        }
    }

    /// Waits until this node is no longer the primary of the epoch.
    pub(super) async fn epoch_ends(&self, epoch: Epoch) {
        let mut facts = self.facts.clone();
        let goes_on = |facts: &Option<GateFacts>| {
            facts.as_ref().is_some_and(|facts| {
                facts.persisted.assignment.epoch == epoch && is_confirmed_primary(&facts.persisted)
            })
        };
        drop(facts.wait_for(|facts| !goes_on(facts)).await);
    }

    pub(super) fn persisted(&self) -> Option<PersistedState> {
        Some(self.facts.borrow().as_ref()?.persisted.clone())
    }

    fn context<'a>(&self, facts: &'a GateFacts, stopping: bool, empty: bool) -> ArchiveContext<'a> {
        ArchiveContext {
            persisted: &facts.persisted,
            serves: self.lease.serves(),
            in_force: facts.in_force.as_ref(),
            flushed: &facts.flushed,
            history: facts.history.as_ref(),
            archived: self.archived(),
            rebuilding: facts.rebuilding,
            stopping,
            empty,
        }
    }

    /// The newest log that any source reports as archived.
    pub(super) fn archived(&self) -> ArchivedLog {
        let link_state = self.link_state.borrow().answer.as_ref().map(|answer| answer.archived);
        let own = self.condition.borrow().known.archived;
        newest(own, link_state.unwrap_or_default())
    }

    /// Whether the server is being stopped, by the keeper or from outside pgtandem. The gate must not delay that. The
    /// keeper removes a postmaster that it stops from `postmaster`.
    async fn is_stopping(&self) -> bool {
        let running = self.postmaster.borrow().clone();
        match running {
            Some(running) => matches!(running.status().await, Ok(Some(PidStatus::Stopping))),
            None => true,
        }
    }

    fn to_push(
        &self,
        question: &ArchiveQuestion,
        file: WalFile,
        facts: &GateFacts,
    ) -> ArchiveReply {
        let passfile = passfile(&self.state_dir);
        let instance = self.instance();
        let server = server(&instance, &passfile);
        let call = self.archive.push(&server, &question.path, &question.file);
        let comparison = (!is_segment(&question.file)).then(|| {
            let path = self.state_dir.join(FOUND);
            let get = self.archive.get(&server, &question.file, &path.display().to_string());
            StoreComparison { get, path, on_conflict: on_conflict(&facts.persisted, file) }
        });
        let batch =
            if let WalFile::Segment(range) = file { self.batch_from(range, facts) } else { None };
        ArchiveReply::Run { call, bytes: None, comparison, batch: batch.map(Box::new), ahead: None }
    }

    /// The segments from `first` on that wait and may be stored. Commands of an operator get one file after the other.
    fn batch_from(&self, first: SegmentRange, facts: &GateFacts) -> Option<PushBatch> {
        let ((least, most), size, dir) =
            (PUSHED_TOGETHER, facts.segment_size, self.data_dir.wal_dir().join(BATCH));
        let (call, results) = self.archive.push_all(self.data_dir.path(), &dir)?;
        let context = self.context(facts, false, false);
        let is_due = |name: &String| {
            WalFile::parse(name, size)
                .is_some_and(|file| may_push(&context, file) == ArchivePush::Store)
                && queue::is_waiting(&self.data_dir, name)
        };
        let names = (0..most)
            .map(|number| segment::name(first.timeline, Lsn(first.start.0 + number * size), size));
        let files: Vec<_> = names.take_while(is_due).collect();
        let works = self.condition.borrow().push.is_none();
        (works && files.len() >= least).then_some(PushBatch { files, dir, call, results })
    }

    fn to_get(&self, question: &ArchiveQuestion, facts: &GateFacts) -> ArchiveReply {
        let bytes = is_segment(&question.file).then_some(facts.segment_size);
        let passfile = passfile(&self.state_dir);
        let instance = self.instance();
        let server = server(&instance, &passfile);
        let call = self.archive.get(&server, &question.file, &question.path);
        // A rewind reads backwards.
        let catches_up = bytes.is_some()
            && !facts.rebuilding
            && self.condition.borrow().fetched.in_a_row >= CATCHES_UP;
        let ahead = if catches_up {
            self.archive.get_ahead(&server, &question.file, &question.path)
        } else {
            None
        };
        ArchiveReply::Run { call, bytes, comparison: None, batch: None, ahead: ahead.map(Box::new) }
    }

    /// Changes the state and stores it on disk.
    pub async fn remember(&self, change: impl FnOnce(&mut ArchiveMemory)) {
        self.condition.send_modify(|condition| change(&mut condition.known));
        self.memory.save(&self.condition).await;
    }

    /// Stores what the primary reports as archived. After a promotion of this node, the monitor has this information
    /// only from this keeper.
    async fn follow(self: Arc<Self>) {
        let mut link_state = self.link_state.clone();
        while link_state.changed().await.is_ok() {
            self.handle_orders();
            let archived = self.archived();
            if archived != self.condition.borrow().known.archived {
                self.remember(|known| known.archived = newest(known.archived, archived)).await;
            }
        }
    }

    fn handle_orders(&self) {
        let orders = self.link_state.borrow().answer.as_ref().and_then(|answer| {
            let assigned = answer.assignment.archive.as_deref()?.clone();
            Some(ArchiveOrders { assigned, check: answer.check })
        });
        if orders.is_some() && orders != *self.orders.borrow() {
            self.orders.send_replace(orders);
        }
    }
}

/// The password file of the keeper's role, for engines that take backups.
pub fn passfile(state_dir: &Path) -> PathBuf {
    state_dir.join("archive.pgpass")
}

pub(super) fn is_segment(file: &str) -> bool {
    !file.contains('.')
}

async fn read_line(stream: &mut BufReader<UnixStream>) -> io::Result<String> {
    let mut line = String::new();
    stream.take(LINE_LIMIT).read_line(&mut line).await?;
    Ok(line)
}

/// What the last answer of the monitor asks of the archive.
#[derive(Clone, Debug, PartialEq)]
pub struct ArchiveOrders {
    pub assigned: ArchiveAssignment,
    /// The number of the newest `pgtandem check`.
    pub check: Option<u64>,
}
