//! The formations of a monitor, their settings and join tokens, and the monitor's own status.

use crate::Timestamp;
use crate::ids::{FormationId, NodeName};
use crate::settings::{GroupSettings, GroupTimers};
use serde::{Deserialize, Serialize};

/// `GET /v1/formations/{f}/settings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FormationSettings {
    /// The formation.
    pub formation: FormationId,
    /// The settings that are stored.
    pub settings: GroupSettings,
    /// The timers in force.
    pub timers: GroupTimers,
    /// How many standbys each commit must wait for.
    pub number_sync_standbys: u32,
}

/// `POST /v1/formations`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CreateFormation {
    /// Its name.
    pub name: FormationId,
    /// Its settings.
    #[serde(default)]
    pub settings: GroupSettings,
}

/// `GET /v1/formations`, and the answer to [`CreateFormation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FormationSummary {
    /// Its name.
    pub name: FormationId,
    /// How many nodes it has.
    pub nodes: usize,
    /// Its primary.
    pub primary: Option<NodeName>,
    /// Its phase.
    pub phase: String,
    /// Whether it takes writes, as its status says. Only the list has this, and only if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writable: Option<bool>,
}

/// The body of `GET /readyz`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReadyStatus {
    /// Whether the monitor serves requests.
    pub ready: bool,
    /// The product's version.
    pub version: String,
    /// The newest migration applied.
    pub schema_version: i64,
    /// When the process started.
    pub started_at: Timestamp,
    /// Its database.
    pub storage: StorageStatus,
}

/// The monitor's database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StorageStatus {
    /// embedded or external.
    #[cfg_attr(test, schemars(extend("enum" = ["embedded", "external"])))]
    pub kind: String,
    /// The postmaster's process id, if the database is embedded.
    pub pid: Option<i32>,
}
