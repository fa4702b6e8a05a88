//! Tracks which server runs in the data directory, and detects one that ran without a keeper. The log has to be
//! verified again after that. The consequences are decided in `fsm::node::continuity`.
//!
//! Nothing here costs an idle node anything: a server that was checked is recognized by its process ID.

use crate::disk::disk;
use crate::member::LocalMember;
use crate::server::LocalServer;
use crate::state::file::StateError;
use fsm::node::LocalData;
use fsm::node::continuity::{FoundData, LastServer, LogContinuity, LogLandmark, ServerProcess};
use fsm::node::view::{LocalView, LogProof};
use postgres::control_file::{ControlFile, short_hash};
use postgres::pidfile::PidFile;
use shared::goal::NodeGoal;
use shared::history::ServerHistory;
use shared::lsn::Lsn;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};

/// The start of a checkpoint record: its header, which contains the checksum of the whole record.
const LANDMARK_BYTES: u64 = 24;

/// The server that this keeper process has started or observed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FollowedServer {
    #[default]
    None,
    /// This process is starting it.
    Starting,
    /// It runs, or it has ended while this process observed it.
    Server(ServerProcess),
}

#[derive(Debug, Default)]
pub struct ContinuityWatch {
    followed: FollowedServer,
}

impl ContinuityWatch {
    /// The next server that is found was started by the keeper.
    pub fn expect_own_server(
        &mut self,
        local: &mut LocalMember,
        server: &LocalServer,
    ) -> Result<(), StateError> {
        let control = disk(|| ControlFile::read(&server.instance().data_dir));
        let control = control.map_or_default(|control| control.hash);
        self.followed = FollowedServer::Starting;
        local.persist(|state| state.last_server = LastServer::Starting { control })
    }

    /// The keeper is about to change the data directory: the next server that is found is accepted without a check.
    pub fn expect_any_server(&mut self, local: &mut LocalMember) -> Result<(), StateError> {
        self.followed = FollowedServer::None;
        local.persist(|state| state.last_server = LastServer::Unknown)
    }

    /// Checks which server ran here last. If another server may have written to the log, the log has to be compared
    /// before it counts.
    pub fn check(&mut self, local: &mut LocalMember, server: &LocalServer, view: &LocalView) {
        let LocalData::Present { history, .. } = &view.data else { return };
        if local.persisted().is_some_and(|persisted| persisted.has_stray_timeline(view)) {
            local.distrust_log("a timeline was begun outside pgtandem");
            local.notices().repaired(
                "it or its upstream was promoted outside pgtandem, so what was written there does not count: a program that has streamed or archived WAL from it needs an empty directory and a new base backup",
            );
        }
        let known =
            |process: &ServerProcess| server.running().is_some_and(|it| it.pid() == process.pid);
        if matches!(&self.followed, FollowedServer::Server(process) if known(process)) {
            return check_role(local, view);
        }
        let Some(found) = find_server(server) else { return };
        let outcome = local.state().last_server.compare(&found, self.has_watched(local));
        if let FoundData::Running(process) = found {
            self.followed = FollowedServer::Server(process);
        }
        let (next, broken) = match outcome {
            LogContinuity::Same => return,
            LogContinuity::Next(next) => (next, false),
            LogContinuity::Broken(next) => (next, !continues_own_log(local, server, history)),
        };
        if broken {
            local.distrust_log("PostgreSQL ran here without the keeper");
        }
        let landmark = newest_landmark(server, history).or(local.state().landmark.clone());
        let stored = local.persist(|state| (state.last_server, state.landmark) = (next, landmark));
        if let Err(error) = stored {
            tracing::warn!("{error}");
        }
    }

    /// A newer landmark for a primary whose server has been checked. PostgreSQL will recycle the segment of the old one.
    pub fn next_landmark(
        &self,
        local: &LocalMember,
        server: &LocalServer,
        view: &LocalView,
    ) -> Option<LogLandmark> {
        let LastServer::Running { server: checked } = local.state().last_server else {
            return None;
        };
        if self.followed != FollowedServer::Server(checked)
            || server.running()?.pid() != checked.pid
        {
            return None;
        }
        let primary = view.server.as_ref().filter(|state| !state.in_recovery)?;
        let size = server.control()?.wal_segment_size;
        let (at, length) = LogLandmark::next(local.state().landmark.as_ref(), primary.end?, size)?;
        let hash = disk(|| log_hash(server, &primary.history, at, Some(length)))?;
        Some(LogLandmark { at, hash, length: Some(length) })
    }

