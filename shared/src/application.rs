//! The role, the database and the access rules of an application.

use crate::backup::TaskProgress;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// From where an application may connect by default: the networks that the node is in.
pub const OWN_NETWORKS: &str = "samenet";

/// Words with a meaning in `pg_hba.conf` or in PostgreSQL.
const RESERVED: [&str; 10] = [
    "all",
    "none",
    "postgres",
    "public",
    "replication",
    "samegroup",
    "samerole",
    "sameuser",
    "template0",
    "template1",
];

/// The name of a role or a database. It needs no escaping in SQL, `pg_hba.conf` or a URI.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(try_from = "String")]
pub struct SqlName(String);

/// Text that is no [`SqlName`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSqlName {
    /// A wrong length or character.
    #[error("a name has 1 to 63 letters, digits, '_' and '-'")]
    Syntax,
    /// A name that is not for applications.
    #[error("PostgreSQL or pgtandem reserves this name: choose another")]
    Reserved,
}

impl FromStr for SqlName {
    type Err = InvalidSqlName;
    fn from_str(text: &str) -> Result<Self, InvalidSqlName> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
        if !(1..=63).contains(&text.len()) || !text.chars().all(is_plain) {
            return Err(InvalidSqlName::Syntax);
        }
        if RESERVED.contains(&text) || text.starts_with("pg_") || text.starts_with("pgtandem_") {
            return Err(InvalidSqlName::Reserved);
        }
        Ok(Self(text.to_owned()))
    }
}

impl TryFrom<String> for SqlName {
    type Error = InvalidSqlName;
    fn try_from(text: String) -> Result<Self, InvalidSqlName> {
        text.parse()
    }
}

impl fmt::Display for SqlName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What an application logs in with.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ApplicationLogin {
    /// Its role.
    pub user: SqlName,
    /// Its database.
    pub database: SqlName,
    /// The SCRAM-SHA-256 verifier of its password, as in `pg_authid`.
    pub verifier: String,
    /// Whether an existing role gets this password. Otherwise an existing role is an error.
    #[serde(default)]
    pub replaces_password: bool,
    /// Whether the role and the database must exist, and get no default access rule.
    #[serde(default)]
    pub must_exist: bool,
}

/// The result of the creation of an application.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ApplicationReport {
    /// The id of the operation.
    pub id: u64,
    /// Done or failed.
    pub progress: TaskProgress,
}
