//! What a keeper stores about the right of a primary to serve, so that its next process has no more right than this one
//! (rules 13, 32 and 33). [`super::lease::PrimaryLease`] has what ends with the process.

use super::view::PersistedState;
use super::word::KeeperAttachment;
use serde::{Deserialize, Serialize};
use shared::Timestamp;
use shared::spec::SyncSpec;

/// The default is that of a node with a monitor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredRight {
    /// Whether the next process may claim a lease.
    pub lease: LeaseStanding,
    /// What an operator has stated, until a monitor answers.
    pub waiver: LeaseWaiver,
    /// The time of the last `detach --fenced` that was applied. Each counts once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fenced_at: Option<Timestamp>,
    /// See [`super::word::OwnWord::needs_mark`].
    pub may_have_promised: bool,
}

/// What has last happened to the lease of a primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseStanding {
    /// A monitor has granted it, or the other nodes have confirmed the primary. A process may claim one lease.
    #[default]
    Confirmed,
    /// That claim is used up, however often keepers crash.
    Claimed,
    /// Another member was found in a later epoch, and no monitor has answered since.
    Replaced,
}

/// The statement of `pgtandem-keeper detach`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseWaiver {
    /// There is none.
    #[default]
    None,
    /// The monitors are lost.
    Detached,
    /// The members that do not answer are off too. This holds until the other nodes confirm the primary.
    OthersFenced,
}

/// What begins and ends a waiver.
#[derive(Clone, Copy, Debug)]
pub struct WaiverFacts {
    /// The last command of the operator was `detach`.
    pub is_detached: bool,
    /// When `--fenced` was last given.
    pub fenced_at: Option<Timestamp>,
    /// A monitor has answered since that command.
    pub has_answer: bool,
    /// See [`super::right::ServingRight::is_proven`].
    pub is_proven: bool,
}

impl StoredRight {
    /// Whether the one claim is used up.
    pub fn has_claimed(&self) -> bool {
        self.lease != LeaseStanding::Confirmed
    }

    /// Whether another node is known to have been elected.
    pub fn is_replaced(&self) -> bool {
        self.lease == LeaseStanding::Replaced
    }

    /// Uses the claim up. This is stored before the claim takes effect.
    pub fn claim(&mut self) {
        if self.lease == LeaseStanding::Confirmed {
            self.lease = LeaseStanding::Claimed;
        }
    }

    /// A grant or a proof has followed the claim. It may be older than the finding of a later epoch, so that stays.
    pub fn confirm(&mut self) {
        if self.lease == LeaseStanding::Claimed {
            self.lease = LeaseStanding::Confirmed;
        }
    }

    /// Stores [`super::lease::PrimaryLease::is_replaced`]. A primary that was replaced claims nothing before a grant.
    pub fn set_replaced(&mut self, is_replaced: bool) {
        if is_replaced {
            self.lease = LeaseStanding::Replaced;
        } else if self.is_replaced() {
            self.lease = LeaseStanding::Claimed;
        }
    }

    /// Begins or ends the waiver. It outlasts an `attach`, until that monitor answers.
    pub fn update_waiver(&mut self, facts: WaiverFacts) {
        let is_new = facts.fenced_at.is_some() && facts.fenced_at != self.fenced_at;
        let lasts = self.waiver != LeaseWaiver::None && !facts.has_answer;
        self.waiver = if !facts.is_detached && !lasts {
            LeaseWaiver::None
        } else if (is_new || self.waiver == LeaseWaiver::OthersFenced) && !facts.is_proven {
            LeaseWaiver::OthersFenced
        } else {
            LeaseWaiver::Detached
        };
        self.fenced_at = facts.fenced_at;
    }

    /// Whether the waiver lets this node serve without a lease, under the spec in its file.
    pub fn waives_lease(&self, own: &PersistedState, written_spec: Option<&SyncSpec>) -> bool {
        match self.waiver {
            LeaseWaiver::None => false,
            LeaseWaiver::Detached => own.may_waive_lease(written_spec),
            LeaseWaiver::OthersFenced => own.is_primary(),
        }
    }

    /// What the keeper tells the others, after its last call to a monitor has failed or not.
    pub fn attachment(&self, has_failed: bool) -> KeeperAttachment {
        match self.waiver {
            LeaseWaiver::OthersFenced => KeeperAttachment::OthersFenced,
            LeaseWaiver::Detached => KeeperAttachment::Detached,
            LeaseWaiver::None if has_failed => KeeperAttachment::Unanswered,
            LeaseWaiver::None => KeeperAttachment::Attached,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_grant_does_not_end_the_finding_of_a_later_epoch() {
        let mut right = StoredRight::default();
        right.set_replaced(true);
        right.confirm();
        right.claim();
        assert!(right.is_replaced());
        right.set_replaced(false);
        assert_eq!(right.lease, LeaseStanding::Claimed);
        right.confirm();
        right.set_replaced(false);
        assert_eq!(right, StoredRight::default());
    }

    #[test]
    fn the_statement_that_the_others_are_off_counts_once() {
        let at = |seconds| Timestamp::from_timestamp(seconds, 0);
        let fenced = WaiverFacts {
            is_detached: true,
            fenced_at: at(1),
            has_answer: false,
            is_proven: false,
        };
        let attached = WaiverFacts { is_detached: false, fenced_at: None, ..fenced };
        let mut right = StoredRight::default();
        for (facts, expected) in [
            (attached, LeaseWaiver::None),
            (fenced, LeaseWaiver::OthersFenced),
            (fenced, LeaseWaiver::OthersFenced),
            (WaiverFacts { is_proven: true, ..fenced }, LeaseWaiver::Detached),
            (fenced, LeaseWaiver::Detached),
            (WaiverFacts { fenced_at: at(2), ..fenced }, LeaseWaiver::OthersFenced),
            (attached, LeaseWaiver::OthersFenced),
            (WaiverFacts { has_answer: true, ..attached }, LeaseWaiver::None),
        ] {
            right.update_waiver(facts);
            assert_eq!(right.waiver, expected, "{facts:?}");
        }
    }
}
