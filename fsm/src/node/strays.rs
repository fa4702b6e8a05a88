//! Recognises a timeline that a promotion outside pgtandem has begun. Its number may be one that the group uses too
//! (docs/internals/safety.md, rule 8), and then no file tells the two apart.
//!
//! *Consecutive numbers.* `pg_receivewal` cannot fetch an empty history file. So no number is left out while a node
//! reports a physical slot of another program, or a stream without a slot, unless the group is a site or has a keeper
//! of 0.2.0 or older. The lineage marks that epoch, since a promotion by hand may take the same number at the same
//! place. The keepers tell the two apart:
//!
//! - A log is pending (rule 19) if it is on that timeline, or on one of no epoch, without `standby.signal`, and the
//!   node was not elected for it. So is a log that got there from an upstream or a witness of an earlier epoch.
//! - A log that got there from an archive or a backup has no position until its next admission.
//! - An elected node whose log has gone on to that timeline since the election is not promoted.
//!
//! A timeline by hand whose number an epoch has taken cannot be accepted.
//!
//! The first promotion by hand cannot take a reserved timeline number if one was left out (rule 8), a second one on the
//! same node can. Therefore a log that has gone through a timeline of no epoch belongs to no epoch from there on,
//! whatever its number.

use super::view::{LocalData, LocalView, LogProof, PersistedState};
use shared::goal::NodeGoal;

impl PersistedState {
    /// Whether a log that counts as proved has come onto its timeline in another way than by this keeper's steps. It
    /// must be doubted before the next step, which may remove the signs.
    pub fn has_stray_timeline(&self, view: &LocalView) -> bool {
        let LocalData::Present { history, standby_signal, .. } = &view.data else { return false };
        let (timeline, lineage) = (history.timeline, &self.assignment.lineage.0);
        let is_own = self.promoted.as_ref().is_some_and(|promoted| promoted.timeline == timeline);
        // The timeline of the first epoch is unknown until its primary has reported.
        let is_later =
            lineage.first().is_some_and(|it| it.start.is_some() && it.timeline < timeline);
        if self.log.proof() != LogProof::Proven || is_own || !is_later {
            return false;
        }
        let fetched = match self.assignment.goal {
            NodeGoal::FastForward { target, .. } => Some(target.epoch),
            NodeGoal::Wait
            | NodeGoal::Follow { .. }
            | NodeGoal::FollowArchive { .. }
            | NodeGoal::Primary { .. }
            | NodeGoal::Seal { .. }
            | NodeGoal::Maintenance
            | NodeGoal::Dropped => None,
        };
        match lineage.iter().find(|entry| entry.timeline == timeline) {
            None => !standby_signal || fetched.is_some(),
            Some(entry) if entry.consecutive.is_some_and(|elected| Some(elected) != self.own) => {
                // Its upstream may be the one that was promoted.
                let expected = fetched.or(self.log.admitted().map(|admitted| admitted.epoch));
                !standby_signal || expected.is_some_and(|epoch| epoch < entry.epoch)
            }
            // A promotion by hand takes the same number as the one that was accepted.
            Some(entry) => {
                entry.accepted.is_some() && entry.start.is_some_and(|it| it.lsn != history.start())
            }
        }
    }

    /// Whether the log may have got such a timeline from an archive or a backup. The next admission compares it.
    pub(super) fn may_have_restored_stray(&self, view: &LocalView) -> bool {
        let timeline = if self.log.is_restored() {
            view.history().map(|history| history.timeline)
        } else {
            None
        };
        let mut lineage = self.assignment.lineage.0.iter();
        lineage.any(|entry| Some(entry.timeline) == timeline && entry.consecutive.is_some())
    }

    /// Whether the log of an elected standby has gone on to such a timeline since the election, or has grown without
    /// its keeper.
    pub(super) fn has_strayed_since_election(&self, view: &LocalView) -> bool {
        let assignment = &self.assignment;
        let Some((now, then)) = self.claimed_position(view).zip(assignment.elected_at) else {
            return false;
        };
        if now.epoch == then.epoch {
            return now.lsn > then.lsn && self.log.proof() != LogProof::Proven;
        }
        let entry = assignment.lineage.entry(now.epoch);
        now.epoch > then.epoch && entry.is_some_and(|entry| entry.consecutive.is_some())
    }
}
