//! Whether the archive has the next WAL for this node. Only the answers to PostgreSQL's own `restore_command`
//! requests count. The wait event of a seal is of no use here: if the requests take longer than
//! `wal_retrieve_retry_interval`, PostgreSQL never waits.

use crate::archive::FetchedSegments;
use crate::clock;
use crate::node::LocalNode;
use fsm::Millis;
use fsm::node::{ArchiveState, ManagedFile, ServerState};
use shared::lsn::Lsn;

/// A server that has not reached consistency requests the same WAL repeatedly. After this time the archive counts as
/// exhausted.
const LAST_HOPE_MS: u64 = 10_000;
/// The same limit if the archive fails and cannot answer.
const TROUBLE_MS: u64 = 60_000;
/// How often a server must run out of WAL at one position. The first time, it may find a new timeline and continue.
const DEAD_ENDS: u64 = 2;

/// Progress of restoring WAL from the archive.
#[derive(Clone, Copy, Debug)]
pub struct ArchiveFetch {
    since: Millis,
    /// The number of restored segments.
    delivered: u64,
    /// The end of the log, and the number of dead ends when it was reached.
    end: (Option<Lsn>, u64),
}

impl LocalNode {
    /// The state of the archive for this node.
    pub(crate) fn look_at_archive(
        &mut self,
        file: &ManagedFile,
        server: Option<&ServerState>,
        fetched: Option<FetchedSegments>,
    ) -> ArchiveState {
        let Some(fetched) = fetched else { return ArchiveState::None };
        let end = server.and_then(|server| server.end);
        if !file.restore {
            self.seen.fetching = None;
            let known = end.is_some() && self.asked >= end;
            return if known { ArchiveState::Exhausted } else { ArchiveState::Unasked };
        }
        let now = clock::now();
        let (delivered, reached) = (fetched.delivered, (end, fetched.dead_ends));
        let before = self.seen.fetching;
        let since = before.map_or(now, |it| it.since);
        let stands = before.filter(|it| it.end.0 == end);
        let reached = stands.map_or(reached, |it| it.end);
        self.seen.fetching = Some(ArchiveFetch { since, delivered, end: reached });
        if stands.is_none_or(|it| it.delivered != delivered) || fetched.busy {
            // A server that neither replays nor requests anything is restarted after a while.
            self.seen.replay.expect_progress();
        }
        let refused_at = fetched.no_at.filter(|at| *at >= since);
        let nothing_for = refused_at.and(fetched.no_since).map(|at| now.since(at.max(since)));
        let (is_idle, patience) = match server {
            Some(_) => (fetched.dead_ends >= reached.1 + DEAD_ENDS, 0),
            None => (!fetched.busy, LAST_HOPE_MS),
        };
        let patience = if fetched.fails { TROUBLE_MS } else { patience };
        if !is_idle || nothing_for.is_none_or(|ms| ms < patience) {
            return ArchiveState::Unasked;
        }
        self.asked = end;
        ArchiveState::Exhausted
    }

    /// Called when the node streams: the method by which its data was made has worked.
    pub(crate) fn leads_somewhere(&mut self) {
        if self.state.made_by.is_some()
            && let Err(error) = self.persist(|state| state.made_by = None)
        {
            tracing::warn!("{error}");
        }
    }
}
