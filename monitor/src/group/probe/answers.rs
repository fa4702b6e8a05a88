//! The keepers' answers to probes.

use fsm::Millis;
use fsm::group::record::OtherMonitor;
use fsm::group::view::{MonitorContact, ProbeResult};
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;

/// The result of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ProbeAnswer {
    Answered,
    Refused,
    Silent,
}

impl ProbeAnswer {
    /// Dates the result by the start of the probe, so a report that arrived since then is newer.
    pub(super) fn at(self, began: Millis) -> ProbeResult {
        match self {
            Self::Answered => ProbeResult::Answered(began),
            Self::Refused => ProbeResult::Refused(began),
            Self::Silent => ProbeResult::Silent(began),
        }
    }
}

/// What a peer answers at `/peers/{id}`.
#[derive(Debug, Deserialize)]
pub(super) struct PeerView {
    pub(super) keeper: ProbeAnswer,
    pub(super) postgres: ProbeAnswer,
    #[serde(default)]
    monitor: Value,
}

impl PeerView {
    /// What the node's keeper has told the peer about its monitor.
    pub(super) fn monitor(self) -> Option<MonitorAnswer> {
        MonitorAnswer::read(self.monitor)
    }

    /// Whether the peer reaches anything of the node.
    pub(super) fn reached(&self) -> ProbeAnswer {
        match (self.keeper, self.postgres) {
            (ProbeAnswer::Answered, _) | (_, ProbeAnswer::Answered) => ProbeAnswer::Answered,
            (ProbeAnswer::Refused, ProbeAnswer::Refused) => ProbeAnswer::Refused,
            (ProbeAnswer::Refused | ProbeAnswer::Silent, ProbeAnswer::Silent)
            | (ProbeAnswer::Silent, ProbeAnswer::Refused) => ProbeAnswer::Silent,
        }
    }
}

/// A keeper's answer at `/liveness`.
#[derive(Debug, Deserialize)]
pub(super) struct LivenessAnswer {
    #[serde(default)]
    monitor: Value,
}

impl LivenessAnswer {
    /// What the keeper reports about its monitor.
    pub(super) fn monitor(self) -> Option<MonitorAnswer> {
        MonitorAnswer::read(self.monitor)
    }
}

/// The newest answer that a keeper has received from a monitor.
#[derive(Debug, Deserialize)]
pub(super) struct MonitorAnswer {
    /// How long ago the answered report was sent.
    answered_ms: u64,
    #[serde(flatten)]
    monitor: OtherMonitor,
}

impl MonitorAnswer {
    /// Ignores unreadable values: the result of the probe itself must not depend on them.
    fn read(value: Value) -> Option<Self> {
        serde_json::from_value(value).ok()
    }

    /// Dates the answer by the start of the probe, so never too late: an answer of this monitor must not be taken for
    /// one of another monitor. After more than `limit`, the drift between the hosts' clocks is too large.
    pub(super) fn since(self, began: Millis, limit: Duration) -> Option<MonitorContact> {
        let is_recent = u128::from(self.answered_ms) <= limit.as_millis();
        let answered_at = began.minus(self.answered_ms);
        is_recent.then_some(MonitorContact { answered_at, monitor: self.monitor })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use shared::ids::Epoch;

    proptest! {
        #[test]
        fn damaged_answers_are_ignored_or_recent(
            text in damage::near(&[
                r#"{"keeper":"silent","postgres":"answered",
                    "monitor":{"answered_ms":120,"urls":["http://a:1"],"attached":true,"epoch":3}}"#,
            ]),
        ) {
            let (began, limit) = (Millis(10_000), Duration::from_secs(3));
            let answer = serde_json::from_str(&text).ok().and_then(PeerView::monitor);
            if let Some(contact) = answer.and_then(|answer| answer.since(began, limit)) {
                prop_assert!((Millis(7000)..=began).contains(&contact.answered_at));
            }
        }
    }

    #[test]
    fn a_reachable_node_is_alive_whatever_its_answer_contains() {
        let known = r#"{"answered_ms":120,"urls":["http://a:1"],"attached":true,"epoch":3}"#;
        for (value, is_known) in [(known, true), ("null", false), ("7", false), ("{}", false)] {
            let text = format!(r#"{{"keeper":"silent","postgres":"answered","monitor":{value}}}"#);
            let view: PeerView = serde_json::from_str(&text).unwrap();
            assert_eq!(view.reached(), ProbeAnswer::Answered, "{value}");
            assert_eq!(view.monitor().is_some(), is_known, "{value}");
        }
        let older: PeerView =
            serde_json::from_str(r#"{"keeper":"refused","postgres":"refused"}"#).unwrap();
        assert!(older.reached() == ProbeAnswer::Refused && older.monitor().is_none());
    }

    #[test]
    fn an_answer_is_dated_no_later_than_it_was() {
        let value = |answered_ms| MonitorAnswer {
            answered_ms,
            monitor: OtherMonitor { urls: Vec::new(), attached: false, epoch: Epoch(1) },
        };
        let limit = Duration::from_secs(3);
        let contact = value(120).since(Millis(10_000), limit).unwrap();
        assert_eq!(contact.answered_at, Millis(9880));
        assert_eq!(value(3001).since(Millis(10_000), limit), None);
    }
}