    /// Whether this process observed the server until it ended or was replaced. Always false in maintenance, where an
    /// operator may change anything.
    fn has_watched(&self, local: &LocalMember) -> bool {
        let goal = local.goal();
        let is_kept = local.persisted().is_some_and(|it| it.assignment.versions.keeps(local.id()));
        let is_ours = is_kept
            || !matches!(goal, Some(NodeGoal::Maintenance | NodeGoal::Wait | NodeGoal::Dropped));
        match (&self.followed, &local.state().last_server) {
            (FollowedServer::Starting, _) => true,
            (FollowedServer::Server(followed), LastServer::Running { server }) => {
                is_ours && followed == server
            }
            (FollowedServer::None | FollowedServer::Server(_), _) => false,
        }
    }
}

/// Detects a standby that was promoted outside pgtandem. Its log then differs from the primary's under the same
/// timeline and positions.
fn check_role(local: &mut LocalMember, view: &LocalView) {
    // During a promotion, a server accepts writes before the promotion is confirmed.
    let is_standby = local.persisted().is_some_and(|persisted| {
        let is_elected = matches!(persisted.assignment.goal, NodeGoal::Primary { .. });
        persisted.log.admitted().is_some()
            && !is_elected
            && persisted.log.proof() == LogProof::Proven
    });
    if is_standby && view.is_writable() {
        local.distrust_log(
            "PostgreSQL was started here as a primary, and this node is not the primary",
        );
    }
}

/// What the next check finds after the keeper has stopped its server, if no other one runs until then.
pub fn after_own_stop(server: &LocalServer) -> Option<LastServer> {
    match find_server(server)? {
        FoundData::Stopped { control, crashed: None } => Some(LastServer::Stopped { control }),
        FoundData::Stopped { crashed: Some(_), .. } | FoundData::Running(_) => None,
    }
}

/// The lock file of a crashed server shows that no other has run since. A start removes it, and may then fail or be
/// interrupted. So the control file takes its place first.
pub async fn before_removing_lock(
    local: &mut LocalMember,
    server: &LocalServer,
) -> Result<(), StateError> {
    let LastServer::Running { server: last } = local.state().last_server else { return Ok(()) };
    // A remaining process may still write the control file.
    if server.end_orphans().await
        && let Some(FoundData::Stopped { control, crashed }) = find_server(server)
        && crashed == Some(last)
    {
        local.persist(|state| state.last_server = LastServer::Stopped { control })?;
    }
    Ok(())
}

fn find_server(server: &LocalServer) -> Option<FoundData> {
    let dir = &server.instance().data_dir;
    disk(|| {
        let file = PidFile::read(dir).ok()?;
        let named = file.and_then(|it| Some((it.pid, it.started_at?)));
        let named = named.map(|(pid, started_at)| ServerProcess { pid, started_at });
        if let Some(running) = server.running() {
            // The server may not have written its `postmaster.pid` yet.
            return named.filter(|named| named.pid == running.pid()).map(FoundData::Running);
        }
        let control = ControlFile::read(dir).ok()?.hash;
        Some(FoundData::Stopped { control, crashed: named })
    })
}

/// Whether the log of a primary still contains what it had when it was last observed. Anything written after that
/// is its own, even if the server was started outside pgtandem.
fn continues_own_log(local: &LocalMember, server: &LocalServer, history: &ServerHistory) -> bool {
    let is_primary = local.persisted().is_some_and(|persisted| persisted.promoted.is_some());
    let known = if is_primary { local.state().landmark.as_ref() } else { None };
    known.is_some_and(|known| {
        disk(|| log_hash(server, history, known.at, known.length))
            .is_some_and(|hash| hash == known.hash)
    })
}

/// The latest checkpoint record, by which the log can be recognized.
fn newest_landmark(server: &LocalServer, history: &ServerHistory) -> Option<LogLandmark> {
    disk(|| {
        let at = ControlFile::read(&server.instance().data_dir).ok()?.checkpoint;
        Some(LogLandmark { at, hash: log_hash(server, history, at, None)?, length: None })
    })
}

fn log_hash(
    server: &LocalServer,
    history: &ServerHistory,
    at: Lsn,
    length: Option<u64>,
) -> Option<String> {
    let size = server.control()?.wal_segment_size;
    let timelines = history.ancestors.iter().map(|it| it.timeline).chain([history.timeline]);
    let dir = server.instance().data_dir.wal_dir();
    timelines.rev().find_map(|timeline| {
        let mut file = File::open(dir.join(postgres::segment::name(timeline, at, size))).ok()?;
        file.seek(SeekFrom::Start(at.0.checked_rem(size)?)).ok()?;
        let mut bytes = Vec::new();
        file.take(length.unwrap_or(LANDMARK_BYTES)).read_to_end(&mut bytes).ok()?;
        Some(short_hash(&bytes))
    })
}
