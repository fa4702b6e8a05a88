//! Encrypted connections: the monitor's certificate authority, how clients recognize the monitor and the nodes, and the
//! HTTP server, which speaks HTTP and HTTPS on one port.
//!
//! No certificates have to be copied: a token contains the fingerprint of the authority, and servers send the
//! authority's certificate with their own.

#![cfg_attr(
    test,
    expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")
)]

pub mod authority;
pub mod channel;
pub mod fingerprint;
pub mod keeper_call;
pub mod monitor;
pub mod node;
pub mod nodes;
mod resolver;
pub mod secrets;
pub mod server;
pub mod token;
pub mod trust;

use rustls::crypto::{CryptoProvider, ring};
// Only for their features: see Cargo.toml.
use std::sync::Arc;
use {chrono as _, tokio_util as _};

/// Why TLS cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A certificate could not be created or read.
    #[error("{0}")]
    Certificate(#[from] rcgen::Error),
    /// A key, a chain or a configuration that cannot be used.
    #[error("{0}")]
    Tls(#[from] rustls::Error),
    /// A file or text with certificates that cannot be used.
    #[error("{0}")]
    Pem(String),
}

/// Only the fast groups, which all clients of TLS 1.3 know. With P-384, which some prefer, a handshake takes the server
/// several times as long.
fn provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    Arc::new(CryptoProvider { kx_groups, ..program::tls::provider() })
}
