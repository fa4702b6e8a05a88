//! Standby clusters, and the sites that take turns as the active one.

use super::RolePasswords;
use crate::ids::SystemIdentifier;
use crate::site::{OtherSite, SiteNumber, SiteTerms};
use serde::{Deserialize, Serialize};

/// What a standby cluster needs of the cluster that it follows: the output of `pgtandem-keeper site-key`. It contains
/// passwords.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SiteKey {
    /// The name of the cluster.
    pub site: String,
    /// The number of its site.
    #[serde(default)]
    pub number: SiteNumber,
    /// What the sites have declared so far.
    #[serde(default)]
    pub terms: SiteTerms,
    /// The identifier of its PostgreSQL cluster.
    pub system_identifier: SystemIdentifier,
    /// The passwords of the roles that pgtandem uses in PostgreSQL.
    pub passwords: RolePasswords,
}

/// The body of `POST /v1/formations/{f}/follow`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FollowSite {
    /// The name of the site that is to follow; `None`: that of the formation.
    #[serde(default)]
    pub name: Option<String>,
    /// The key of the cluster to follow.
    pub key: SiteKey,
    /// A further standby cluster, beside the two sites that take turns: it is never promoted.
    #[serde(default)]
    pub read_only: bool,
}

/// The site of a group, in its status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SiteStatus {
    /// Its name.
    pub name: String,
    /// Its number.
    pub number: SiteNumber,
    /// The newest declaration of each site, as read from the archive.
    pub terms: SiteTerms,
    /// Whether this site takes over automatically if the other one is lost.
    pub automatic: bool,
    /// The other site, as last seen in the archive.
    pub other: Option<OtherSite>,
    /// Whether this is a further standby cluster, which is never promoted.
    pub read_only: bool,
    /// Whether an operator has stopped PostgreSQL on all nodes.
    #[serde(default)]
    pub shut_down: bool,
    /// How much WAL of the active site the other one lacks, by the last beat.
    #[serde(default)]
    pub lag_bytes: Option<u64>,
    /// What weakens or prevents a takeover, each with its remedy.
    pub warnings: Vec<String>,
}
