//! The pending notices of each hook, in order. Pure: the owner of a queue stores it before a notice counts as
//! accepted, and removes a notice only after its delivery. So each notice is delivered at least once, whichever
//! process is killed in between.

use crate::notice::HookNotice;
use serde::{Deserialize, Serialize};
use shared::backoff::RetryDelays;
use std::time::Duration;

/// The maximum number of pending notices per hook. A node changes its role a few times in an outage. More notices
/// than this are only pending after a long failure of the receiver, and then the oldest are the least useful.
const LONGEST: usize = 100;
/// With this limit, a receiver gets its notices within a minute of its return.
const RETRY: RetryDelays = RetryDelays::from_millis(1000, 60_000);

/// A notice for one hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookDelivery {
    /// The hook ([`crate::Hook::key`]).
    pub hook: String,
    /// The notice.
    pub notice: HookNotice,
    /// How many earlier notices for this hook were discarded because the queue was full.
    #[serde(default)]
    pub missed: u64,
}

/// All pending notices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HookQueue(Vec<HookDelivery>);

impl HookQueue {
    /// Adds a notice for a hook. Returns the notice that was discarded for it, if any.
    pub fn push(&mut self, hook: &str, notice: HookNotice) -> Option<HookNotice> {
        self.0.push(HookDelivery { hook: hook.to_owned(), notice, missed: 0 });
        let of_it = |delivery: &&HookDelivery| delivery.hook == hook;
        if self.0.iter().filter(of_it).count() <= LONGEST {
            return None;
        }
        // The first one may be in delivery, so it is kept.
        let mut waiting = self.0.iter().enumerate().filter(|(_, delivery)| delivery.hook == hook);
        let (place, _) = waiting.nth(1)?;
        let given_up = self.0.remove(place);
        let missed = given_up.missed.saturating_add(1);
        if let Some(next) = self.0.iter_mut().skip(place).find(|delivery| delivery.hook == hook) {
            next.missed = next.missed.saturating_add(missed);
        }
        Some(given_up.notice)
    }

    /// The next notice for a hook.
    pub fn next(&self, hook: &str) -> Option<&HookDelivery> {
        self.0.iter().find(|delivery| delivery.hook == hook)
    }

    /// Whether another notice waits behind the next one.
    pub fn has_several(&self, hook: &str) -> bool {
        self.0.iter().filter(|delivery| delivery.hook == hook).count() > 1
    }

    /// Removes a delivered notice.
    pub fn delivered(&mut self, hook: &str, id: &str) {
        let found = self.0.iter().position(|it| it.hook == hook && it.notice.id == id);
        found.map(|place| self.0.remove(place));
    }

    /// Removes notices for hooks that no longer exist. Returns their number.
    pub fn keep(&mut self, hooks: &[&str]) -> usize {
        let before = self.0.len();
        self.0.retain(|delivery| hooks.contains(&delivery.hook.as_str()));
        before - self.0.len()
    }

    /// Whether there are no pending notices.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The delay after this number of consecutive failures.
pub fn pause(failures: u32) -> Duration {
    RETRY.after(failures)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::Map;

    proptest! {
        #[test]
        fn damaged_queues_are_rejected_or_continue(
            text in damage::near(&[
                r#"[{"hook":"a","notice":{"id":"1","event":"x","facts":{}},"missed":3},
                    {"hook":"a","notice":{"id":"2","event":"x","facts":{"y":1}},"missed":0}]"#,
            ]),
        ) {
            let Ok(mut queue) = serde_json::from_str::<HookQueue>(&text) else { return Ok(()) };
            let given_up = (0..2 * LONGEST).filter_map(|number| queue.push("a", notice(number)));
            prop_assert!(given_up.count() >= LONGEST);
            prop_assert!(queue.next("a").is_some());
        }
    }

    fn notice(number: usize) -> HookNotice {
        HookNotice { id: number.to_string(), event: "on_fence".to_owned(), facts: Map::new() }
    }

    #[test]
    fn in_order_for_each_hook_and_apart_from_others() {
        let mut queue = HookQueue::default();
        for number in 1..4 {
            assert_eq!(queue.push("a", notice(number)), None);
            assert_eq!(queue.push("b", notice(number)), None);
        }
        queue.delivered("a", "1");
        queue.delivered("a", "1");
        let next = |queue: &HookQueue, hook: &str| queue.next(hook).map(|it| it.notice.id.clone());
        assert_eq!(next(&queue, "a").as_deref(), Some("2"));
        assert_eq!(next(&queue, "b").as_deref(), Some("1"), "a hook that hangs holds up no other");
        assert_eq!(queue.keep(&["b"]), 2);
        assert_eq!(next(&queue, "a"), None);
        assert!(!queue.is_empty());
    }

    #[test]
    fn a_full_queue_gives_up_the_oldest_that_waits_and_says_so() {
        let mut queue = HookQueue::default();
        let given_up: Vec<_> =
            (0..LONGEST + 3).filter_map(|n| queue.push("a", notice(n))).collect();
        let ids: Vec<_> = given_up.iter().map(|notice| notice.id.as_str()).collect();
        assert_eq!(ids, ["1", "2", "3"]);
        assert_eq!(queue.next("a").map(|it| (it.notice.id.as_str(), it.missed)), Some(("0", 0)));
        queue.delivered("a", "0");
        assert_eq!(queue.next("a").map(|it| (it.notice.id.as_str(), it.missed)), Some(("4", 3)));
    }

    #[test]
    fn a_damaged_count_is_not_exceeded() {
        let mut queue = HookQueue::default();
        (0..LONGEST).for_each(|number| drop(queue.push("a", notice(number))));
        queue.0[1].missed = u64::MAX;
        queue.push("a", notice(LONGEST));
        assert_eq!(queue.0[1].missed, u64::MAX);
    }

    #[test]
    fn it_survives_a_restart_as_it_was() {
        let mut queue = HookQueue::default();
        queue.push("a", notice(1));
        let text = serde_json::to_string(&queue).unwrap();
        assert_eq!(serde_json::from_str::<HookQueue>(&text).unwrap(), queue);
    }

    #[test]
    fn pauses_double_up_to_a_minute() {
        let seconds: Vec<_> = [1, 2, 3, 6, 7, 8, 4000].map(|it| pause(it).as_secs()).into();
        assert_eq!(seconds, [1, 2, 4, 32, 60, 60, 60]);
    }
}
