//! What keepers tell each other in place of a monitor's answer (docs/internals/safety.md, rule 33).
//!
//! What must hold: a primary acknowledges a commit without a standby only while each member is bound by its promise. A
//! missing word allows nothing.
//!
//! **A promise** says that the node is not promoted for a lease, plus a tenth. Its own keeper enforces that. A keeper
//! that has just started assumes one, if its election has accepted a loss. It promises only to a primary at a member's
//! present address. Reports have the age of the last promise, since no monitor learns what the primary writes by it
//! (rule 30). With `max-data-loss`, a keeper that has a monitor promises only for three quarters of a lease from the
//! first question, so that a primary which alone is cut off is still replaced. If there will be no such
//! failover, the monitor's answer says so, and the keeper promises in full. The primary may have been stopped for some
//! seconds by then. Before a full promise, the keeper stores a mark for its next process.
//!
//! In any mode, an operator's failover needs `--fenced` after promises that outlast `node-timeout`, since no monitor
//! would see the primary's keeper die. Any promise counts if the primary has not reported since the monitor started.
//! Without `max-data-loss`, the mark follows the first promise. It stays until the primary reports again. Only the
//! standbys have this evidence, so it is lost if all of them lose their keeper's state.
//!
//! **A standby that was down when its keeper started** first runs without an upstream, and serves reads. It follows its
//! stored assignment when all members have given their word, or after `detach`. A member in a later epoch prevents
//! both.
//!
//! **An asynchronous primary that its keeper has stopped** gets the blocking value, so that a promotion by hand
//! acknowledges no commit; for `detach`, its assigned spec counts. It runs as a standby without an upstream, until it
//! has a lease again. That needs a group without `max-data-loss` and without a second site, where only an operator can
//! have replaced it.
//!
//! **`detach --fenced`** replaces the missing words and the confirmation of rule 11 by the operator's statement. The
//! spec stays, and a standby that is ahead still prevents the start. The statement ends with the first proof by
//! streaming.

mod own;

pub use own::OwnWord;

use super::view::{LocalView, PersistedState, PostmasterState};
use crate::Millis;
use serde::{Deserialize, Serialize};
use shared::ids::{Epoch, NodeId};
use shared::lsn::Lsn;
use shared::report::ReportAnswer;
use shared::spec::SyncSpec;
use std::collections::{BTreeMap, BTreeSet};

const FOR_EVER: Millis = Millis(u64::MAX / 2);

/// The statement of a keeper that takes no part in an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeeperWord {
    /// The epoch of its assignment.
    pub epoch: Epoch,
    /// The node from which its running standby is admitted to stream.
    pub upstream: Option<NodeId>,
    /// Whether a monitor could still tell it of an election.
    pub attachment: KeeperAttachment,
    /// For so long its node is not promoted.
    pub promise_ms: Option<u64>,
}

/// How far a keeper has to do without a monitor. Each state includes those between it and the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeeperAttachment {
    /// Its last call has not failed.
    Attached,
    /// That call has failed.
    Unanswered,
    /// An operator has declared the monitor lost.
    Detached,
    /// The operator has also stated that the members which do not answer are off.
    OthersFenced,
}

/// What a keeper can expect of the monitors.
#[derive(Clone, Copy, Debug)]
pub struct MonitorContact {
    attachment: KeeperAttachment,
    /// A monitor may replace a silent primary.
    expects_failover: bool,
}

impl MonitorContact {
    /// With the last answer.
    pub fn new(attachment: KeeperAttachment, answer: Option<&ReportAnswer>) -> Self {
        let keeps_primary = answer.is_some_and(|answer| answer.keeps_primary);
        Self {
            attachment,
            expects_failover: attachment == KeeperAttachment::Attached && !keeps_primary,
        }
    }
}

/// Whether the stored assignment counts before a monitor has answered this keeper process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoredAssignment {
    /// No call to the monitor has failed.
    #[default]
    AwaitsMonitor,
    /// It may be from a snapshot.
    Unconfirmed,
    /// A member is in a later epoch.
    Outdated,
    /// No member is in a later epoch, or an operator has stated that.
    Confirmed,
}

/// The words that a keeper has received under its present assignment. Its own is among them: a copy of a machine does
/// not get that one, since the original answers at the node's address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberWords {
    /// When the newest question was sent that a keeper without a monitor has answered.
    answered: BTreeMap<NodeId, Millis>,
    /// The same for the standbys of this node.
    followers: BTreeMap<NodeId, Millis>,
    /// When the promise of each member ends.
    promises: BTreeMap<NodeId, Millis>,
    left_behind: BTreeSet<NodeId>,
    is_outdated: bool,
    are_others_fenced: bool,
}

