//! Promotion: reserves the timeline, ends recovery, and verifies the result.

use super::StepError;
use crate::archive::queue;
use crate::node::{CheckpointState, LocalNode, disk};
use fsm::node::primary::promotion;
use fsm::node::view::LogProof;
use postgres::session::overview::ServerRole;
use postgres::{segment, timelines};
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use std::time::Duration;

/// How long the step polls for the end of recovery. After that the looks do, for as long as it takes.
const POLLED: Duration = Duration::from_secs(2);
/// No event reports it, and writes wait.
const LOOK_AGAIN: Duration = Duration::from_millis(3);

impl LocalNode {
    /// Reserves the timeline (rule 8), requests the promotion and waits for the end of recovery. It needs no SQL: a
    /// replayed lock on a catalog ends only with recovery.
    pub(super) async fn promote(&mut self, reserved: TimelineId) -> Result<(), StepError> {
        let control = self.known_control().await?;
        let instance = self.instance.clone();
        disk(|| -> Result<(), StepError> {
            let own = timelines::own_history(&instance.data_dir, &control)?;
            timelines::place_placeholders(
                &instance.data_dir,
                own.timeline,
                reserved,
                &instance.owner,
            )?;
            Ok(())
        })?;
        self.keep_for_archive(control.wal_segment_size);
        let postmaster = self.running().ok_or(StepError::NotYet("a running standby"))?;
        postmaster.promote().await?;
        self.seen.promoting = true;
        self.seen.sync = fsm::node::SyncProgress::Unknown;
        self.seen.checkpoint = CheckpointState::Due;
        let ended = async {
            loop {
                let overview = self.session.as_ref()?.overview().await.ok()?;
                if matches!(overview.role, ServerRole::Primary { .. }) {
                    return Some(());
                }
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        };
        let ended = tokio::time::timeout(POLLED, ended).await.ok().flatten();
        ended.ok_or(StepError::NotYet("the end of recovery"))
    }

    /// Only this node may have a segment that it did not receive completely, so the archive needs it from here.
    fn keep_for_archive(&self, segment_size: u64) {
        let Some(end) = self.seen.log.end().lsn().filter(|_| self.config.archive.is_some()) else {
            return;
        };
        let before = segment::number(end, segment_size);
        let instance = &self.instance;
        let marked =
            disk(|| queue::ask_about_unmarked(&instance.data_dir, Some(&before), &instance.owner));
        if let Err(error) = marked {
            tracing::warn!("cannot mark the segments that were not received completely: {error}");
        }
    }

    /// Completes the promotion only after the new timeline is verified: PostgreSQL writes to it, and its history file
    /// shows where it starts.
    pub(super) async fn confirm_promotion(&mut self) -> Result<(), StepError> {
        let timeline = self.session().await?.current_timeline().await?;
        let path = self.instance.data_dir.wal_dir().join(format!("{:08X}.history", timeline.0));
        let history = match disk(|| std::fs::read_to_string(&path)) {
            Ok(content) => ServerHistory::parse(timeline, &content)
                .map_err(|error| StepError::NotSo(error.to_string()))?,
            Err(_) if timeline == TimelineId(1) => {
                ServerHistory { ancestors: Vec::new(), timeline }
            }
            Err(error) => {
                return Err(StepError::NotSo(format!("cannot read {}: {error}", path.display())));
            }
        };
        self.archive_skipped(&history).await?;
        self.persist(|state| {
            if let Some(persisted) = &mut state.persisted {
                let assignment = &persisted.assignment;
                let promoted = promotion(&history, &assignment.lineage, assignment.epoch);
                persisted.promoted = Some(promoted);
                persisted.admitted = None;
                persisted.proof = LogProof::Proven;
            }
        })?;
        Ok(())
    }
}
