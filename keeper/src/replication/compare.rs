//! The proof by contents (docs/internals/safety.md, rule 19): compares the local log, which another server may have
//! written to, with the log of the running primary.

use super::confirm::confirm_upstream;
use crate::clock;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use fsm::node::view::LogProof;
use postgres::comparison::{ComparedRange, ComparisonError, LogComparison};
use postgres::control_file::ControlFile;
use postgres::datadir::DataDir;
use postgres::session::PostgresSession;
use shared::history::ServerHistory;
use shared::ids::NodeId;
use shared::lsn::Lsn;

/// How many segments before the last checkpoint's redo point are compared. A clean stop writes its checkpoint exactly
/// there, and a single record with its time is not enough to tell two logs apart.
const SEGMENTS_BEFORE: u64 = 2;
/// How much is compared at least: some pages with commit records, each with its time.
const END_BYTES: u64 = 64 << 10;
/// How much one attempt at the step compares. The next one continues there.
const SLICE_BYTES: u64 = 128 << 20;

/// A comparison that takes several attempts.
#[derive(Debug, Default)]
pub struct ComparisonProgress {
    /// The end of the log that is being compared, and from where on it is the same as the primary's.
    compared: Option<(Lsn, Lsn)>,
}

impl ComparisonProgress {
    pub async fn compare_logs(
        &mut self,
        local: &mut LocalMember,
        server: &mut LocalServer,
        with: NodeId,
    ) -> Result<(), StepError> {
        let upstream = confirm_upstream(local, with).await?;
        let began = clock::now();
        let control = server.instance().control_data().await?;
        let own = postgres::timelines::own_history(&server.instance().data_dir, &control)?;
        let end = end_of_log(server).await?.ok_or(StepError::NotYet("the end of the local log"))?;
        let lineage = &local.assignment()?.lineage;
        let position = lineage.position(&own, end);
        let shared = position.map(|position| lineage.shared_part(position).lsn);
        let other = history_of(local, &upstream).await?;
        let redo = disk(|| ControlFile::read(&server.instance().data_dir));
        let redo = redo.map_err(|error| StepError::NotSo(error.to_string()))?.redo;
        let outcome = match shared {
            // The primary must still have this segment, so this is a different log.
            Some(to) if upstream.flush_lsn().await? >= to => {
                let logs = ((&server.instance().data_dir, &own), (&upstream, &other));
                let (redo, size) = (redo.min(to), control.wal_segment_size);
                // From the end backwards: logs that differ do so there.
                let known = self.compared.filter(|(of, _)| *of == to);
                let upto = known.map_or(to, |(_, from)| from);
                let from = Lsn(upto.0.saturating_sub(SLICE_BYTES));
                let compared = if from > redo {
                    ComparedRange { from, to: upto, segment_size: size }
                        .compare(logs.0, logs.1)
                        .await
                } else {
                    compare(logs, redo, upto, size).await
                };
                let failed = |error: ComparisonError| StepError::NotSo(error.to_string());
                let compared = compared.map_err(failed)?;
                if from > redo && compared == LogComparison::Same {
                    self.compared = Some((to, from));
                    return Err(StepError::NotYet("the rest of the comparison"));
                }
                match compared {
                    // A slot keeps the end of this log on the primary, but not the WAL since its redo point.
                    LogComparison::Missing(_) => {
                        end_range(to, size).compare(logs.0, logs.1).await.map_err(failed)?
                    }
                    LogComparison::Same | LogComparison::Different(_) => compared,
                }
            }
            Some(_) | None => LogComparison::Different(end),
        };
        let ms = clock::now().since(began);
        match outcome {
            LogComparison::Same => {
                tracing::info!(
                    duration_ms = ms,
                    "the log matches the primary's up to its end, {end}"
                );
                Ok(local.persist(|state| {
                    if let Some((persisted, end)) = state.persisted.as_mut().zip(position) {
                        persisted.prove_log(end);
                    }
                })?)
            }
            LogComparison::Different(at) | LogComparison::Missing(at) => {
                tracing::warn!(
                    node.id = local.id().0,
                    "the log of node {} differs from the primary's from {at}, or one of them no longer has that part: making a new copy",
                    local.id()
                );
                local.set_proof(LogProof::Refuted)
            }
        }
    }
}

