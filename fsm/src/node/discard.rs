//! Whether the data of a node may be discarded (docs/internals/safety.md, rule 28). The plan asks this before each
//! rewind and copy. The report carries the answer to the monitor, which asks before it replaces or forgets a node.
//!
//! Cases of rule 19:
//!
//! - A proved log whose end differs from the primary's, or lies beyond it, is *contradicted*: it came from an earlier
//!   life of that primary, and may have the only copy of acknowledged commits. It has no position, and is kept until an
//!   operator orders a copy. This does not apply to a log that was restored from an archive.
//! - Each answer says up to where `required` members of the spec in force have confirmed complete records. A keeper
//!   stores how much of that its log has, at most every 2 s and without waiting for the disk. By P1 every later epoch
//!   contains that position. If one does not, and no loss was accepted up to that epoch, that log is kept too.
//! - A refuted log is replaced by a copy, and so is one that cannot be compared since the primary no longer has its
//!   end. Neither applies to a log that the node has joined with (rule 28).

use super::view::{LocalData, LocalView, LogProof, PersistedState, PostmasterState};
use shared::goal::NodeGoal;
use shared::history::ServerHistory;
use shared::lsn::{LogPosition, Lsn};
use shared::report::KeptData;

impl PersistedState {
    /// Why this node may have the only copy of an acknowledged commit. Only an operator discards its data then.
    pub fn why_kept(&self, view: &LocalView) -> Option<KeptData> {
        // No primary of the group can compare a log, and the outside one may have given up some of it.
        if self.assignment.follows_outside() {
            let is_own =
                self.log.proof() != LogProof::Proven || position_ahead(view, self).is_some();
            return is_own.then_some(KeptData::OtherSite);
        }
        if matches!(self.assignment.goal, NodeGoal::FollowArchive { .. }) {
            return self.has_left_other_site(view).then_some(KeptData::OtherSite);
        }
        if self.has_counted_wal(view) {
            return Some(KeptData::OtherHistory);
        }
        let why = self.why_kept_at_rest()?;
        Some(if why == KeptData::Unproven && self.is_later(view) { KeptData::Newer } else { why })
    }

    /// The part of [`Self::why_kept`] that the stored state answers, for a node whose keeper does not run.
    pub fn why_kept_at_rest(&self) -> Option<KeptData> {
        let (log, assignment) = (&self.log, &self.assignment);
        if matches!(assignment.goal, NodeGoal::Primary { .. } | NodeGoal::FollowArchive { .. }) {
            return None;
        }
        let is_contradicted = log.proof() == LogProof::Contradicted;
        if log.is_brought() {
            return Some(if is_contradicted { KeptData::Newer } else { KeptData::Unproven });
        }
        let is_lost = log.acknowledged().is_some_and(|own| assignment.lineage.has_lost(own));
        (is_lost || is_contradicted).then_some(KeptData::OtherHistory)
    }

    /// Whether an election could use the data that a clone is about to replace, so that they are set aside until it is
    /// complete. Kept data are replaced only because an operator has given them up.
    pub fn is_worth_setting_aside(&self) -> bool {
        self.log.proof() == LogProof::Proven && self.why_kept_at_rest().is_none()
    }

    /// Whether the data are whole, although a clone is to replace them.
    pub(super) fn has_old_data(&self, view: &LocalView) -> bool {
        match view.data {
            LocalData::Present { .. } => self.log.awaits_copy() && !view.broken,
            LocalData::Rebuilding => self.aside.is_some(),
            LocalData::Empty | LocalData::Unusable => false,
        }
    }

    /// Whether the data that were set aside count again: the primary that was to replace them may be gone.
    pub(super) fn is_to_take_back(&self, view: &LocalView) -> bool {
        let assignment = &self.assignment;
        let follows = matches!(assignment.goal, NodeGoal::Follow { .. });
        view.data == LocalData::Rebuilding
            && self.aside.as_ref().is_some_and(|old| !follows || old.epoch != assignment.epoch)
    }

