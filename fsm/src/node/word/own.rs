//! The word of this keeper, and the promise that it has given.

use super::{KeeperAttachment, KeeperWord};
use crate::node::view::{ConfiguredUpstream, LocalView, PersistedState, PostmasterState};
use crate::{Millis, with_drift};
use shared::goal::NodeGoal;

/// It is not stored, so a new process assumes that the last one has just given a promise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OwnWord {
    offer: Option<KeeperWord>,
    /// Of the members' keepers. A primary whose node has moved to another machine gets no promise.
    addresses: Vec<String>,
    promised_at: Millis,
    promise_end: Millis,
    assumed_end: Millis,
}

impl OwnWord {
    /// For a keeper process that starts with this state.
    pub fn starting(own: Option<&PersistedState>, now: Millis) -> Self {
        let lease_ms = own.map_or(0, |own| own.assignment.timers.lease_ms);
        Self { promised_at: now, assumed_end: now.plus(with_drift(lease_ms)), ..Self::default() }
    }

    /// To be called before each plan. It completes the view.
    pub fn observe(
        &mut self,
        own: &PersistedState,
        view: &mut LocalView,
        attachment: KeeperAttachment,
        now: Millis,
    ) {
        let assignment = &own.assignment;
        let upstream = match view.file.upstream {
            _ if view.process == PostmasterState::Stopped => None,
            Some(ConfiguredUpstream::Member { node, .. }) => Some(node),
            Some(ConfiguredUpstream::Fetch { .. }) | None => None,
        };
        // The stored seal of a new node stays while it follows under the same ticket.
        let is_sealed =
            matches!(assignment.goal, NodeGoal::Seal { .. } | NodeGoal::FastForward { .. });
        let is_elected = assignment.goal.spec().is_some() && !own.is_promoted();
        let promise_ms = Some(assignment.timers.lease_ms);
        let word = KeeperWord { epoch: assignment.epoch, upstream, attachment, promise_ms };
        self.offer = (!is_sealed && !is_elected).then_some(word);
        self.addresses = assignment.members.iter().map(|member| member.rest.clone()).collect();
        // Any other election has the seal of a primary that commits alone.
        let accepts_loss =
            assignment.lineage.entry(assignment.epoch).is_some_and(|entry| entry.accepts_loss);
        view.is_bound_by_promise =
            is_elected && (now < self.promise_end || accepts_loss && now < self.assumed_end);
    }

    /// Another member is in a later epoch.
    pub fn withdraw(&mut self) {
        self.offer = None;
    }

    /// The answer to a question. It has a promise if a primary has asked for one by its address.
    pub fn give(&mut self, primary: Option<&str>, now: Millis) -> Option<KeeperWord> {
        let word = self.offer?;
        if !self.addresses.iter().any(|address| Some(address.as_str()) == primary) {
            return Some(KeeperWord { promise_ms: None, ..word });
        }
        self.promised_at = now;
        self.promise_end = self.promise_end.max(now.plus(with_drift(word.promise_ms?)));
        Some(word)
    }

    /// For how long this node has given no promise.
    pub fn promise_age_ms(&self, now: Millis) -> u64 {
        now.since(self.promised_at)
    }
}
