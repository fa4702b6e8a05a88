//! What keepers remember of their monitor's access, so that a rebuilt monitor is no more open than the lost one.

use serde::{Deserialize, Serialize};

/// Which clients of a monitor need a token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NeededTokens {
    /// Operators on other hosts.
    pub operators: bool,
    /// New nodes of the formation.
    pub nodes: bool,
    /// The IDs of the tokens that were revoked last, among those that monitors without data could begin with.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revoked: Vec<String>,
}
