//! Chooses the implementation of the cryptography.
//!
//! rustls can choose one by itself only if the whole program has turned on exactly one. So a program that uses
//! another one than ring turns the feature `ring` off, and Lovebird then follows its choice.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

use super::TlsError;

/// The provider for all of Lovebird's crates.
#[cfg(feature = "ring")]
pub fn crypto_provider() -> Result<Arc<CryptoProvider>, TlsError> {
    Ok(Arc::new(rustls::crypto::ring::default_provider()))
}

/// The provider for all of Lovebird's crates.
#[cfg(not(feature = "ring"))]
pub fn crypto_provider() -> Result<Arc<CryptoProvider>, TlsError> {
    // rustls shows its choice only through this builder, which panics if there is none.
    std::panic::catch_unwind(|| rustls::ClientConfig::builder().crypto_provider().clone()).map_err(|_| {
        TlsError(
            "TLS needs a crypto provider: turn on Lovebird's feature `ring`, or install one for rustls"
                .to_owned(),
        )
    })
}
