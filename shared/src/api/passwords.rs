//! The passwords of the roles that pgtandem uses in PostgreSQL, and their rotation.

use super::SiteKey;
use crate::ids::NodeName;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// One set for each formation. `Debug` hides them.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RolePasswords {
    /// Of `pgtandem_replicator`.
    pub replicator: String,
    /// Of `pgtandem_monitor`.
    pub monitor: String,
    /// Of `pgtandem_keeper`.
    pub keeper: String,
}

impl RolePasswords {
    /// Names this set without revealing it.
    pub fn tag(&self) -> u32 {
        let hash = Sha256::digest([&*self.replicator, &self.monitor, &self.keeper].join("\n"));
        hash.first_chunk().copied().map_or(0, u32::from_be_bytes)
    }

    /// Whether each is long, and needs no quoting in a password file.
    pub fn are_usable(&self) -> bool {
        [&self.replicator, &self.monitor, &self.keeper].iter().all(|password| {
            (32..=256).contains(&password.len())
                && password.bytes().all(|byte| byte.is_ascii_alphanumeric())
        })
    }
}

impl std::fmt::Debug for RolePasswords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RolePasswords(hidden)")
    }
}

/// The body of `POST /v1/formations/{f}/passwords`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RotatePasswords {
    /// The key of another site, whose passwords are taken in place of new ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<SiteKey>,
    /// The active site gets new passwords, although other sites do not know them.
    pub alone: bool,
}

/// The answer, and that to `GET` of the same path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PasswordChange {
    /// Whether all keepers have the present passwords, and all servers unless this is a standby cluster.
    pub done: bool,
    /// The nodes that do not yet.
    pub waiting_for: Vec<NodeName>,
    /// The servers get the passwords from the active site.
    pub is_standby_cluster: bool,
}
