//! What operators see of the WAL that a node has on disk and has not replayed yet.

use super::{NodeStatus, Prediction};
use crate::ids::NodeName;
use crate::report::{NodeReport, ReplayBacklog, StepView};
use crate::size::format_bytes;
use serde::{Deserialize, Serialize};
use std::fmt;

/// If a keeper gives no time: about what a fast machine replays in a second or two.
const NOTABLE_BYTES: u64 = 256 << 20;

/// What a node still has to replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReplayStatus {
    /// From the replayed position to the end of its WAL.
    pub bytes: u64,
    /// How long that takes if nothing holds it up.
    pub ms: Option<u64>,
}

/// A replay that writes would wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PredictedReplay {
    /// The new primary, or a standby that its commits wait for.
    pub node: NodeName,
    /// What it has to replay.
    #[serde(flatten)]
    pub replay: ReplayStatus,
}

impl ReplayStatus {
    /// Whether it is more than the usual lag of a busy standby.
    pub fn is_notable(&self) -> bool {
        match self.ms {
            Some(ms) => ReplayBacklog { bytes: self.bytes, ms }.is_notable(),
            None => self.bytes >= NOTABLE_BYTES,
        }
    }
}

impl fmt::Display for ReplayStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of WAL to replay", format_bytes(self.bytes))?;
        self.ms.map_or(Ok(()), |ms| write!(f, " ({})", about(ms)))
    }
}

impl StepView {
    /// The name of the step in which a keeper waits for a long replay.
    pub const REPLAY: &str = "the replay of its WAL";

    /// Whether its progress is that of a replay, not of a copy.
    pub fn is_replay(&self) -> bool {
        self.name == Self::REPLAY
    }
}

impl NodeReport {
    /// What the node has to replay; `None` if it is not in recovery, or its positions are unknown.
    pub fn replay(&self) -> Option<ReplayStatus> {
        if let Some(ReplayBacklog { bytes, ms }) = self.backlog {
            return Some(ReplayStatus { bytes, ms: Some(ms) });
        }
        if self.postgres.in_recovery != Some(true) {
            return None;
        }
        let bytes = self.postgres.lsn?.bytes_since(self.postgres.replayed?);
        Some(ReplayStatus { bytes, ms: (bytes == 0).then_some(0) })
    }
}

impl NodeStatus {
    /// The time left, such as `about 12 s left`, if its step is a replay without a delay.
    pub fn step_time_left(&self) -> Option<String> {
        if !self.step.as_ref()?.is_replay() || self.replay_delay_ms > Some(0) {
            return None;
        }
        Some(format!("{} left", about(self.replay?.ms?)))
    }
}

impl Prediction {
    /// How much longer writes would wait because of replays. The nodes replay at the same time.
    pub fn replay_ms(&self) -> u64 {
        self.replays.iter().filter_map(|it| it.replay.ms).max().unwrap_or(0)
    }

    /// The replays that writes would wait for, in a sentence.
    pub fn describe_replays(&self) -> Option<String> {
        if self.replays.is_empty() {
            return None;
        }
        let describe = |PredictedReplay { node, replay }: &PredictedReplay| {
            let is_primary = self.primary.as_ref() == Some(node);
            let then = if is_primary { "it is promoted" } else { "it can confirm commits" };
            format!("{node} has {replay} before {then}")
        };
        let each = self.replays.iter().map(describe).collect::<Vec<_>>().join("; ");
        Some(match self.replay_ms() {
            0 => format!("writes would wait for replay: {each}"),
            ms => format!("writes would wait {} for replay: {each}", about(ms)),
        })
    }
}

/// An estimated time, rounded up.
fn about(ms: u64) -> String {
    match ms {
        ..120_000 => format!("about {} s", ms.div_ceil(1000).max(1)),
        _ => format!("about {} min", ms.div_ceil(60_000)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lsn::Lsn;

    fn standby(bytes: u64) -> NodeReport {
        let mut report = NodeReport::of_new_node("k");
        report.postgres.in_recovery = Some(true);
        report.postgres.replayed = Some(Lsn(100));
        report.postgres.lsn = Some(Lsn(100 + bytes));
        report
    }

    fn gauge(report: &NodeReport, name: &str) -> Option<u64> {
        report.gauges().iter().find(|gauge| gauge.name == name).map(|gauge| gauge.value)
    }

    #[test]
    fn the_replay_of_an_older_keeper_has_no_time() {
        let replay = standby(2 << 30).replay().unwrap();
        assert!(replay.is_notable());
        assert_eq!(replay.to_string(), "2048 MB of WAL to replay");
        assert!(!standby(1 << 20).replay().unwrap().is_notable());
        assert_eq!(standby(0).replay(), Some(ReplayStatus { bytes: 0, ms: Some(0) }));
        assert_eq!(NodeReport::of_new_node("k").replay(), None);
    }

    #[test]
    fn a_replay_has_its_own_gauges_and_is_no_copy() {
        let mut report = standby(0);
        report.backlog = Some(ReplayBacklog { bytes: 900, ms: 12_300 });
        let step = |name: &str| {
            let (name, progress) = (name.to_owned(), Some((100, 1000)));
            Some(StepView { name, progress, elapsed_ms: 0, limit_ms: None, is_wait: false })
        };
        report.step = step(StepView::REPLAY);
        assert_eq!(gauge(&report, "replay_backlog_bytes"), Some(900));
        assert_eq!(gauge(&report, "replay_backlog_seconds"), Some(12));
        assert_eq!(gauge(&report, "copy_done_bytes"), None);
        report.step = step("clone");
        assert_eq!(gauge(&report, "copy_done_bytes"), Some(100));
    }
}
