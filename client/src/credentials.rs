//! How a client proves who it is, and how it verifies the monitor.

use crate::error::ClientError;
use net::fingerprint::fingerprints;
use net::token::TokenText;
use net::trust::TrustedAuthorities;
use std::path::PathBuf;

/// What a client identifies itself with, and which monitors it trusts.
#[derive(Clone, Default)]
pub struct ClientCredentials {
    /// The authorities that may certify the monitor; by default those that the host trusts.
    pub trusted: TrustedAuthorities,
    /// The token of an operator, or the identity of a node.
    pub token: Option<String>,
    /// The operator's name, for the events.
    pub user: Option<String>,
    /// The monitor's socket on this host, in place of a network connection.
    pub socket: Option<PathBuf>,
}

impl ClientCredentials {
    /// Trusts the authority that a token names, and identifies itself with the token.
    pub fn with_token(self, token: &str) -> Result<Self, ClientError> {
        self.trust_token(token)?;
        Ok(Self { token: Some(token.trim().to_owned()), ..self })
    }

    /// Trusts the authorities whose certificates (PEM) the monitor has sent.
    pub fn trust_certificates(&self, certificates: Option<&str>) {
        // A file may be damaged. The authority that a token names is trusted then.
        for authority in certificates.and_then(|sent| fingerprints(sent).ok()).into_iter().flatten()
        {
            self.trusted.add(authority);
        }
    }

    /// Trusts only the authorities whose certificates (PEM) the monitor has sent.
    pub fn trust_only(&self, certificates: &str) -> Result<(), ClientError> {
        let replaced = self.trusted.replace(certificates);
        replaced.map_err(|error| ClientError::Setup(error.to_string()))
    }

    /// Trusts the authority that a token names.
    pub fn trust_token(&self, token: &str) -> Result<(), ClientError> {
        let named = TokenText::authority_in(token);
        let named = named.map_err(|error| ClientError::BadToken(error.to_string()))?;
        if let Some(authority) = named {
            self.trusted.add(authority);
        }
        Ok(())
    }
}

impl std::fmt::Debug for ClientCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientCredentials(hidden)")
    }
}
