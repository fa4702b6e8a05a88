//! Settings of PostgreSQL that an operator sets for a whole formation: what the monitor stores, what it sends to a
//! node, what the node reports, and what the operator sees.
//!
//! Which settings are allowed is in `fsm::pgsettings`. Which value a node gets, and when, is in
//! `fsm::group::pgsettings` and `fsm::node::pgsettings`.

use crate::ids::{FormationId, NodeId, NodeName, Revision};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Names and values as text, as in a configuration file.
pub type SettingValues = BTreeMap<String, String>;

/// Settings that must be at least as high on a standby as on the primary (`CheckRequiredParameterValues` in
/// PostgreSQL). Otherwise the standby does not start, or stops replaying.
pub const REQUIRED: [&str; 5] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_wal_senders",
    "max_worker_processes",
];

/// Whether the setting must be at least as high on a standby as on the primary.
pub fn is_required(name: &str) -> bool {
    REQUIRED.contains(&name)
}

/// Settings with which a server runs a program or a library, writes to a chosen file, or admits or empowers a client.
/// `*` stands for any text.
const PRIVILEGED: [&str; 21] = [
    "*_command",
    "*_directory",
    "*_file",
    "*_libraries",
    "*_library",
    "*_path",
    "allow_*",
    "db_user_namespace",
    "event_triggers",
    "gss_*",
    "jit_provider",
    "krb_*",
    "lo_compat_privileges",
    "log_file_mode",
    "log_filename",
    "password_encryption",
    "role",
    "session_authorization",
    "session_replication_role",
    "ssl*",
    "unix_socket_*",
];
/// The settings of all other extensions count as privileged: `plperl.on_init` is a program, for example.
const HARMLESS_EXTENSIONS: [&str; 3] = ["auto_explain", "pg_prewarm", "pg_stat_statements"];

/// Whether a change of the setting needs the role admin.
pub fn is_privileged(name: &str) -> bool {
    let name = name.trim().to_ascii_lowercase();
    if let Some((extension, _)) = name.split_once('.') {
        return !HARMLESS_EXTENSIONS.contains(&extension);
    }
    PRIVILEGED.iter().any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == *pattern,
    })
}

/// What operators have set: part of the durable record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PostgresSettings {
    /// The revision of the record at which a setting last changed; 0: never.
    pub revision: Revision,
    /// For all nodes.
    pub formation: SettingValues,
    /// For single nodes; they override those of the formation.
    pub nodes: BTreeMap<NodeId, SettingValues>,
    /// Members of [`REQUIRED`] that were set and then reset: lowering them has to follow the same order.
    pub released: BTreeSet<String>,
    /// The access rules for all nodes, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hba: Vec<String>,
}

impl PostgresSettings {
    /// The values for a node: its own, and the formation's for the rest.
    pub fn of(&self, node: NodeId) -> SettingValues {
        let mut values = self.formation.clone();
        values.extend(self.nodes.get(&node).cloned().unwrap_or_default());
        values
    }

    /// What is set for one node, or for all.
    pub fn place(&self, node: Option<NodeId>) -> Option<&SettingValues> {
        match node {
            None => Some(&self.formation),
            Some(id) => self.nodes.get(&id),
        }
    }

    /// The names that are set anywhere.
    pub fn names(&self) -> BTreeSet<&str> {
        let all = self.nodes.values().chain([&self.formation]);
        all.flat_map(|values| values.keys().map(String::as_str)).collect()
    }

    /// Members of [`REQUIRED`] that pgtandem manages, or managed before.
    pub fn in_play(&self) -> BTreeSet<&str> {
        let set = self.names().into_iter().filter(|name| is_required(name));
        set.chain(self.released.iter().map(String::as_str)).collect()
    }
}

