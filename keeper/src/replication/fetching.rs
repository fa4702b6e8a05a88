//! Whether the archive has the next WAL for this node. Only the answers to PostgreSQL's own `restore_command`
//! requests count. The wait event of a seal is of no use here: if the requests take longer than
//! `wal_retrieve_retry_interval`, PostgreSQL never waits.

use crate::archive::FetchedSegments;
use crate::clock;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::pgconfig::ServerConfiguration;
use crate::scope::ScopedValue;
use crate::server::{LocalServer, ServerScopes};
use fsm::Millis;
use fsm::node::view::LogEvent;
use fsm::node::{ArchiveState, ManagedFile, ServerState};
use shared::lsn::Lsn;

/// A server that has not reached consistency requests the same WAL repeatedly. After this time the archive counts as
/// exhausted.
const INCONSISTENT_MS: u64 = 10_000;
/// The same limit if the archive fails and cannot answer.
const FAILING_MS: u64 = 60_000;
/// How often a server must run out of WAL at one position. The first time, it may find a new timeline and continue.
const DEAD_ENDS: u64 = 2;

/// Progress of restoring WAL from the archive.
#[derive(Clone, Copy, Debug)]
struct ArchiveFetch {
    since: Millis,
    /// The number of restored segments.
    delivered: u64,
    /// The end of the log, and the number of dead ends when it was reached.
    end: (Option<Lsn>, u64),
}

#[derive(Debug)]
pub struct ArchiveReplay {
    /// Set while WAL is restored from the archive.
    fetching: ScopedValue<Option<ArchiveFetch>>,
    /// The end of the log at the time when the archive had no more WAL for it.
    exhausted_at: ScopedValue<Option<Lsn>>,
}

impl ArchiveReplay {
    pub fn new(scopes: &ServerScopes) -> Self {
        Self { fetching: scopes.configuration.value(), exhausted_at: scopes.data.value() }
    }

    /// The state of the archive for this node.
    pub fn observe(
        &mut self,
        server: &mut LocalServer,
        file: &ManagedFile,
        state: Option<&ServerState>,
        fetched: Option<FetchedSegments>,
    ) -> ArchiveState {
        let Some(fetched) = fetched else { return ArchiveState::None };
        let end = state.and_then(|state| state.end);
        if !file.restore {
            *self.fetching = None;
            let known = end.is_some() && *self.exhausted_at >= end;
            return if known { ArchiveState::Exhausted } else { ArchiveState::Unasked };
        }
        let now = clock::now();
        let (delivered, reached) = (fetched.delivered, (end, fetched.dead_ends));
        let before = *self.fetching;
        let since = before.map_or(now, |it| it.since);
        let stands = before.filter(|it| it.end.0 == end);
        let reached = stands.map_or(reached, |it| it.end);
        *self.fetching = Some(ArchiveFetch { since, delivered, end: reached });
        if stands.is_none_or(|it| it.delivered != delivered) || fetched.busy {
            // A server that neither replays nor requests anything is restarted after a while.
            server.expect_replay();
        }
        let refused_at = fetched.no_at.filter(|at| *at >= since);
        let nothing_for = refused_at.and(fetched.no_since).map(|at| now.since(at.max(since)));
        let (is_idle, max_wait) = match state {
            Some(_) => (fetched.dead_ends >= reached.1 + DEAD_ENDS, 0),
            None => (!fetched.busy, INCONSISTENT_MS),
        };
        let max_wait = if fetched.fails { FAILING_MS } else { max_wait };
        if !is_idle || nothing_for.is_none_or(|ms| ms < max_wait) {
            return ArchiveState::Unasked;
        }
        *self.exhausted_at = end;
        ArchiveState::Exhausted
    }
}

/// Restores WAL from the archive that the upstream no longer has.
pub async fn catch_up(
    local: &mut LocalMember,
    server: &mut LocalServer,
    pgconfig: &mut ServerConfiguration,
) -> Result<(), StepError> {
    local.record(LogEvent::Restored)?;
    pgconfig.configure(local, server, &ManagedFile::RESTORING).await
}
