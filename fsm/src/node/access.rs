//! Rule 35: whether applications may log in at a node. They would read, or find at a retry, commits that a failover can
//! still lose or has lost.
//!
//! What must hold: a server with such commits is closed before it starts, so no session is left from before. It opens
//! only after a proof, and never after a time.

use super::view::{LocalData, LocalView, LogProof, PersistedState, PostmasterState};
use shared::goal::NodeGoal;
use shared::report::KeptData;
use shared::spec::SyncSpec;

/// Who can log in. The roles of pgtandem, and the superuser on the node's host, always can.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ClientAccess {
    /// All whom the access rules admit.
    #[default]
    Open,
    /// No application: the log may end with commits that too few nodes have.
    Closed,
    /// No application, and the server does not listen on the network: the log has what the group has given up. This can
    /// last, and libpq tries the next host after a refused connection, but not after a rejected login.
    Hidden,
}

impl ClientAccess {
    /// The access that a node has to change to from this one.
    #[must_use]
    pub fn next(self, view: &LocalView, own: &PersistedState) -> Self {
        if !matches!(view.data, LocalData::Present { .. }) {
            return Self::Open;
        }
        match &own.assignment.goal {
            NodeGoal::Primary { spec, .. } => self.of_primary(view, spec),
            NodeGoal::Follow { .. } | NodeGoal::FollowArchive { .. } => {
                if own.has_given_up_wal(view) {
                    Self::Hidden
                } else if own.is_known_prefix(view) {
                    Self::Open
                } else {
                    self.without_proof(view, own)
                }
            }
            NodeGoal::Seal { .. } | NodeGoal::FastForward { .. } => self.without_proof(view, own),
            NodeGoal::Wait | NodeGoal::Maintenance | NodeGoal::Dropped => self,
        }
    }

    fn of_primary(self, view: &LocalView, spec: &SyncSpec) -> Self {
        // What a standby has received is on two nodes, which is too few if commits wait for several standbys.
        let lacks_copies = spec.required > 1 && !view.is_primary();
        if spec.is_asynchronous() || view.settled {
            Self::Open
        } else if view.process == PostmasterState::Stopped || lacks_copies {
            Self::Closed
        } else {
            self.listening()
        }
    }

    fn without_proof(self, view: &LocalView, own: &PersistedState) -> Self {
        if view.process != PostmasterState::Stopped {
            self.listening()
        } else if own.was_primary() {
            Self::Closed
        } else {
            Self::Open
        }
    }

    /// Other nodes fetch WAL from a witness, and follow a primary.
    fn listening(self) -> Self {
        if self == Self::Hidden { Self::Closed } else { self }
    }
}

impl PersistedState {
    /// Whether this node has followed no other one since its last promotion.
    pub(super) fn was_primary(&self) -> bool {
        self.promoted.as_ref().is_some_and(|promoted| {
            Some(promoted.epoch) >= self.log.admitted().map(|admitted| admitted.epoch)
        })
    }

    /// Whether the log is known to have WAL that the history of the assigned epoch lacks.
    fn has_given_up_wal(&self, view: &LocalView) -> bool {
        let lineage = &self.assignment.lineage;
        let epoch = self.assignment.epoch;
        if self.why_kept(view).is_some_and(|why| why != KeptData::Unproven)
            || self.log.proof() == LogProof::Refuted
        {
            return true;
        }
        let has_begun = lineage.entry(epoch).is_some_and(|entry| entry.start.is_some());
        let Some((history, end)) = view.established() else { return false };
        has_begun
            && !self.has_other_version(view)
            && match lineage.position(history, end) {
                Some(position) => !lineage.is_prefix(position, epoch),
                None => lineage.strays(history).is_some() || lineage.is_doubtful(history, end),
            }
    }

    fn is_known_prefix(&self, view: &LocalView) -> bool {
        let lineage = &self.assignment.lineage;
        let epoch = self.assignment.epoch;
        if matches!(self.assignment.goal, NodeGoal::FollowArchive { .. }) {
            return self.is_of_archive(view);
        }
        self.is_proven(view)
            && (self.log.admitted().is_some_and(|admitted| admitted.epoch == epoch)
                || self.claimed_position(view).is_some_and(|end| lineage.is_prefix(end, epoch)))
    }
}
