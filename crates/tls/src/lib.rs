//! The crypto provider of all TLS and QUIC connections.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The provider for a rustls configuration.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring())
}

/// Makes it the process's default, which libraries such as reqwest need. A default that is already set stays.
pub fn install_provider() {
    let _ = ring().install_default();
}

#[expect(deprecated, reason = "ring lacks post-quantum key exchange; see docs/design/dependencies.md")]
fn ring() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
