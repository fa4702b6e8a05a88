//! All values of a cluster in one request, and what that request changes.

use crate::ids::NodeName;
use crate::settings::{FormationKey, NodeKey};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Parameters of PostgreSQL; `None` resets one that no declaration has had.
pub type DeclaredParameters = BTreeMap<String, Option<String>>;

/// The wanted state of a cluster. A value that the former declaration had, and this one lacks, is reset. Others stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClusterDeclaration {
    /// The settings of the formation.
    #[cfg_attr(test, schemars(with = "BTreeMap<String, String>"))]
    pub settings: BTreeMap<FormationKey, String>,
    /// Further settings, which a command may override until they change here.
    #[cfg_attr(test, schemars(with = "BTreeMap<String, String>"))]
    pub defaults: BTreeMap<FormationKey, String>,
    /// The parameters of all nodes.
    pub parameters: DeclaredParameters,
    /// The nodes, also those that have not joined yet.
    #[cfg_attr(test, schemars(with = "BTreeMap<String, DeclaredNode>"))]
    pub nodes: BTreeMap<NodeName, DeclaredNode>,
    /// The hosts with a monitor.
    pub monitors: BTreeSet<String>,
    /// Lines of `pg_hba.conf`, in order.
    pub access_rules: Vec<String>,
    /// They replace the rules from commands too.
    pub has_all_rules: bool,
    /// A hash of each option that only the hosts apply, by which an older declaration is recognised.
    pub host_options: BTreeMap<String, String>,
}

/// A node in a declaration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DeclaredNode {
    /// Its address.
    pub host: String,
    /// Its settings, except name, host and port.
    #[cfg_attr(test, schemars(with = "BTreeMap<String, String>"))]
    pub settings: BTreeMap<NodeKey, String>,
    /// Its own parameters.
    pub parameters: DeclaredParameters,
}

/// The request to put a declaration in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DeclarationRequest {
    /// The wanted state.
    pub declaration: ClusterDeclaration,
    /// What a release before 0.5 has applied. It counts only if the monitors have no declaration.
    #[serde(default)]
    pub former: Option<ClusterDeclaration>,
    /// Accepts that it takes later changes back.
    #[serde(default)]
    pub revert: bool,
    /// Only checks it, and returns the difference.
    #[serde(default)]
    pub dry_run: bool,
}

/// The answer to a declaration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClusterDifference {
    /// The monitors had another declaration, or other values.
    pub is_new: bool,
    /// The values that change.
    pub changes: Vec<ValueChange>,
    /// Why some values need a repeated request.
    pub postponed: Vec<String>,
    /// The members that were declared, and are no longer. The caller drops them.
    pub former_nodes: BTreeSet<NodeName>,
    /// The same for the hosts of monitors.
    pub former_monitors: BTreeSet<String>,
    /// The host that may restart or remove a monitor now.
    pub monitor_turn: Option<String>,
}

/// One changed value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ValueChange {
    /// What kind of value it is.
    pub kind: ValueKind,
    /// The node that has it; `None`: the formation.
    pub node: Option<NodeName>,
    /// Its name, or the text of a rule.
    pub key: String,
    /// The new value; `None`: it is reset or removed.
    pub value: Option<String>,
}

crate::named::named! {
    /// The kinds of declared values.
    ValueKind {
        /// A setting of the formation or of a node.
        Setting => "setting",
        /// A parameter of PostgreSQL.
        Parameter => "parameter",
        /// An access rule; its value is its position.
        AccessRule => "access_rule",
    }
}

impl fmt::Display for ValueChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, node, key, value } = self;
        let what = match (kind, node, value) {
            (ValueKind::AccessRule, _, Some(at)) => return write!(f, "set rule {at} to '{key}'"),
            (ValueKind::AccessRule, _, None) => return write!(f, "remove the rule '{key}'"),
            (ValueKind::Setting, Some(node), _) => format!("node {node}.{key}"),
            (ValueKind::Parameter, Some(node), _) => format!("parameter {key} of {node}"),
            (ValueKind::Setting | ValueKind::Parameter, None, _) => format!("{kind} {key}"),
        };
        match value {
            Some(value) => write!(f, "set {what} to {value}"),
            None => write!(f, "reset {what}"),
        }
    }
}
