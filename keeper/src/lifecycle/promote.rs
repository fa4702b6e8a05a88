//! Promotion: reserves the timeline, ends recovery, and verifies the result.

use super::checkpoint::NO_LIMIT;
use super::skipped::archive_skipped;
use crate::archive::{own_command, queue};
use crate::disk::{disk, disk_in_task};
use crate::error::StepError;
use crate::member::LocalMember;
use crate::pgconfig::settings::subscriptions;
use crate::server::LocalServer;
use fsm::node::LogEnd;
use fsm::node::primary::promotion;
use fsm::node::view::LogEvent;
use postgres::children::{ChildRole, ServerChild};
use postgres::control::ControlData;
use postgres::datadir::DataDir;
use postgres::session::PostgresSession;
use postgres::session::overview::ServerRole;
use postgres::{segment, timelines, wal};
use program::tasks::spawn_to_end;
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::report::PostgresView;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::task::JoinHandle;

/// How long the step polls for the end of recovery. After that the observations do, for as long as it takes.
const POLLED: Duration = Duration::from_millis(500);
/// No event reports it, and writes wait.
const POLL: Duration = Duration::from_millis(3);

/// A checkpoint would slow down the standbys that the first commit waits for. But they may need it, for a rewind. It
/// waits the longer the more it has to write: a second, and another one for so much WAL since the last checkpoint.
const WAL_PER_SECOND: u64 = 256 << 20;
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// No event reports that a standby streams.
const STREAMS_POLL: Duration = Duration::from_millis(50);

/// Whether the control file names the present timeline, which pg_rewind reads from it.
#[derive(Debug, Default)]
pub enum CheckpointState {
    #[default]
    Unknown,
    /// The server has just been promoted.
    Due,
    /// The checkpoint is running.
    Running(JoinHandle<bool>),
    Done,
}

impl CheckpointState {
    /// `pg_rewind` on the former primary needs this checkpoint; clients do not.
    pub async fn begin(&mut self, server: &LocalServer) -> Result<(), StepError> {
        let session = server.connect().await?;
        let positions = server.written().zip(server.control());
        let wal = positions.map_or(0, |(end, control)| end.bytes_since(control.redo));
        let max_wait = Duration::from_secs(1 + wal / WAL_PER_SECOND).min(LONGEST_WAIT);
        *self = Self::Running(spawn_to_end(async move {
            drop(tokio::time::timeout(max_wait, until_commits_flow(&session)).await);
            let written = session.checkpoint(NO_LIMIT).await;
            if let Err(error) = &written {
                tracing::info!("the checkpoint after the promotion was not written: {error}");
            }
            written.is_ok()
        }));
        Ok(())
    }

    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }

    pub async fn is_under_way_or_done(
        &mut self,
        server: &LocalServer,
        postgres: &PostgresView,
    ) -> bool {
        if postgres.in_recovery != Some(false) {
            return false;
        }
        match self {
            Self::Running(task) if task.is_finished() => {
                let done = (&mut *task).await.unwrap_or_default();
                *self = if done { Self::Done } else { Self::Unknown };
                done
            }
            Self::Done | Self::Running(_) => true,
            Self::Due => false,
            Self::Unknown => {
                let control = server.instance().control_data().await.ok();
                let done =
                    control.is_some_and(|control| Some(control.timeline) == postgres.timeline);
                if done {
                    *self = Self::Done;
                }
                done
            }
        }
    }
}

/// The steps after a promotion need new sessions, and only a start creates the socket for them.
pub async fn restart_without_socket(server: &mut LocalServer) -> Result<(), StepError> {
    let Some(postmaster) = server.running() else { return Ok(()) };
    let instance = postmaster.instance();
    let socket = instance.socket_dir.join(format!(".s.PGSQL.{}", instance.port));
    if disk(|| socket.try_exists()).unwrap_or(true) {
        return Ok(());
    }
    tracing::warn!("restarting PostgreSQL before its promotion: {} is gone", socket.display());
    server.stop_immediately().await?;
    Err(StepError::NotYet("the restart"))
}

/// Reserves the timeline (rule 8), requests the promotion and waits for the end of recovery. It needs no SQL: a
/// replayed lock on a catalog ends only with recovery.
pub async fn promote(
    local: &LocalMember,
    server: &mut LocalServer,
    checkpoint: &mut CheckpointState,
    reserved: TimelineId,
) -> Result<(), StepError> {
    let control = server.known_control().await?;
    let instance = server.instance().clone();
    let own = disk(|| -> Result<TimelineId, StepError> {
        let own = timelines::own_history(&instance.data_dir, &control)?;
        timelines::place_placeholders(&instance.data_dir, own.timeline, reserved, &instance.owner)?;
        Ok(own.timeline)
    })?;
    keep_for_archive(local, server, control.wal_segment_size);
    spare_summarizer(server, own, control.wal_segment_size).await;
    remove_unused_segments(server, reserved, control.wal_segment_size);
    server.request_promotion().await?;
    *checkpoint = CheckpointState::Due;
    let ended = async {
        loop {
            let overview = server.open_session()?.overview().await.ok()?;
            if matches!(overview.role, ServerRole::Primary { .. }) {
                return Some(());
            }
            tokio::time::sleep(POLL).await;
        }
    };
    let ended = tokio::time::timeout(POLLED, ended).await.ok().flatten();
    ended.ok_or(StepError::NotYet("the end of recovery"))
}

