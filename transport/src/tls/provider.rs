//! Chooses the implementation of the cryptography.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The provider for all of Lovebird's crates. It does not depend on the one that the program has chosen for itself.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}
