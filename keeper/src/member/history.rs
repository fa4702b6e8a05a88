//! What is stored about the local log: its origin, its proof, and how much of it was acknowledged
//! (docs/internals/safety.md, rule 19).

use super::LocalMember;
use crate::error::StepError;
use fsm::node::LocalView;
use fsm::node::continuity::LogLandmark;
use fsm::node::view::LogProof;
use shared::lsn::LogPosition;

const WARNING: &str = "history";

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
            persisted.acknowledged = acknowledged.or(persisted.acknowledged);
            self.state.landmark = landmark.or(self.state.landmark.take());
            self.store.save_in_background(self.state.clone());
        }
    }

    /// A warning, and one event.
    pub fn report_other_history(&mut self) {
        let Some(persisted) = self.persisted() else { return };
        if !persisted.has_other_history() || persisted.assignment.goal.follows().is_none() {
            self.notices.clear(WARNING);
            return;
        }
        let name = persisted.assignment.member(self.id).map_or(&self.config.name, |own| &own.name);
        let text = format!(
            "the other nodes were set back to an older state, and this one may have the only copy of acknowledged commits. Save what you need, then discard its data with `pgtandem reinit {name}`; to keep them instead, see \"Two histories\" in docs/guides/troubleshooting.md"
        );
        if self.notices.warning(WARNING).is_none() {
            self.notices.repaired(&text);
        }
        self.notices.warn(WARNING, text);
    }

    pub fn set_proof(&mut self, proof: LogProof) -> Result<(), StepError> {
        self.persist(|state| {
            if let Some(persisted) = &mut state.persisted {
                persisted.proof = proof;
            }
        })?;
        Ok(())
    }

    pub fn distrust_log(&mut self, why: &str) {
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

    /// The log may get WAL that does not come from the archive.
    pub fn record_other_wal(&mut self) -> Result<(), StepError> {
        if self.persisted().is_some_and(|persisted| persisted.restored) {
            self.persist(|state| {
                if let Some(persisted) = &mut state.persisted {
                    persisted.restored = false;
                }
            })?;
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
        if (is_linked || persisted.is_primary())
            && let Err(error) = self.record_other_wal()
        {
            tracing::warn!("cannot store that the log has to be compared: {}", error.in_full());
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