/// Completes the promotion only after the new timeline is verified: PostgreSQL writes to it, and its history file
/// shows where it starts.
pub async fn confirm_promotion(
    local: &mut LocalMember,
    server: &mut LocalServer,
) -> Result<(), StepError> {
    let timeline = server.session().await?.current_timeline().await?;
    let path = server.instance().data_dir.wal_dir().join(format!("{:08X}.history", timeline.0));
    let history = match disk(|| std::fs::read_to_string(&path)) {
        Ok(content) => ServerHistory::parse(timeline, &content)
            .map_err(|error| StepError::NotSo(error.to_string()))?,
        Err(_) if timeline == TimelineId(1) => ServerHistory { ancestors: Vec::new(), timeline },
        Err(error) => {
            return Err(StepError::NotSo(format!("cannot read {}: {error}", path.display())));
        }
    };
    // The plan has compared the fork too, unless it could not read this file.
    let assignment = local.assignment()?;
    if assignment.lineage.early_fork(&history).is_some_and(|early| early.epoch == assignment.epoch)
    {
        return Err(StepError::NotSo("the promotion has left out WAL".to_owned()));
    }
    subscriptions::disable_after_loss(local, server, &history).await?;
    crate::roles::stand_in::create_roles(local, server).await?;
    archive_skipped(local, server, &history).await?;
    own_command::inherit(local, server, &history).await?;
    local.persist(|state| {
        if let Some(persisted) = &mut state.persisted {
            let assignment = &persisted.assignment;
            let promoted = promotion(&history, &assignment.lineage, assignment.epoch);
            persisted.promoted = Some(promoted);
            persisted.record(LogEvent::Promoted);
        }
    })?;
    Ok(())
}

/// Only this node may have a segment that it did not receive completely, so the archive needs it from here.
fn keep_for_archive(local: &LocalMember, server: &LocalServer, segment_size: u64) {
    if local.config().archive.is_none() {
        return;
    }
    let Some(end) = server.log().end().lsn() else {
        return;
    };
    let before = segment::number(end, segment_size);
    let instance = server.instance();
    let marked = disk(|| queue::ask_about_unmarked(&instance.data_dir, &before, &instance.owner));
    if let Err(error) = marked {
        tracing::warn!("cannot mark the segments that were not received completely: {error}");
    }
}

/// With an archive, a promotion waits for the WAL summarizer, and then renames the last segment of the old timeline to
/// `.partial`. The summarizer may sleep for 30 s, and may later fail for good on the renamed file. PostgreSQL does neither
/// for a segment that counts as archived. The first segment of the new timeline has its records.
async fn spare_summarizer(server: &LocalServer, timeline: TimelineId, segment_size: u64) {
    let (Some(postmaster), Some(end)) = (server.running(), server.log().end().lsn()) else {
        return;
    };
    let instance = server.instance();
    let has_summarizer = disk(|| may_summarize(&instance.data_dir))
        && ServerChild::all(postmaster.pid())
            .await
            .iter()
            .any(|it| it.role == ChildRole::Summarizer);
    if !has_summarizer || end.0 % segment_size == 0 {
        return;
    }
    let last = segment::name(timeline, end, segment_size);
    if let Err(error) = disk(|| queue::leave_out(&instance.data_dir, &last, &instance.owner)) {
        tracing::warn!(
            "the promotion may wait for the WAL summarizer: cannot mark {last}: {error}"
        );
    }
}

/// Before the start of a standby, undoes [`spare_summarizer`] for a promotion that has not happened. Blocks on the disk.
pub(super) fn forget_summarizer(dir: &DataDir, control: &ControlData) -> Result<(), StepError> {
    if !may_summarize(dir) {
        return Ok(());
    }
    queue::take_back_left_out(dir, timelines::own_history(dir, control)?.timeline)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
        .map_err(|error| StepError::NotSo(format!("cannot use pg_wal/archive_status: {error}")))
}

/// PostgreSQL has this directory from version 17 on.
fn may_summarize(dir: &DataDir) -> bool {
    dir.wal_dir().join("summaries").exists()
}

/// If this fails, PostgreSQL does it.
fn remove_unused_segments(server: &LocalServer, reserved: TimelineId, segment_size: u64) {
    let LogEnd::Replayed(end) = server.log().end() else { return };
    match disk(|| wal::unlink_unused(&server.instance().data_dir, end, reserved, segment_size)) {
        Ok(files) => drop(spawn_to_end(async move {
            tokio::time::sleep(LONGEST_WAIT).await;
            disk_in_task(move || drop(files)).await;
        })),
        Err(error) => tracing::info!("cannot remove the unused WAL segments: {error}"),
    }
}

async fn until_commits_flow(session: &PostgresSession) {
    while session.awaited_standbys().await.is_ok_and(|names| !names.is_empty()) {
        tokio::time::sleep(STREAMS_POLL).await;
    }
}
