//! Chooses the implementation of the cryptography.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The provider for all of Lovebird's crates. It does not depend on the one that the program has chosen for itself.
#[allow(deprecated, reason = "rustls warns that ring has no post-quantum algorithms")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
