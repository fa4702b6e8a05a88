//! Tokens, and what their holders may do.

use crate::Timestamp;
use crate::ids::NodeName;
use crate::named::named;
use serde::{Deserialize, Serialize};

named! {
    /// What the holder of a token may do. Each role from `viewer` on may also do what the ones before it may do.
    TokenRole {
        /// A keeper may join with it.
        Join => "join",
        /// A monitor may join with it, and gets a copy of all data and secrets.
        Monitor => "monitor",
        /// May read everything except tokens.
        Viewer => "viewer",
        /// May also change settings and the primary, and restart nodes.
        Operator => "operator",
        /// May also drop nodes and formations, accept data loss, and change who has access.
        Admin => "admin",
    }
}

impl TokenRole {
    /// Whether the holder may do what needs the role `needed`.
    pub fn includes(self, needed: Self) -> bool {
        self == needed || (self > needed && needed >= Self::Viewer)
    }
}

/// `GET /v1/formations/{f}/tokens`: the tokens with which keepers join the formation, and those of operators. The
/// token itself is only in the answer to its creation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AccessToken {
    /// The id, for revocation.
    pub id: String,
    /// The token.
    pub token: Option<String>,
    /// What its holder may do.
    #[serde(default = "join")]
    pub role: TokenRole,
    /// When it was created.
    pub created_at: Timestamp,
    /// Who created it.
    #[serde(default)]
    pub created_by: Option<String>,
    /// When it expires; `None`: never.
    #[serde(default)]
    pub expires_at: Option<Timestamp>,
    /// When it was last used, to about a minute.
    #[serde(default)]
    pub last_used_at: Option<Timestamp>,
}

/// The body of `POST /v1/formations/{f}/tokens`; without one, a token for keepers that never expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CreateToken {
    /// What its holder may do.
    #[serde(default = "join")]
    pub role: TokenRole,
    /// In how many seconds it expires; `None`: never.
    #[serde(default)]
    pub expires_in_s: Option<u64>,
}

/// The answer to `POST /v1/https/require`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HttpsRequired {
    /// Whether plain HTTP has ended.
    pub required: bool,
    /// The nodes whose keepers still use it.
    pub waiting_for: Vec<NodeName>,
}

/// The answer to `POST /v1/authority/replace` and `DELETE /v1/authority/former`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AuthorityChange {
    /// Whether all nodes have certificates of the present authority, and trust the right ones.
    pub done: bool,
    /// The nodes that do not yet.
    pub waiting_for: Vec<NodeName>,
}

impl AuthorityChange {
    /// With the names of the nodes that do not have new certificates yet.
    pub fn new(waiting_for: Vec<NodeName>) -> Self {
        Self { done: waiting_for.is_empty(), waiting_for }
    }
}

/// `GET /v1/authority`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AuthorityCertificate {
    /// The certificates of the authorities that certify the monitor and the nodes, as PEM.
    pub certificate: String,
}

/// The body of `POST /v1/nodes/{id}/certificate`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CertificateRequest {
    /// The certificate signing request (PEM). Only its key counts: the monitor knows the names.
    pub request: String,
}

/// The answer: the certificate of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct IssuedCertificate {
    /// The certificate, followed by those of the authorities (PEM).
    pub chain: String,
    /// The authorities by which the nodes recognize each other (PEM). The first has signed the certificate.
    pub authorities: String,
    /// The node's address in it.
    pub host: String,
    /// When a new one should be requested.
    pub renew_at: Timestamp,
    /// When it ends.
    pub ends_at: Timestamp,
    /// The load balancer's name in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balancer: Option<String>,
    /// The formation's `certificate-names` in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

fn join() -> TokenRole {
    TokenRole::Join
}

impl Default for CreateToken {
    fn default() -> Self {
        Self { role: TokenRole::Join, expires_in_s: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_for_joining_opens_nothing_else() {
        for role in TokenRole::ALL {
            assert_eq!(role.includes(TokenRole::Join), *role == TokenRole::Join);
            assert_eq!(role.includes(TokenRole::Monitor), *role == TokenRole::Monitor);
            let joins = [TokenRole::Join, TokenRole::Monitor].contains(role);
            assert_eq!(role.includes(TokenRole::Viewer), !joins);
        }
        assert!(TokenRole::Admin.includes(TokenRole::Operator));
        assert!(!TokenRole::Viewer.includes(TokenRole::Operator));
    }
}
