//! What keepers tell each other while no monitor answers them (docs/internals/safety.md, rule 33).
//!
//! What must hold: a word never lets a primary acknowledge a commit without a standby. A missing word allows nothing.

use super::view::{ConfiguredUpstream, LocalView, PersistedState, PostmasterState};
use crate::Millis;
use serde::{Deserialize, Serialize};
use shared::goal::NodeGoal;
use shared::ids::{Epoch, NodeId};
use std::collections::BTreeMap;

/// The statement of a keeper that has no monitor and is not sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeeperWord {
    /// The epoch of its assignment.
    pub epoch: Epoch,
    /// The node from which its running standby is admitted to stream.
    pub upstream: Option<NodeId>,
}

/// Whether the stored assignment counts before a monitor has answered this keeper process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoredAssignment {
    /// No call to the monitor has failed.
    #[default]
    AwaitsMonitor,
    /// It may be from a snapshot.
    Unconfirmed,
    /// All members are in its epoch, or an operator has detached the node.
    Confirmed,
}

/// The words that a keeper has received under its present assignment. Its own is among them: a copy of a machine does
/// not get that one, since the original answers at the node's address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberWords {
    /// When the newest question was sent that got a word.
    in_epoch: BTreeMap<NodeId, Millis>,
    /// A member is in a later epoch.
    is_outdated: bool,
    /// The same for the standbys of this node.
    followers: BTreeMap<NodeId, Millis>,
}

impl PersistedState {
    /// What this keeper says while no monitor answers it.
    pub fn word(&self, view: &LocalView) -> Option<KeeperWord> {
        let upstream = match view.file.upstream {
            _ if view.process == PostmasterState::Stopped => None,
            Some(ConfiguredUpstream::Member { node, .. }) => Some(node),
            Some(ConfiguredUpstream::Fetch { .. }) | None => None,
        };
        // The stored seal of a new node stays while it follows under the same ticket.
        let is_sealed =
            matches!(self.assignment.goal, NodeGoal::Seal { .. } | NodeGoal::FastForward { .. });
        (!is_sealed).then_some(KeeperWord { epoch: self.assignment.epoch, upstream })
    }
}

impl MemberWords {
    /// Adds the answer to a question that was sent at `asked`.
    pub fn record(&mut self, own: &PersistedState, from: NodeId, word: KeeperWord, asked: Millis) {
        if word.epoch != own.assignment.epoch {
            return;
        }
        self.in_epoch.insert(from, asked);
        if word.upstream == own.own {
            self.followers.insert(from, asked);
        }
    }

    /// A member has named its epoch, with or without a word.
    pub fn record_epoch(&mut self, own: &PersistedState, epoch: Epoch) {
        self.is_outdated |= epoch > own.assignment.epoch;
    }

    /// For a keeper whose call to the monitor has failed.
    pub fn stored_assignment(&self, own: &PersistedState, is_detached: bool) -> StoredAssignment {
        let mut members = own.assignment.members.iter();
        let all_agree = members.all(|member| self.in_epoch.contains_key(&member.id));
        if (is_detached || all_agree) && !self.is_outdated {
            StoredAssignment::Confirmed
        } else {
            StoredAssignment::Unconfirmed
        }
    }

    /// Until when the words replace the lease of this primary. An election needs the seal of one of these standbys.
    pub fn lease_end(&self, own: &PersistedState, view: &LocalView) -> Option<Millis> {
        let spec = own.assignment.goal.spec()?;
        if !own.is_primary()
            || view.file.spec.as_ref() != Some(spec)
            || !self.in_epoch.contains_key(&spec.primary)
        {
            return None;
        }
        let mut times: Vec<_> =
            spec.standbys.iter().filter_map(|id| self.followers.get(id)).collect();
        times.sort_unstable();
        let mut asked = times.into_iter().nth_back(spec.required.checked_sub(1)?)?;
        // An operator may have taken a stopped primary for fenced, and promoted any member (C75).
        if view.process == PostmasterState::Stopped {
            for member in &own.assignment.members {
                asked = asked.min(self.in_epoch.get(&member.id)?);
            }
        }
        Some(asked.plus(own.assignment.timers.lease_ms))
    }
}
