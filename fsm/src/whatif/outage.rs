//! Estimates how long writes would wait during a change of the primary. The timers determine when it is decided; the
//! last real changes show how long the nodes need; long replays come on top.

use crate::group::timings::FailoverTimings;
use shared::api::{OutageEstimate, Prediction};

/// The time for sealing, the promotion and the new sync set, if no change of the primary has been observed yet.
/// Measured on a small machine (docs/reference/performance.md).
const TYPICAL_MS: u64 = 300;

/// The estimate for the failure in this prediction; `None` if writes would not continue.
pub fn estimate(prediction: &Prediction, past: &[FailoverTimings]) -> Option<OutageEstimate> {
    let decided_ms = prediction.writable_after_ms?;
    let mut work: Vec<_> = past.iter().map(after_detection).collect();
    work.sort_unstable();
    let replay_ms = prediction.replay_ms();
    let usual_ms = work.get(work.len() / 2).copied().unwrap_or(TYPICAL_MS);
    let processes_ms = usual_ms.saturating_add(replay_ms);
    Some(OutageEstimate {
        host_ms: decided_ms.saturating_add(processes_ms),
        processes_ms,
        replay_ms,
        changes: past.len(),
    })
}

/// The duration without the time until the failure was detected.
fn after_detection(stages: &FailoverTimings) -> u64 {
    stages.total().saturating_sub(stages.detect)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::api::{PredictedOutcome, SyncStatus};

    fn prediction(writable_after_ms: Option<u64>) -> Prediction {
        Prediction {
            steps: Vec::new(),
            outcome: PredictedOutcome::TakesWrites,
            reason: String::new(),
            primary: None,
            alternatives: Vec::new(),
            sync: SyncStatus {
                max_data_loss: None,
                outside_zone: None,
                in_force: None,
                members: Vec::new(),
                required: 0,
                pending: None,
                generation: None,
            },
            writable: writable_after_ms.is_some(),
            writable_after_ms,
            replays: Vec::new(),
            blocked_by: Vec::new(),
            bytes_at_risk: Some(0),
            warnings: Vec::new(),
        }
    }

    fn stages(detect: u64, seal: u64) -> FailoverTimings {
        FailoverTimings { detect, seal, elect: 10, promote: 20, first_commit: 30 }
    }

    #[test]
    fn the_median_of_what_nodes_needed() {
        let past = [stages(3000, 940), stages(0, 140), stages(15, 240)];
        let outage = estimate(&prediction(Some(3000)), &past).unwrap();
        assert_eq!(
            outage,
            OutageEstimate { host_ms: 3300, processes_ms: 300, replay_ms: 0, changes: 3 }
        );
        let first = estimate(&prediction(Some(3000)), &[]).unwrap();
        assert_eq!((first.host_ms, first.changes), (3000 + TYPICAL_MS, 0));
        assert_eq!(estimate(&prediction(None), &past), None);
    }
}
