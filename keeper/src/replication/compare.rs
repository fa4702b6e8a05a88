//! The proof by contents (docs/internals/safety.md, rule 19): compares the local log, which another server may have
//! written to, with the log of the running primary.
//!
//! - A log is proved if it was copied from the primary. It is also proved if every byte of WAL that both nodes still
//!   have, from the node's last redo point to its end, is the same on the primary of the epoch, which must have at
//!   least the last 64 KB. Each commit record contains its time, so equal bytes were written by one server. WAL after a
//!   fork cannot be compared, so such a log has no position until it was rewound.
//! - At each admission (rule 10) the last 64 KB of the log are compared with the upstream's. The upstream may have been
//!   set back unnoticed, and have written other records since. A standby does not follow a running primary whose log
//!   ends before its own. If the upstream no longer has the end of the log, nothing is proved and the node cannot
//!   connect; replication slots therefore keep the last byte that each node has.
//! - Only the primary can refute a log. If the end of a log differs from that of a standby, the standby may be the
//!   wrong one, so the node returns to the primary and is compared there.

use super::confirm::confirm_upstream;
use crate::clock;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use fsm::node::view::{LogDifference, LogEvent, LogProof};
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
        let UpstreamLog { history: other, end: flushed, .. } =
            UpstreamLog::query(local, &upstream).await?;
        let lineage = &local.assignment()?.lineage;
        let Some(position) = lineage.position(&own, end) else {
            let is_ancestor =
                other.ancestors.iter().any(|it| it.timeline == own.timeline && end <= it.end);
            let how = if is_ancestor { LogDifference::Unknown } else { LogDifference::Longer };
            return differs(local, how, "its timeline is not the cluster's");
        };
        let to = lineage.shared_part(position).lsn;
        let redo = disk(|| ControlFile::read(&server.instance().data_dir));
        let redo = redo.map_err(|error| StepError::NotSo(error.to_string()))?.redo;
        if flushed < to {
            return differs(
                local,
                LogDifference::Longer,
                &format!("the primary's ends before {to}"),
            );
        }
        let logs = ((&server.instance().data_dir, &own), (&upstream, &other));
        let (redo, size) = (redo.min(to), control.wal_segment_size);
        // From the end backwards: logs that differ do so there.
        let known = self.compared.filter(|(of, _)| *of == to);
        let upto = known.map_or(to, |(_, from)| from);
        let from = Lsn(upto.0.saturating_sub(SLICE_BYTES));
        let compared = if from > redo {
            ComparedRange { from, to: upto, segment_size: size }.compare(logs.0, logs.1).await
        } else {
            compare(logs, redo, upto, size).await
        };
        let failed = |error: ComparisonError| StepError::NotSo(error.to_string());
        let mut compared = compared.map_err(failed)?;
        if from > redo && compared == LogComparison::Same {
            self.compared = Some((to, from));
            return Err(StepError::NotYet("the rest of the comparison"));
        }
        // A slot keeps the end of this log on the primary, but not the WAL since its redo point.
        if matches!(compared, LogComparison::Missing(_)) {
            compared = end_range(to, size).compare(logs.0, logs.1).await.map_err(failed)?;
        }
        check_same(local, compared)?;
        let ms = clock::now().since(began);
        tracing::info!(duration_ms = ms, "the log matches the primary's up to its end, {end}");
        local.record(LogEvent::Matched(position))
    }
}

/// Whether the upstream has the end of this log. The upstream may have been reset to an older state and then have
/// written other records at the same positions.
pub(super) async fn check_end_of_log(
    local: &mut LocalMember,
    server: &mut LocalServer,
    upstream: &PostgresSession,
    theirs: &UpstreamLog,
) -> Result<(), StepError> {
    let control = server.known_control().await?;
    let own = postgres::timelines::own_history(&server.instance().data_dir, &control)?;
    let end = end_of_log(server).await?.ok_or(StepError::NotYet("the end of the local log"))?;
    if theirs.end < end && !local.follows_standby()? {
        // A standby that streams may have got further since the primary's answer.
        let flushed = upstream.flush_lsn().await?;
        if flushed < end {
            let found = format!("the primary's log ends at {flushed}, before this node's, {end}");
            return differs(local, LogDifference::Longer, &found);
        }
    }
    let to = if local.follows_standby()? { end.min(theirs.end) } else { end };
    let range = end_range(to, control.wal_segment_size);
    let logs = ((&server.instance().data_dir, &own), (upstream, &theirs.history));
    let compared = range.compare(logs.0, logs.1).await;
    // The upstream can send all WAL from the start of a segment and have nothing before it.
    let is_at_start = to.0.checked_rem(control.wal_segment_size) == Some(0);
    let compared = compared.map_err(|error| StepError::NotSo(error.to_string()))?;
    // Streaming needs this segment, so this node first gets the WAL or a new copy.
    if matches!(compared, LogComparison::Missing(_)) && !is_at_start {
        return Ok(());
    }
    check_same(local, compared)
}

fn end_range(to: Lsn, segment_size: u64) -> ComparedRange {
    ComparedRange { from: Lsn(to.0.saturating_sub(END_BYTES)), to, segment_size }
}

fn check_same(local: &mut LocalMember, compared: LogComparison) -> Result<(), StepError> {
    let (how, found) = match compared {
        LogComparison::Same => return Ok(()),
        LogComparison::Different(at) => {
            (LogDifference::OtherRecords, format!("the upstream has different records from {at}"))
        }
        LogComparison::Missing(at) => {
            (LogDifference::Unknown, format!("one of them has no WAL from {at} to compare"))
        }
    };
    differs(local, how, &found)
}

/// Always fails the step. The next plan follows from what the difference means.
fn differs(local: &mut LocalMember, how: LogDifference, found: &str) -> Result<(), StepError> {
    local.record(LogEvent::Differed(how))?;
    if local.persisted().is_some_and(|it| it.log.proof() == LogProof::Proven) {
        return Err(StepError::NotSo(found.to_owned()));
    }
    tracing::warn!(
        node.id = local.id().0,
        "the log of node {} differs from the primary's: {found}",
        local.id()
    );
    Err(StepError::NotYet("a new copy, or an operator"))
}

/// The log of an upstream that has confirmed the timeline of the assigned epoch.
#[derive(Debug)]
pub(super) struct UpstreamLog {
    /// What a primary has flushed, or a standby has replayed.
    end: Lsn,
    pub(super) history: ServerHistory,
    pub(super) history_text: String,
}

impl UpstreamLog {
    pub(super) async fn query(
        local: &LocalMember,
        upstream: &PostgresSession,
    ) -> Result<Self, StepError> {
        let (assignment, is_standby) = (local.assignment()?, local.follows_standby()?);
        let entry = assignment.lineage.entry(assignment.epoch);
        let timeline = entry.ok_or(StepError::NotYet("the timeline of the epoch"))?.timeline;
        let end = async {
            if is_standby {
                Ok(upstream.replayed().await?.unwrap_or_default())
            } else {
                upstream.flush_lsn().await
            }
        };
        let (end, file) = tokio::try_join!(end, upstream.history_file(timeline))?;
        let history_text = String::from_utf8_lossy(&file).into_owned();
        let history = ServerHistory::parse(timeline, &history_text)
            .map_err(|error| StepError::NotSo(error.to_string()))?;
        Ok(Self { end, history, history_text })
    }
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
