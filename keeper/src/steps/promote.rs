//! Promotion: reserves the timeline, ends recovery, verifies the result, and writes a checkpoint.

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
use tokio::time::Instant;

/// Recovery ends after the startup process has replayed the local WAL.
pub(super) const PROMOTE_LIMIT: Duration = Duration::from_mins(1);
/// The checkpoint may have many dirty pages to write.
pub(super) const CHECKPOINT_LIMIT: Duration = Duration::from_hours(1);

impl LocalNode {
    /// Reserves the timeline (rule 8), calls `pg_promote` and waits for the end of recovery.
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
        self.keep_for_archive(control.wal_segment_size).await?;
        let session = self.session().await?;
        if !session.promote().await? {
            return Err(StepError::NotSo("PostgreSQL refused the promotion".to_owned()));
        }
        let deadline = Instant::now() + PROMOTE_LIMIT;
        while matches!(self.session().await?.overview().await?.role, ServerRole::Standby(_)) {
            if Instant::now() > deadline {
                return Err(StepError::NotYet("the end of recovery"));
            }
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        self.seen.sealed = false;
        self.seen.sync = fsm::node::SyncProgress::Unknown;
        self.seen.checkpoint = CheckpointState::Due;
        Ok(())
    }

    /// Only this node may have a segment that it did not receive completely, so the archive needs it from here.
    async fn keep_for_archive(&mut self, segment_size: u64) -> Result<(), StepError> {
        if self.config.archive.is_none() {
            return Ok(());
        }
        let Some(end) = self.session().await?.replayed().await? else { return Ok(()) };
        let before = segment::number(end, segment_size);
        let instance = &self.instance;
        let marked =
            disk(|| queue::ask_about_unmarked(&instance.data_dir, Some(&before), &instance.owner));
        if let Err(error) = marked {
            tracing::warn!("cannot mark the segments that were not received completely: {error}");
        }
        Ok(())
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

    /// Starts a checkpoint in the background. `pg_rewind` on the former primary needs it; clients do not.
    pub(super) async fn begin_checkpoint(&mut self) -> Result<(), StepError> {
        let session = self.connect().await?;
        self.seen.checkpoint = CheckpointState::Running(tokio::spawn(async move {
            match session.checkpoint(CHECKPOINT_LIMIT).await {
                Ok(()) => true,
                Err(error) => {
                    tracing::info!("the checkpoint after the promotion was not written: {error}");
                    false
                }
            }
        }));
        Ok(())
    }
}
