//! A primary that was down when its keeper started (rule 11). Its machine may have been set back to a snapshot, and
//! nothing on it shows that. A standby that is ahead of it would release every commit without having it.
//!
//! What must hold: it starts only after an answer that confirms the end of its log. No time replaces that answer.
//!
//! The confirmation is one of these:
//!
//! - the monitor's answer to a report with the end of its log. A monitor that has just started, or was paused, first
//!   waits for a report of each member of the sync set, for at most `node-timeout`;
//! - while no monitor answers: each other member, as a running standby, has said where its log ends, and none is ahead.
//!   One whose keeper is in an earlier epoch has nothing of this one. After `pgtandem-keeper detach`, the standbys that
//!   cover the spec are enough, and an asynchronous spec needs none.
//!
//! A primary that does not wait for an answer does not report the end of its log, since it may write more before the
//! report arrives.

use super::view::{LocalView, PersistedState, PostmasterState};
use super::word::KeeperAttachment;
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::spec::SyncSpec;
use std::collections::{BTreeMap, BTreeSet};

/// What a returning primary has learnt from the other nodes, while no monitor answers.
#[derive(Clone, Copy, Debug)]
pub struct ReturnEvidence<'a> {
    /// Up to where it has written its log.
    pub written: Lsn,
    /// The end of the log of each standby that has answered.
    pub standbys: &'a BTreeMap<NodeId, Lsn>,
    /// The spec in its managed file.
    pub spec: Option<&'a SyncSpec>,
    /// What an operator has stated.
    pub attachment: KeeperAttachment,
}

impl ReturnEvidence<'_> {
    /// Whether no node can have more of its log. The spec in its file may be as old as the snapshot, so all other
    /// members have to answer. An operator who has detached the node relies on that spec.
    pub fn confirms(&self, persisted: &PersistedState) -> bool {
        if self.standbys.values().any(|end| *end > self.written) {
            return false;
        }
        let answered: BTreeSet<_> = self.standbys.keys().copied().collect();
        if self.attachment == KeeperAttachment::OthersFenced {
            return true;
        }
        if self.attachment == KeeperAttachment::Detached {
            return persisted
                .spec_when_detached(self.spec)
                .is_some_and(|spec| spec.is_asynchronous() || spec.is_covered_by(&answered));
        }
        let mut members = persisted.assignment.members.iter();
        let all = members.all(|it| Some(it.id) == persisted.own || answered.contains(&it.id));
        all && !answered.is_empty()
    }
}

impl PersistedState {
    /// Whether another node may have more of the log that this primary wrote. A node that was alone in its snapshot
    /// learns of others with the answer that it needs for its lease.
    pub fn may_be_set_back(&self, view: &LocalView, has_answer: bool) -> bool {
        let is_alone = has_answer && self.assignment.members.len() == 1;
        view.process == PostmasterState::Stopped && self.is_primary() && !is_alone
    }
}
