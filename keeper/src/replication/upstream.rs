//! Whether the upstream still has what this node needs to stream: the next WAL, and the admission slot. PostgreSQL
//! reports a lack of either only in its log, and retries forever. If it has both: whether its commits wait for this node.
//!
//! The queries run in the background, so that an upstream that does not answer delays nothing else.

use crate::clock;
use crate::disk::disk;
use crate::limits::SQL_LIMIT;
use crate::member::LocalMember;
use crate::server::LocalServer;
use crate::server::observe::ServerFacts;
use fsm::Millis;
use fsm::node::view::UpstreamMissing;
use fsm::node::{ConfiguredUpstream, ManagedFile, PostmasterState, ServerFault};
use postgres::instance::ServerInstance;
use postgres::session::PostgresSession;
use postgres::timelines::skipped::SkippedTimelines;
use postgres::wal::WalFiles;
use postgres::{backup_label, segment, timelines};
use program::tasks::{OwnedTask, spawn_owned};
use shared::history::ServerHistory;
use shared::lsn::Lsn;
use shared::upgrade::is_other_release;

/// No query is sent to the upstream if a stream starts within this time, or has lasted this long. If the next WAL is
/// missing, the upstream accepts the stream and ends it with its first message.
const TIMEOUT_MS: u64 = 1000;

/// A standby that does not accept connections yet may replay for a long time without its upstream.
const STARTING_TIMEOUT_MS: u64 = 5000;

/// The subject of the warning from which a full primary learns that it has to make room.
const FULL: &str = "full upstream";

/// A query to an upstream that sends no WAL.
#[derive(Debug)]
struct UpstreamQuestion {
    upstream: ConfiguredUpstream,
    /// The end of the local log; `None` until the server accepts connections.
    end: Option<Lsn>,
    since: Millis,
    /// Since when a stream is present again.
    streams_since: Option<Millis>,
    task: Option<OwnedTask<Option<UpstreamAnswer>>>,
    answer: UpstreamAnswer,
    /// How often the upstream has lacked nothing.
    denials: u32,
}

/// What the upstream lacks, if it lacks anything.
type UpstreamAnswer = Option<UpstreamMissing>;

/// Whether the upstream has all that this node needs. That can change, so it is queried again.
fn has_all(answer: UpstreamAnswer) -> bool {
    matches!(answer, None | Some(UpstreamMissing::Stream))
}

impl UpstreamQuestion {
    fn new(upstream: ConfiguredUpstream, end: Option<Lsn>, since: Millis) -> Self {
        Self { upstream, end, since, streams_since: None, task: None, answer: None, denials: 0 }
    }

    /// Whether the upstream has had all that this node needs for some seconds.
    fn is_unexplained(&self) -> bool {
        self.denials >= 3 && self.streams_since.is_none()
    }

    /// The query after a stream was seen: `None` if the stream lasts.
    fn beside_a_stream(mut self, now: Millis) -> Option<Self> {
        let since = *self.streams_since.get_or_insert(now);
        (now.since(since) < TIMEOUT_MS).then_some(self)
    }
}

#[derive(Debug, Default)]
pub struct UpstreamWatch {
    question: Option<UpstreamQuestion>,
}

impl UpstreamWatch {
    /// What the upstream is known to lack.
    pub async fn observe(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        file: &ManagedFile,
        facts: &ServerFacts,
    ) -> Option<UpstreamMissing> {
        if self.question.is_none() {
            local.notices().clear(FULL);
        }
        let (process, state) = (facts.process, facts.state.as_ref());
        let end = state.filter(|state| state.in_recovery).and_then(|state| state.end);
        let starts = state.is_none() && process != PostmasterState::Stopped;
        let (Some(upstream), true) = (&file.upstream, starts || end.is_some()) else {
            self.question = None;
            return None;
        };
        let now = clock::now();
        let same = |q: &UpstreamQuestion| q.upstream == *upstream && q.end == end;
        let before = self.question.take().filter(same);
        if state.is_some_and(|state| state.streaming) {
            self.question = before.and_then(|question| question.beside_a_stream(now));
            return None;
        }
        let max_wait = if starts { STARTING_TIMEOUT_MS } else { TIMEOUT_MS };
        let mut question =
            before.unwrap_or_else(|| UpstreamQuestion::new(upstream.clone(), end, now));
        question.streams_since = None;
        if let Some(task) = question.task.take_if(|task| task.is_finished()) {
            // A failed query must not change anything.
            let answer = task.await.ok().flatten();
            question.denials += u32::from(answer.is_some_and(has_all));
            question.answer = answer.flatten();
            question.since = now;
        }
        if question.task.is_none()
            && has_all(question.answer)
            && now.since(question.since) >= max_wait
        {
            question.task = ask_upstream(local, server, upstream, end);
        }
        let answer = question.answer;
        self.question = Some(question);
        answer
    }

    /// Detects a standby that cannot stream since another minor release was installed. PostgreSQL loads the library of
    /// its WAL receiver for each connection, and that may need symbols which the running server lacks.
    pub fn detect_replaced_programs(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        running: Option<&str>,
    ) {
        let could_stream = |it: &UpstreamQuestion| it.denials > 0 && it.streams_since.is_none();
        // PostgreSQL connects only after it has replayed its log.
        if self.question.as_ref().is_some_and(could_stream)
            && server.replay().backlog.is_none_or(|backlog| !backlog.is_notable())
            && let Some((running, installed)) = running.zip(server.installed())
            && is_other_release(running, &installed.to_string())
            && server.record_fault(local, ServerFault::ReplacedPrograms)
        {
            tracing::warn!(
                node.id = local.id().0,
                "restarting PostgreSQL: it does not stream, and {installed} was installed since its start"
            );
            self.question = None;
        }
    }