/// The settings that a node receives with its assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeSettings {
    /// See [`PostgresSettings::revision`].
    pub revision: Revision,
    /// The values to apply as soon as possible.
    pub values: SettingValues,
    /// Limits for each managed member of [`REQUIRED`]. On a primary: the highest value that every standby has. On a
    /// standby: the lowest value that the primary may have. `None`: unknown, so a primary does not raise the setting
    /// and a standby does not lower it.
    pub limits: BTreeMap<String, Option<u64>>,
    /// See [`PostgresSettings::hba`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hba: Vec<String>,
}

impl NodeSettings {
    /// Whether the operator has set the same, whatever the revision and the limits.
    pub fn same_terms(&self, other: &Self) -> bool {
        self.values == other.values && self.hba == other.hba
    }
}

/// A server's values of one member of [`REQUIRED`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RequiredValue {
    /// The value it runs with.
    pub running: u64,
    /// The value after a restart; `None` if it cannot be read.
    pub next: Option<u64>,
}

/// What a keeper reports about the settings of its server; empty while the server is down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SettingsReport {
    /// The newest [`NodeSettings::revision`] that the server has loaded.
    pub revision: Revision,
    /// The values in force of the settings that are set.
    pub in_force: SettingValues,
    /// The names of all settings that wait for a restart.
    pub pending_restart: BTreeSet<String>,
    /// Its values of [`REQUIRED`].
    pub required: BTreeMap<String, RequiredValue>,
    /// The newest values, if the server rejected them; the previous ones stay in force.
    pub refused: Option<RefusedSettings>,
}

/// Values that a server rejected.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RefusedSettings {
    /// The [`NodeSettings::revision`] that they came with.
    pub revision: Revision,
    /// The server's error message.
    pub why: String,
}

/// The settings of one version of PostgreSQL (`pg_settings`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SettingCatalogue {
    /// `server_version`.
    pub version: String,
    /// By name, as PostgreSQL spells it.
    pub settings: BTreeMap<String, KnownSetting>,
}

/// A setting of PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KnownSetting {
    /// bool, integer, real, enum or string.
    pub vartype: String,
    /// The unit of its numbers, such as `8kB` or `ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// The smallest value, in the unit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_val: Option<String>,
    /// The largest value, in the unit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_val: Option<String>,
    /// The values of an enum.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub enumvals: Vec<String>,
    /// When it can be changed: internal, postmaster, sighup and others.
    pub context: String,
}

/// `GET /v1/formations/{f}/postgres-settings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PostgresConfig {
    /// The formation.
    pub formation: FormationId,
    /// See [`PostgresSettings::revision`].
    pub revision: Revision,
    /// What is set for all nodes.
    pub values: SettingValues,
    /// The access rules for all nodes.
    #[serde(default)]
    pub hba: Vec<String>,
    /// The nodes, by id.
    pub nodes: Vec<NodeConfig>,
}

/// A node in [`PostgresConfig`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeConfig {
    /// Its name.
    pub name: NodeName,
    /// The values that override them on this node.
    pub values: SettingValues,
    /// Whether its keeper reports, its server runs, and it is not in maintenance.
    pub reachable: bool,
    /// Whether its server has loaded the newest values.
    pub applied: bool,
    /// The values in force.
    pub in_force: SettingValues,
    /// The settings that wait for a restart.
    pub pending_restart: BTreeSet<String>,
    /// Why its keeper rejected the newest values.
    pub refused: Option<String>,
    /// What the node waits for before it applies the values.
    pub waits: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_run_code_or_grant_access_are_privileged() {
        let privileged = "Archive_Command archive_library shared_preload_libraries search_path ssl \
            ssl_passphrase_command log_directory log_filename plperl.on_init unix_socket_permissions";
        for name in privileged.split_whitespace() {
            assert!(is_privileged(name), "{name}");
        }
        let harmless = "work_mem max_connections log_temp_files temp_file_limit archive_timeout \
            track_commit_timestamp auto_explain.log_min_duration";
        for name in harmless.split_whitespace() {
            assert!(!is_privileged(name), "{name}");
        }
    }
}
