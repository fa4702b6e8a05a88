//! What is stored about the local log: its origin, its proof, and how much of it was acknowledged
//! (docs/internals/safety.md, rule 19).

use super::LocalMember;
use crate::error::StepError;
use fsm::node::LocalView;
use fsm::node::continuity::LogLandmark;
use fsm::node::view::{LogEvent, LogProof};
use shared::lsn::LogPosition;

impl LocalMember {
    /// Stores how far the log has come, from time to time. `group` is the acknowledged position in the monitor's last
    /// answer.
    pub fn record_progress(
        &mut self,
        view: &LocalView,
        group: Option<LogPosition>,
        next_landmark: impl FnOnce(&Self) -> Option<LogLandmark>,
    ) {
        if !self.store.may_save_in_background() {
            return;
        }
        let landmark = next_landmark(self);
        let Some(persisted) = &mut self.state.persisted else { return };
        let acknowledged = group.and_then(|group| persisted.newly_acknowledged(view, group));
        if acknowledged.is_some() || landmark.is_some() {
            if let Some(position) = acknowledged {
                persisted.record(LogEvent::Acknowledged(position));
            }
            self.state.landmark = landmark.or(self.state.landmark.take());
            self.store.save_in_background(self.state.clone());
        }
    }

    pub fn record(&mut self, event: LogEvent) -> Result<(), StepError> {
        Ok(self.persist(|state| state.record(event))?)
    }

    /// This takes effect also if it cannot be stored.
    pub fn distrust_log(&mut self, why: &str) {
        if self.persisted().is_none_or(|persisted| persisted.log.proof() != LogProof::Proven) {
            return;
        }
        tracing::warn!(
            node.id = self.id.0,
            "{why}: the log of node {} must be compared with the primary's before it counts",
            self.id
        );
        if let Err(error) = self.record(LogEvent::RanUnwatched) {
            self.state.record(LogEvent::RanUnwatched);
            tracing::error!("{}", error.in_full());
        }
    }

    /// The log may get WAL that does not come from the archive.
    pub fn record_other_wal(&mut self) -> Result<(), StepError> {
        if self.persisted().is_some_and(|persisted| persisted.log.is_restored()) {
            self.record(LogEvent::OtherWal)?;
        }
        Ok(())
    }

    /// The log of a primary has WAL of its own, also if an earlier release promoted it. A linked site gets WAL from the
    /// primary of the other one, which may fail before it has archived that WAL. So these logs have to be compared
    /// before the node follows another site.
    pub fn record_origin(&mut self) {
        let Some(persisted) = self.persisted() else { return };
        let site = persisted.assignment.site.as_deref();
        let is_linked = site.is_some_and(|site| !site.link.is_empty()) && self.follows_archive();
        if (is_linked || self.follows_outside() || persisted.is_primary())
            && let Err(error) = self.record_other_wal()
        {
            tracing::warn!("cannot store that the log has to be compared: {}", error.in_full());
        }
    }

    /// An older value on disk only makes a promotion archive more.
    pub fn record_unarchived(&mut self, from: Option<shared::lsn::Lsn>) {
        let has_changed = std::mem::replace(&mut self.state.unarchived_from, from) != from;
        if has_changed && self.store.may_save_in_background() {
            self.store.save_in_background(self.state.clone());
        }
    }

    /// Called when the node streams: the method by which its data was made has worked.
    pub fn mark_copy_method_ok(&mut self) {
        if self.state.made_by.is_some()
            && let Err(error) = self.persist(|state| state.made_by = None)
        {
            tracing::warn!("{error}");
        }
    }
}