    /// From where on the group may lack a log that ends at `end`.
    pub fn unshared_from(&self, history: &ServerHistory, end: Lsn) -> Option<Lsn> {
        let lineage = &self.assignment.lineage;
        let from = match lineage.position(history, end) {
            _ if self.log.proof() == LogProof::Refuted => Lsn(0),
            Some(position) => lineage.shared_part(position).lsn,
            None => lineage
                .strays(history)
                .and_then(|it| Some(it.first()?.0.end))
                .unwrap_or(history.start()),
        };
        (from < end).then_some(from)
    }

    /// How much of what the group has acknowledged is in this log, if that is more than was known. Only a node that
    /// writes or streams the present epoch has the group's records at these positions.
    pub fn newly_acknowledged(&self, view: &LocalView, group: LogPosition) -> Option<LogPosition> {
        let server = view.server.as_ref()?;
        let own = self.assignment.lineage.position(&server.history, server.end?)?;
        let is_current = own.epoch == self.assignment.epoch && group.epoch == own.epoch;
        if !is_current || !(server.streaming || view.receiver.is_some() || self.is_primary()) {
            return None;
        }
        let reached = Some(own.min(group));
        if reached > self.log.acknowledged() { reached } else { None }
    }

    fn has_counted_wal(&self, view: &LocalView) -> bool {
        let assignment = &self.assignment;
        let end = self.claimed_position(view);
        end.is_some_and(|end| assignment.lineage.has_counted_wal(end, assignment.epoch))
    }

    /// Whether a log is on a timeline that is neither the group's nor older than it. An older one is compared.
    fn is_later(&self, view: &LocalView) -> bool {
        let (lineage, Some(history)) = (&self.assignment.lineage, view.history()) else {
            return false;
        };
        if lineage.0.iter().any(|it| it.timeline == history.timeline && it.accepted.is_some()) {
            // The operator has chosen another node. This one may have been promoted by itself, to the same number.
            return true;
        }
        lineage.0.first().is_some_and(|first| first.start.is_some())
            && Some(history.timeline) >= lineage.first_in(history)
            && lineage.position(history, Lsn(u64::MAX)).is_none()
    }

    /// The log of a node that was in an active site must end before the other site has left it.
    fn has_left_other_site(&self, view: &LocalView) -> bool {
        let (lineage, epoch) = (&self.assignment.lineage, self.assignment.epoch);
        if self.has_other_version(view) || lineage.entry(epoch).is_none() {
            return false;
        }
        if let Some(position) = position_ahead(view, self) {
            // Otherwise all of this log is from the other site, whose operator has given it up by a restore.
            return !self.log.is_restored() || lineage.has_lost(position);
        }
        let continues = |(history, end)| {
            let position = lineage.position(history, end);
            self.log.proof() == LogProof::Proven
                && position.is_some_and(|it| lineage.is_prefix(it, epoch))
        };
        !self.is_of_archive(view) && view.replayed().is_some_and(|log| !continues(log))
    }

    /// Whether a log needs no comparison before it follows the archive. One that replays it was compared before.
    pub(super) fn is_of_archive(&self, view: &LocalView) -> bool {
        let replays = view.file.restore && view.process != PostmasterState::Stopped;
        self.log.is_restored() || replays || self.assignment.lineage.0.is_empty()
    }
}

/// The position of a node that has replayed WAL that the other site has given up since: by a failover with accepted loss,
/// or because its primary failed before it archived what it had sent over the link. PostgreSQL does not follow the new
/// timeline then, and says so only in its log.
pub(super) fn position_ahead(view: &LocalView, persisted: &PersistedState) -> Option<LogPosition> {
    let (assignment, lineage) = (&persisted.assignment, &persisted.assignment.lineage);
    lineage.entry(assignment.epoch)?.start?;
    let position = match (&view.server, view.least_replayed) {
        (Some(server), _) if server.in_recovery => lineage.position(&server.history, server.end?),
        // After a restart it never accepts connections.
        (None, Some(end)) if persisted.log.is_restored() => {
            lineage.position_on(end.timeline, end.lsn)
        }
        (Some(_) | None, _) => None,
    };
    position.filter(|position| !lineage.is_prefix(*position, assignment.epoch))
}
