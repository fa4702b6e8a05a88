//! An upgrade in the status.

use crate::ids::NodeName;
use crate::upgrade::UpgradeStage;
use serde::{Deserialize, Serialize};

/// An upgrade of PostgreSQL that is not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UpgradeStatus {
    /// The old major version.
    pub from: u32,
    /// The new one.
    pub to: u32,
    /// How far it is.
    pub stage: UpgradeStage,
    /// The standby that stays on the old version until `upgrade finish`.
    pub kept: Option<NodeName>,
    /// The nodes that work on it, each with its present step.
    pub steps: Vec<(NodeName, String)>,
}
