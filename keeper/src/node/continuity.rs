//! Tracks which server runs in the data directory, and detects one that ran without a keeper. The log has to be
//! verified again after that. The consequences are decided in `fsm::node::continuity`.
//!
//! Nothing here costs an idle node anything: a server that was checked is recognized by its process ID.

use crate::node::{LocalNode, disk};
use crate::state::StateError;
use fsm::node::LocalData;
use fsm::node::continuity::{FoundData, LastServer, LogContinuity, LogLandmark, ServerProcess};
use fsm::node::view::{LocalView, LogProof};
use postgres::control_file::{ControlFile, short_hash};
use postgres::datadir::DirectoryContents;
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
pub enum FollowedServer {
    #[default]
    None,
    /// This process is starting it.
    Starting,
    /// It runs, or it has ended while this process observed it.
    Server(ServerProcess),
}

impl LocalNode {
    /// Whether the node joins with data that no keeper has created.
    pub(crate) fn brings_data(&self) -> bool {
        matches!(disk(|| self.instance.data_dir.contents()), DirectoryContents::Cluster { .. })
    }

    /// The next server that is found was started by the keeper.
    pub(crate) fn expect_own_server(&mut self) -> Result<(), StateError> {
        let control = disk(|| ControlFile::read(&self.instance.data_dir));
        let control = control.map(|control| control.hash).unwrap_or_default();
        self.followed = FollowedServer::Starting;
        self.persist(|state| state.last_server = LastServer::Starting { control })
    }

    /// The keeper is about to change the data directory: the next server that is found is accepted without a check.
    pub(crate) fn expect_any_server(&mut self) -> Result<(), StateError> {
        self.followed = FollowedServer::None;
        self.persist(|state| state.last_server = LastServer::Unknown)
    }

    /// Checks which server ran here last. If another server may have written to the log, the log has to be compared
    /// before it counts.
    pub(crate) fn check_continuity(&mut self, view: &LocalView) {
        let LocalData::Present { history, .. } = &view.data else { return };
        if self.persisted().is_some_and(|persisted| persisted.has_stray_timeline(view)) {
            self.distrust_log("a timeline was begun outside pgtandem");
            self.in_force.repaired(
                "it or its upstream was promoted outside pgtandem, so what was written there does not count: a program that has streamed or archived WAL from it needs an empty directory and a new base backup",
            );
        }
        let known =
            |server: &ServerProcess| self.running().is_some_and(|it| it.pid() == server.pid);
        if matches!(&self.followed, FollowedServer::Server(server) if known(server)) {
            return self.check_role(view);
        }
        let Some(found) = self.find_server() else { return };
        let outcome = self.state.last_server.compare(&found, self.has_watched());
        if let FoundData::Running(server) = found {
            self.followed = FollowedServer::Server(server);
        }
        let (next, broken) = match outcome {
            LogContinuity::Same => return,
            LogContinuity::Next(next) => (next, false),
            LogContinuity::Broken(next) => (next, !self.continues_own_log(history)),
        };
        if broken {
            self.distrust_log("PostgreSQL ran here without the keeper");
        }
        let landmark = self.landmark(history).or(self.state.landmark.clone());
        let stored = self.persist(|state| (state.last_server, state.landmark) = (next, landmark));
        if let Err(error) = stored {
            tracing::warn!("{error}");
        }
    }

    /// Whether this process observed the server until it ended or was replaced. Always false in maintenance, where an
    /// operator may change anything.
    fn has_watched(&self) -> bool {
        let goal = self.persisted().map(|persisted| &persisted.assignment.goal);
        let is_ours =
            !matches!(goal, Some(NodeGoal::Maintenance | NodeGoal::Wait | NodeGoal::Dropped));
        match (&self.followed, &self.state.last_server) {
            (FollowedServer::Starting, _) => true,
            (FollowedServer::Server(followed), LastServer::Running { server }) => {
                is_ours && followed == server
            }
            (FollowedServer::None | FollowedServer::Server(_), _) => false,
        }
    }

    /// Detects a standby that was promoted outside pgtandem. Its log then differs from the primary's under the same
    /// timeline and positions.
    fn check_role(&mut self, view: &LocalView) {
        // During a promotion, a server accepts writes before the promotion is confirmed.
        let is_standby = self.persisted().is_some_and(|persisted| {
            let is_elected = matches!(persisted.assignment.goal, NodeGoal::Primary { .. });
            persisted.admitted.is_some() && !is_elected && persisted.proof == LogProof::Proven
        });
        if is_standby && view.is_writable() {
            self.distrust_log(
                "PostgreSQL was started here as a primary, and this node is not the primary",
            );
        }
    }

    fn distrust_log(&mut self, why: &str) {
        if self.persisted().is_none_or(|persisted| persisted.proof != LogProof::Proven) {
            return;
        }
        tracing::warn!(
            node.id = self.id.0,
            "{why}: the log of node {} must be compared with the primary's before it counts",
            self.id
        );
        let stored = self.persist(|state| {
            if let Some(persisted) = &mut state.persisted {
                persisted.doubt_log();
            }
        });
        if let Err(error) = stored {
            tracing::error!("{error}");
        }
    }

    fn find_server(&self) -> Option<FoundData> {
        let dir = &self.instance.data_dir;
        disk(|| {
            let file = PidFile::read(dir).ok()?;
            let named = file.and_then(|it| Some((it.pid, it.started_at?)));
            let named = named.map(|(pid, started_at)| ServerProcess { pid, started_at });
            if let Some(running) = self.running() {
                // The server may not have written its `postmaster.pid` yet.
                return named.filter(|named| named.pid == running.pid()).map(FoundData::Running);
            }
            let control = ControlFile::read(dir).ok()?.hash;
            Some(FoundData::Stopped { control, crashed: named })
        })
    }

    /// Whether the log of a primary still contains what it had when it was last observed. Anything written after that
    /// is its own, even if the server was started outside pgtandem.
    fn continues_own_log(&self, history: &ServerHistory) -> bool {
        let is_primary = self.persisted().is_some_and(|persisted| persisted.promoted.is_some());
        let known = self.state.landmark.as_ref().filter(|_| is_primary);
        known.is_some_and(|known| {
            disk(|| self.log_hash(history, known.at)).is_some_and(|hash| hash == known.hash)
        })
    }

    /// The latest checkpoint record, by which the log can be recognized.
    fn landmark(&self, history: &ServerHistory) -> Option<LogLandmark> {
        disk(|| {
            let at = ControlFile::read(&self.instance.data_dir).ok()?.checkpoint;
            Some(LogLandmark { at, hash: self.log_hash(history, at)? })
        })
    }

    fn log_hash(&self, history: &ServerHistory, at: Lsn) -> Option<String> {
        let size = self.seen.control.as_ref()?.wal_segment_size;
        let timelines = history.ancestors.iter().map(|it| it.timeline).chain([history.timeline]);
        let dir = self.instance.data_dir.wal_dir();
        timelines.rev().find_map(|timeline| {
            let mut file =
                File::open(dir.join(postgres::segment::name(timeline, at, size))).ok()?;
            file.seek(SeekFrom::Start(at.0.checked_rem(size)?)).ok()?;
            let mut bytes = Vec::new();
            file.take(LANDMARK_BYTES).read_to_end(&mut bytes).ok()?;
            Some(short_hash(&bytes))
        })
    }
}
