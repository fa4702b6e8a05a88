//! The form in which all releases store a phase.

use super::{ElectionKind, ElectionStage, ElectionState, GroupPhase, LossAccepted};
use crate::group::record::standby_cluster::StandbyCluster;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use shared::ids::{NodeId, TimelineId};
use std::collections::BTreeSet;

/// Two fields of the record.
#[derive(Serialize, Deserialize)]
struct StoredPhase {
    phase: GroupPhase,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    standby_cluster: Option<StandbyCluster>,
}

pub fn serialize<S: Serializer>(phase: &GroupPhase, serializer: S) -> Result<S::Ok, S::Error> {
    let stored = if let GroupPhase::Following(cluster) = phase {
        StoredPhase { phase: GroupPhase::Forming, standby_cluster: Some(cluster.clone()) }
    } else {
        StoredPhase { phase: phase.clone(), standby_cluster: None }
    };
    stored.serialize(serializer)
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<GroupPhase, D::Error> {
    let stored = StoredPhase::deserialize(deserializer)?;
    Ok(stored.standby_cluster.map_or(stored.phase, GroupPhase::Following))
}

#[derive(Debug, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "a stored format")]
pub struct StoredElection {
    cause: String,
    preferred: Option<NodeId>,
    #[serde(default)]
    planned: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    without_primary: bool,
    #[serde(default)]
    cannot_fetch: BTreeSet<NodeId>,
    drain: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ends_turn: bool,
    loss: Option<LossAccepted>,
    #[serde(default)]
    timeline: Option<TimelineId>,
}

impl From<ElectionState> for StoredElection {
    fn from(election: ElectionState) -> Self {
        Self {
            drain: election.drains(),
            ends_turn: election.ends_turn(),
            loss: election.loss(),
            timeline: election.timeline(),
            cause: election.cause,
            preferred: election.preferred,
            planned: election.planned,
            without_primary: election.without_primary,
            cannot_fetch: election.cannot_fetch,
        }
    }
}

impl From<StoredElection> for ElectionState {
    fn from(stored: StoredElection) -> Self {
        let kind = match (stored.loss, stored.timeline) {
            (None, _) => ElectionKind::Lossless,
            (Some(loss), None) => ElectionKind::WithLoss(loss),
            (Some(loss), Some(timeline)) => ElectionKind::OnTimeline(timeline, loss),
        };
        let stage = match (stored.drain, stored.ends_turn) {
            (false, _) => ElectionStage::Sealing,
            (true, false) => ElectionStage::Draining,
            (true, true) => ElectionStage::EndingTurn,
        };
        let StoredElection { cause, preferred, planned, without_primary, cannot_fetch, .. } =
            stored;
        Self { cause, preferred, planned, without_primary, cannot_fetch, kind, stage }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json, value};

    fn read(stored: &Value) -> GroupPhase {
        let phase = deserialize(stored).unwrap();
        assert_eq!(serialize(&phase, value::Serializer).unwrap(), *stored);
        phase
    }

    #[test]
    fn phases_keep_the_form_of_earlier_releases() {
        let cluster = json!({"of": "tokyo", "leader": 2, "is_replaying": true});
        let following = json!({"phase": {"phase": "forming"}, "standby_cluster": cluster});
        assert_eq!(read(&following).kind().as_str(), "following");
        let electing = json!({"phase": {
            "phase": "electing", "cause": "x", "preferred": 2, "planned": true, "cannot_fetch": [3],
            "drain": true, "ends_turn": true, "loss": {"fenced": true}, "timeline": 7,
        }});
        let election = read(&electing).election().cloned().unwrap();
        let kind = ElectionKind::OnTimeline(TimelineId(7), LossAccepted { fenced: true });
        assert_eq!((election.kind, election.stage), (kind, ElectionStage::EndingTurn));
    }
}