    /// Detects a standby that may wait for a timeline that its upstream does not have. Its next start removes the cause.
    pub async fn detect_skipped_timeline(
        &self,
        local: &LocalMember,
        server: &mut LocalServer,
        has_receiver: bool,
    ) {
        // Beside the keeper's receiver, PostgreSQL has no upstream that could be queried.
        let is_held =
            has_receiver && server.replay().backlog.is_some() && server.replay().has_stood_still();
        if (is_held || self.question.as_ref().is_some_and(UpstreamQuestion::is_unexplained))
            && let Ok(control) = server.known_control().await
            && disk(|| SkippedTimelines::find(&server.instance().data_dir, &control)).is_some()
            && server.record_fault(local, ServerFault::SkippedTimeline)
        {
            tracing::warn!(
                node.id = local.id().0,
                "restarting PostgreSQL: it does not stream, and may wait for a skipped timeline"
            );
        }
    }
}

fn ask_upstream(
    local: &LocalMember,
    server: &LocalServer,
    upstream: &ConfiguredUpstream,
    end: Option<Lsn>,
) -> Option<OwnedTask<Option<UpstreamAnswer>>> {
    let (node, slot) = match upstream {
        ConfiguredUpstream::Member { node, admission } => {
            (*node, Some(local.id().admission_slot(*admission)))
        }
        ConfiguredUpstream::Fetch { node } => (*node, None),
    };
    let member = local.persisted()?.assignment.member(node)?;
    let target = local.replicator_at(member);
    let (instance, name) = (server.instance().clone(), local.id().application_name());
    let notices = local.notices().clone();
    Some(spawn_owned(async move {
        let end = match end {
            Some(end) => end,
            None => first_missing(&instance).await?,
        };
        let login = PostgresSession::connect(&target, SQL_LIMIT).await;
        match &login {
            Err(error) if error.is_full() => notices.warn(FULL, error.to_string()),
            Ok(_) | Err(_) => notices.clear(FULL),
        }
        let session = login.ok()?;
        if !session.keeps_wal_from(end).await.ok()? {
            return Some(Some(UpstreamMissing::Wal));
        }
        let Some(slot) = slot else { return Some(None) };
        let slots = session.slots().await.ok()?;
        Some(match slots.into_iter().find(|own| own.name == slot) {
            Some(own) if own.is_lost() => Some(UpstreamMissing::Wal),
            Some(_) => {
                let awaited = session.awaited_standbys().await.ok()?;
                awaited.contains(&name).then_some(UpstreamMissing::Stream)
            }
            None => Some(UpstreamMissing::Slot),
        })
    }))
}

/// The position that a server without connections will finally request from its upstream: the end of the contiguous
/// WAL after the last checkpoint.
async fn first_missing(instance: &ServerInstance) -> Option<Lsn> {
    let control = instance.control_data().await.ok()?;
    let dir = instance.data_dir.clone();
    let observed = move || {
        let history = timelines::own_history(&dir, &control).ok()?;
        let exists = |name: &str| dir.path().join("pg_wal").join(name).exists();
        let redo = backup_label::read(&dir).map_or(control.redo, |label| label.redo);
        let end = end_of_files(exists, &history, redo, control.wal_segment_size);
        // After a rewind, the first segment of a timeline may have nothing after the fork.
        let files = WalFiles { dir: &dir, control: &control, history: &history };
        let forks = history.ancestors.iter().map(|parent| parent.end);
        let mut forks = forks.filter(|fork| (redo..end).contains(fork));
        Some(forks.find_map(|fork| files.end_near(fork).ok()?).map_or(end, |log| log.end))
    };
    tokio::task::spawn_blocking(observed).await.ok()?
}

fn end_of_files(
    exists: impl Fn(&str) -> bool,
    history: &ServerHistory,
    redo: Lsn,
    segment_size: u64,
) -> Lsn {
    let mut begin = Lsn(redo.0 - redo.0.checked_rem(segment_size).unwrap_or_default());
    loop {
        let end = Lsn(begin.0.saturating_add(segment_size));
        // The segment in which a timeline starts exists once per timeline, and the older one ends early.
        let name = segment::name(history.timeline_at(end), begin, segment_size);
        if end == begin || !exists(&name) {
            return begin;
        }
        begin = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::ids::{NodeId, TimelineId};

    #[test]
    fn the_first_missing_position_follows_the_last_file() {
        let size = 16 * 1024 * 1024;
        let at = |segment: u64| Lsn(segment * size);
        // Timeline 1 ends in the third segment.
        let history =
            ServerHistory::parse(TimelineId(5), "1\t0/3000100\tno recovery target\n").unwrap();
        let end = |files: &[&str]| {
            end_of_files(|name| files.contains(&name), &history, Lsn(at(2).0 + 100), size)
        };
        let (second, old, new) =
            ("000000010000000000000002", "000000010000000000000003", "000000050000000000000003");
        assert_eq!(end(&[]), at(2));
        assert_eq!(end(&[second, old]), at(3), "what the old timeline wrote of it is not all");
        assert_eq!(end(&[second, old, new]), at(4));
    }

    #[test]
    fn only_a_lasting_stream_ends_the_query() {
        let at = |ms| Millis(ms);
        let asked = UpstreamQuestion::new(
            ConfiguredUpstream::Fetch { node: NodeId(1) },
            Some(Lsn(7)),
            at(0),
        );
        let asked = asked.beside_a_stream(at(500)).unwrap();
        let asked = asked.beside_a_stream(at(1400)).unwrap();
        assert_eq!(asked.since, at(0), "its patience goes on");
        assert!(asked.beside_a_stream(at(1500)).is_none());
    }
}