/// Whether the upstream has the end of this log. The upstream may have been reset to an older state and then have
/// written other records at the same positions. Only the primary can refute a log that was proved before: if a
/// standby differs, the standby may be the wrong one.
pub(super) async fn check_end_of_log(
    local: &mut LocalMember,
    server: &mut LocalServer,
    upstream: &PostgresSession,
) -> Result<(), StepError> {
    let control = server.known_control().await?;
    let own = postgres::timelines::own_history(&server.instance().data_dir, &control)?;
    let end = end_of_log(server).await?.ok_or(StepError::NotYet("the end of the local log"))?;
    let theirs = if local.follows_standby()? {
        upstream.replayed().await?.unwrap_or_default()
    } else {
        let flushed = upstream.flush_lsn().await?;
        if flushed < end {
            let found = format!("the primary's log ends at {flushed}, before this node's, {end}");
            return contradict(local, found);
        }
        flushed
    };
    let other = history_of(local, upstream).await?;
    let to = end.min(theirs);
    let range = end_range(to, control.wal_segment_size);
    let logs = ((&server.instance().data_dir, &own), (upstream, &other));
    let compared = range.compare(logs.0, logs.1).await;
    // The upstream can send all WAL from the start of a segment and have nothing before it.
    let is_at_start = to.0.checked_rem(control.wal_segment_size) == Some(0);
    let is_restored = local.persisted().is_some_and(|persisted| persisted.restored);
    let difference = match compared.map_err(|error| StepError::NotSo(error.to_string()))? {
        LogComparison::Same => return Ok(()),
        // Streaming needs this segment, so this node first gets the WAL or a new copy.
        LogComparison::Missing(_) if !is_at_start => return Ok(()),
        LogComparison::Missing(at) => format!("the upstream has no WAL from {at} to compare"),
        // A timeline from an archive may be that of a promotion by hand. Any other log came from a primary.
        LogComparison::Different(at) if !local.follows_standby()? && !is_restored => {
            return contradict(local, format!("the primary has other records from {at}"));
        }
        LogComparison::Different(at) => format!("the upstream has different records from {at}"),
    };
    if local.follows_standby()? {
        return Err(StepError::NotSo(difference));
    }
    local.set_proof(LogProof::Refuted)?;
    Err(StepError::NotSo(format!("{difference}: this node needs a new copy")))
}

fn end_range(to: Lsn, segment_size: u64) -> ComparedRange {
    ComparedRange { from: Lsn(to.0.saturating_sub(END_BYTES)), to, segment_size }
}

/// The log is kept until an operator decides (C40). One from an archive is compared when the primary has passed it.
fn contradict(local: &mut LocalMember, found: String) -> Result<(), StepError> {
    if local.persisted().is_some_and(|persisted| persisted.restored) {
        return Err(StepError::NotSo(found));
    }
    tracing::warn!("{found}");
    local.set_proof(LogProof::Contradicted)?;
    Err(StepError::NotYet("an operator"))
}

pub(super) async fn history_of(
    local: &LocalMember,
    upstream: &PostgresSession,
) -> Result<ServerHistory, StepError> {
    let assignment = local.assignment()?;
    // A standby has confirmed that it streams the timeline of the epoch; it cannot confirm more.
    let streamed = assignment.lineage.entry(assignment.epoch).map(|entry| entry.timeline);
    let timeline = match streamed {
        Some(timeline) if matches!(local.follows_standby(), Ok(true)) => timeline,
        Some(_) | None => upstream.current_timeline().await?,
    };
    let file = upstream.history_file(timeline).await?;
    ServerHistory::parse(timeline, &String::from_utf8_lossy(&file))
        .map_err(|error| StepError::NotSo(error.to_string()))
}

/// The established end of the log, or the present one of a standby that has an upstream.
async fn end_of_log(server: &mut LocalServer) -> Result<Option<Lsn>, StepError> {
    if let Some(end) = server.log().end().lsn() {
        return Ok(Some(end));
    }
    let recovery = server.session().await?.recovery().await?;
    Ok(recovery.receive_lsn.max(recovery.replay_lsn))
}

/// The local log on disk, and the log of the primary.
type ComparedLogs<'a> =
    ((&'a DataDir, &'a ServerHistory), (&'a PostgresSession, &'a ServerHistory));

/// Compares all WAL that recovery would need, and some older WAL if it exists.
async fn compare(
    (own, other): ComparedLogs<'_>,
    redo: Lsn,
    to: Lsn,
    segment_size: u64,
) -> Result<LogComparison, ComparisonError> {
    let begin = Lsn(redo.0 - redo.0.checked_rem(segment_size).unwrap_or_default());
    let needed = ComparedRange { from: begin, to, segment_size };
    let outcome = needed.compare(own, other).await?;
    if outcome != LogComparison::Same {
        return Ok(outcome);
    }
    let mut end = begin;
    for _ in 0..SEGMENTS_BEFORE {
        let from = Lsn(end.0.saturating_sub(segment_size));
        let before = ComparedRange { from, to: end, segment_size };
        match before.compare(own, other).await? {
            LogComparison::Same => end = from,
            LogComparison::Missing(_) => break,
            LogComparison::Different(at) => return Ok(LogComparison::Different(at)),
        }
    }
    Ok(LogComparison::Same)
}
