//! The word of this keeper, and the promise that it has given.
//!
//! A keeper needs its own word, from its registered address. A copy of its machine does not get that.

use super::{KeeperWord, MonitorContact};
use crate::node::view::{ConfiguredUpstream, LocalView, PersistedState, PostmasterState};
use crate::replaceable::Replaceability;
use crate::{Millis, with_drift};
use shared::goal::NodeGoal;

/// It is not stored, so a new process assumes that the last one has just given a promise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OwnWord {
    offer: Option<KeeperWord>,
    /// Of the members' keepers. A primary whose node has moved to another machine gets no promise.
    addresses: Vec<String>,
    /// A monitor answers this keeper, and would replace a silent primary by itself; or the mark is not stored.
    only_bridges: bool,
    /// The first and the last question since then, without a break of a lease.
    questions: Option<(Millis, Millis)>,
    promised_at: Option<Millis>,
    promise_end: Millis,
    assumed_end: Millis,
    /// A stream that the last promise has allowed would have timed out by now.
    has_rested: bool,
    is_marked: bool,
}

impl OwnWord {
    /// For a keeper process that starts with this state, and with the last result of [`Self::needs_mark`].
    pub fn starting(own: Option<&PersistedState>, is_marked: bool, now: Millis) -> Self {
        let lease_ms = own.map_or(0, |own| own.assignment.timers.lease_ms);
        Self {
            promised_at: is_marked.then_some(now),
            is_marked,
            assumed_end: now.plus(with_drift(lease_ms)),
            ..Self::default()
        }
    }

    /// Whether a later process has to assume that the primary has written much by promises (rule 30). A primary that
    /// streams without them has had a lease from a monitor since.
    pub fn needs_mark(&self, view: &LocalView, contact: MonitorContact) -> bool {
        // Without a limit of loss no promise waits for the mark, since only those that outlast `node-timeout` count.
        if !self.only_bridges && self.promised_at.is_some() && !self.has_rested {
            return true;
        }
        if !contact.expects_failover {
            return self.is_marked || self.questions.is_some();
        }
        let streams = view.heard && view.server.as_ref().is_some_and(|server| server.streaming);
        self.is_marked && !(streams && self.has_rested)
    }

    /// What is stored now.
    pub fn set_mark(&mut self, is_marked: bool) {
        self.is_marked = is_marked;
    }

    /// To be called before each plan. It completes the view.
    pub fn observe(
        &mut self,
        own: &PersistedState,
        view: &mut LocalView,
        MonitorContact { attachment, expects_failover }: MonitorContact,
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
        self.only_bridges = has_loss_limit(own) && (expects_failover || !self.is_marked);
        self.questions.take_if(|(_, last)| {
            !self.only_bridges || now.since(*last) > assignment.timers.lease_ms
        });
        let rest_ms = assignment.timers.node_timeout_ms.saturating_mul(4);
        self.has_rested = self.promise_age_ms(now).is_none_or(|ms| ms > rest_ms);
        // Any other election has the seal of a primary that commits alone.
        let accepts_loss =
            assignment.lineage.entry(assignment.epoch).is_some_and(|entry| entry.accepts_loss);
        view.is_bound_by_promise =
            is_elected && (now < self.promise_end || accepts_loss && now < self.assumed_end);
    }

    /// The answer to a question. It has a promise if a primary has asked for one by its address.
    pub fn give(&mut self, primary: Option<&str>, now: Millis) -> Option<KeeperWord> {
        let word = self.offer?;
        if !self.addresses.iter().any(|address| Some(address.as_str()) == primary) {
            return Some(KeeperWord { promise_ms: None, ..word });
        }
        let promise_ms = self.promise_ms(word.promise_ms?, now);
        if let Some(ms) = promise_ms {
            self.promised_at = Some(now);
            self.promise_end = self.promise_end.max(now.plus(with_drift(ms)));
        }
        Some(KeeperWord { promise_ms, ..word })
    }

    /// This keeper notices a lost monitor later than the primary needs its promise. So it bridges that time in any case,
    /// which ends before the primary has been silent for `node-timeout`.
    fn promise_ms(&mut self, lease_ms: u64, now: Millis) -> Option<u64> {
        if !self.only_bridges {
            return Some(lease_ms);
        }
        self.questions.take_if(|(_, last)| now.since(*last) > lease_ms);
        let first = self.questions.map_or(now, |(first, _)| first);
        self.questions = Some((first, now));
        (lease_ms * 3 / 4).checked_sub(now.since(first))
    }

    /// For how long this node has given no promise; `None` if it never has.
    pub fn promise_age_ms(&self, now: Millis) -> Option<u64> {
        Some(now.since(self.promised_at?))
    }
}

fn has_loss_limit(own: &PersistedState) -> bool {
    Replaceability::of_assignment(&own.assignment, None).after_lease.is_some()
}