impl PersistedState {
    /// The address by which this node asks for promises; `None` unless it is a primary that commits alone.
    pub fn address_for_promises(&self) -> Option<&str> {
        let commits_alone = self.assignment.goal.spec().is_some_and(SyncSpec::is_asynchronous);
        let own = self.assignment.member(self.own?)?;
        (commits_alone && self.is_primary()).then_some(&own.rest)
    }
}

impl MemberWords {
    /// Adds the answer to a question that was sent at `asked`.
    pub fn record(&mut self, own: &PersistedState, from: NodeId, word: KeeperWord, asked: Millis) {
        if word.epoch > own.assignment.epoch {
            return;
        }
        // Its own word only shows that this process has the node's address, and so does not expire. That of an only
        // node does, since others may join.
        let asked = if own.own == Some(from) && own.assignment.members.len() > 1 {
            FOR_EVER
        } else {
            asked
        };
        if let Some(ms) = word.promise_ms.or((asked == FOR_EVER).then_some(0)) {
            self.promises.insert(from, asked.plus(ms.min(own.assignment.timers.lease_ms)));
        }
        if word.attachment == KeeperAttachment::Attached {
            return;
        }
        self.answered.insert(from, asked);
        if word.epoch < own.assignment.epoch {
            self.left_behind.insert(from);
            return;
        }
        self.left_behind.remove(&from);
        self.are_others_fenced |= word.attachment == KeeperAttachment::OthersFenced;
        if word.upstream == own.own {
            self.followers.insert(from, asked);
        }
    }

    /// The members that have missed the last election, with the end of what they have of the present primary's log.
    pub fn left_behind(&self) -> impl Iterator<Item = (NodeId, Lsn)> {
        self.left_behind.iter().map(|id| (*id, Lsn(0)))
    }

    /// Whether a further answer of this member would add nothing.
    pub fn is_final(&self, from: NodeId) -> bool {
        self.answered.get(&from) == Some(&FOR_EVER)
    }

    /// A member has named its epoch, with or without a word.
    pub fn record_epoch(&mut self, own: &PersistedState, epoch: Epoch) {
        self.is_outdated |= epoch > own.assignment.epoch;
    }

    /// What the words and the operator say of the stored assignment.
    pub fn stored_assignment(
        &self,
        own: &PersistedState,
        attachment: KeeperAttachment,
    ) -> StoredAssignment {
        let all_agree = earliest_of_all(own, &self.answered).is_some();
        if attachment == KeeperAttachment::Attached {
            StoredAssignment::AwaitsMonitor
        } else if self.is_outdated {
            StoredAssignment::Outdated
        } else if all_agree || self.are_others_fenced || attachment >= KeeperAttachment::Detached {
            StoredAssignment::Confirmed
        } else {
            StoredAssignment::Unconfirmed
        }
    }

    /// Until when no member can be promoted.
    pub fn promised_until(&self, own: &PersistedState) -> Option<Millis> {
        earliest_of_all(own, &self.promises)
    }

    /// Until when the words replace the lease of a synchronous primary. An election needs the seal of one of these standbys.
    pub fn lease_end(&self, own: &PersistedState, view: &LocalView) -> Option<Millis> {
        let spec = own.assignment.goal.spec()?;
        let is_running = view.process != PostmasterState::Stopped;
        // A running server may not have read the blocking value yet.
        if !own.is_primary()
            || view.file.spec.as_ref().map_or(is_running, SyncSpec::is_asynchronous)
            || !self.answered.contains_key(&spec.primary)
        {
            return None;
        }
        let mut times: Vec<_> =
            spec.standbys.iter().filter_map(|id| self.followers.get(id).copied()).collect();
        times.sort_unstable();
        let of_standbys = times.into_iter().nth_back(spec.required.checked_sub(1)?);
        let mut asked = earliest_of_all(own, &self.answered);
        // An operator may have taken a stopped primary for fenced, and promoted any member (C75).
        if is_running && view.file.spec.as_ref() == Some(spec) {
            asked = asked.max(of_standbys);
        }
        Some(asked?.plus(own.assignment.timers.lease_ms))
    }
}

/// `None` if a member has no time.
fn earliest_of_all(own: &PersistedState, times: &BTreeMap<NodeId, Millis>) -> Option<Millis> {
    own.assignment.members.iter().map(|member| times.get(&member.id).copied()).min()?
}
