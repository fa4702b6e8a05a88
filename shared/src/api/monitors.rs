//! The monitors, and which of them leads.

use super::{ApiError, ErrorReason};
use crate::ids::NodeName;
use crate::named::named;
use serde::{Deserialize, Serialize};

/// `GET /v1/monitors`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MonitorList {
    /// The monitor that decides; `None`: there is no majority.
    pub leader: Option<NodeName>,
    /// Rises with each election of a leader; 0 for a single monitor.
    pub term: u64,
    /// How many monitors can lead.
    pub voters: usize,
    /// How many of them are connected and work.
    pub connected: usize,
    /// How many more may fail before failover stops.
    pub tolerates: usize,
    /// All monitors, by name.
    pub monitors: Vec<MonitorStatus>,
    /// Problems that need an operator's attention.
    pub warnings: Vec<String>,
}

impl MonitorList {
    /// The best next leader: the working follower to which most keepers report.
    pub fn successor(&self) -> Result<&MonitorStatus, ApiError> {
        let able = self.monitors.iter().rev().filter(|monitor| monitor.can_take_over());
        able.max_by_key(|monitor| monitor.keepers).ok_or_else(|| {
            let message =
                "no other monitor can lead: 'pgtandem monitors' shows no follower in the state ok";
            ApiError::new(ErrorReason::NoCandidate, message)
        })
    }

    /// The monitor of this name.
    pub fn named(&self, name: &NodeName) -> Result<&MonitorStatus, ApiError> {
        self.monitors.iter().find(|monitor| monitor.name == *name).ok_or_else(|| {
            let known: Vec<_> = self.monitors.iter().map(|it| it.name.as_str()).collect();
            let message = format!("there is no monitor {name}; there is: {}", known.join(", "));
            ApiError::new(ErrorReason::UnknownMonitor, message)
        })
    }
}

impl MonitorStatus {
    /// Whether it is a follower that works.
    pub fn can_take_over(&self) -> bool {
        self.role == MonitorRole::Follower && self.state == MonitorState::Ok
    }
}

/// A monitor in [`MonitorList`]. Values are missing while it is not connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MonitorStatus {
    /// Its name.
    pub name: NodeName,
    /// The first URL that it advertises.
    pub url: Option<String>,
    /// Its role.
    pub role: MonitorRole,
    /// Whether it works.
    pub state: MonitorState,
    /// The newest entry of the replicated log that is in its tables; `None` without such a log.
    pub applied: Option<u64>,
    /// By how many entries it is behind the most advanced monitor.
    pub behind: Option<u64>,
    /// How many keepers report to it directly.
    pub keepers: Option<usize>,
    /// How many nodes all formations have.
    pub nodes: Option<usize>,
    /// Its version.
    pub version: Option<String>,
    /// Its zone, if it has one and is connected.
    #[serde(default)]
    pub zone: Option<String>,
    /// The machine that its container runs on, if it names one and is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
}

named! {
    /// The role of a monitor.
    MonitorRole {
        /// Decides, and answers the keepers.
        Leader => "leader",
        /// Can become the leader.
        Follower => "follower",
        /// Has a copy of the data, but no vote.
        Learner => "learner",
    }
}

named! {
    /// Whether a monitor works. The descriptions continue a sentence that begins with its name.
    MonitorState {
        /// works
        Ok => "ok",
        /// is receiving its copy of the data
        Joining => "joining",
        /// is not connected: start it, or replace it with 'pgtandem monitors remove'
        Unreachable => "unreachable",
        /// cannot write to its database: see its log and its disk
        StoreUnavailable => "store_away",
        /// was restored from an old copy and has no vote: use 'pgtandem monitors remove', then join it with an empty directory
        WentBack => "went_back",
        /// cannot read what a newer monitor has written: upgrade it
        Outdated => "outdated",
    }
}

/// The body of `POST /v1/monitors/transfer`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TransferLeader {
    /// The next leader; `None`: the follower to which most keepers report.
    #[serde(default)]
    pub to: Option<NodeName>,
}
