//! The cryptography of all TLS connections.

use rustls::crypto::{CryptoProvider, ring};

/// The algorithms of ring, which builds in seconds for each processor that we ship for.
#[expect(deprecated, reason = "ring has no post-quantum key exchange: docs/guides/security.md")]
pub fn provider() -> CryptoProvider {
    ring::default_provider()
}
