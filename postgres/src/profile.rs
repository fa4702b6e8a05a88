//! The configuration of a server as PostgreSQL itself reports it. An adoption is judged by comparing two of these.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

/// The query, for a superuser. Its one value is hexadecimal, since files may have any encoding. A look at the files
/// marks the parameters that wait for a restart, so that comes first.
pub const QUERY: &str = "\
    SELECT encode(textsend(json_build_object( \
        'written', (SELECT coalesce(json_object_agg(lower(name), setting ORDER BY seqno), '{}') \
            FROM pg_file_settings WHERE name IS NOT NULL), \
        'parameters', (SELECT json_object_agg(lower(name), json_build_object( \
                'value', coalesce(reset_val, ''), 'source', source, 'is_pending', pending_restart)) \
            FROM pg_settings WHERE context <> 'internal'), \
        'rules', (SELECT coalesce(json_agg(json_build_object( \
                'text', concat_ws(' ', type, array_to_string(database, ','), array_to_string(user_name, ','), address, auth_method), \
                'details', sha256(textsend(concat_ws(' ', database, user_name, netmask, options))), \
                'error', CASE WHEN type IS NULL THEN 'line ' || line_number || ': ' || split_part(coalesce(error, 'invalid rule'), ': ', 1) END)), '[]') \
            FROM pg_hba_file_rules), \
        'loaded_us', (extract(epoch FROM pg_conf_load_time()) * 1000000)::bigint, \
        'mappings', (SELECT coalesce(json_agg(ARRAY[map_name, sys_name, pg_username]::text), '[]') \
            FROM pg_ident_file_mappings WHERE (SELECT size FROM pg_stat_file(current_setting('ident_file'), true)) IS NOT NULL) \
    )::text), 'hex')";

/// The answer to [`QUERY`]. Names are in lower case.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct ServerProfile {
    /// The values in the files as they are now.
    pub written: BTreeMap<String, String>,
    /// The values in force.
    pub parameters: BTreeMap<String, ParameterInForce>,
    /// The access rules in the files, in order.
    pub rules: Vec<AccessRule>,
    /// The time of the last reload, in microseconds.
    loaded_us: u64,
    /// The lines of `pg_ident.conf`.
    pub mappings: Vec<String>,
}

/// A row of `pg_settings`.
#[derive(Clone, Debug, Deserialize)]
pub struct ParameterInForce {
    /// In the unit of the parameter, as `postgres -C` prints it.
    pub value: String,
    /// Where the value is from.
    pub source: ParameterSource,
    /// The files have another value, which needs a restart.
    pub is_pending: bool,
}

/// `GucSource_Names` in PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum ParameterSource {
    /// Nothing sets it.
    #[serde(rename = "default")]
    Default,
    /// A variable of the postmaster, such as `PGDATESTYLE`.
    #[serde(rename = "environment variable")]
    Variable,
    /// A configuration file.
    #[serde(rename = "configuration file")]
    File,
    /// The command line of the postmaster.
    #[serde(rename = "command line")]
    CommandLine,
    /// The session, its role or database, or a calculation of the server. The configured value cannot be seen.
    #[serde(other)]
    Other,
}

/// A row of `pg_hba_file_rules`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRule {
    /// The rule without its options, which may have a password.
    pub text: String,
    /// A hash of the rest.
    details: String,
    /// Why PostgreSQL cannot use it.
    pub error: Option<String>,
}

impl ServerProfile {
    /// When the server last read its files. No view has the access rules that are in force.
    pub fn loaded(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_micros(self.loaded_us)
    }

    /// Reads the answer to [`QUERY`].
    pub fn parse(answer: &str) -> Option<Self> {
        serde_json::from_str(&String::from_utf8_lossy(&hex::decode(answer.trim()).ok()?)).ok()
    }
}
