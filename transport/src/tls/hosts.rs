//! Gives a node's certificate to a server whose other callers need none.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::runtime;
use rustls::crypto::CryptoProvider;
use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig};

use super::credentials::{read_text, unusable};
use super::provider::crypto_provider;
use super::{Tls, TlsError};
use crate::sync::lock;

/// The interval at which a server looks for renewed files.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

impl Tls {
    /// Lets `server` show this certificate, and ask its callers for theirs without requiring one.
    pub(crate) fn secure(&self, server: Server) -> Result<Server, TlsError> {
        // tonic takes the provider of the process. rustls chooses that by itself only in a program with exactly one, and panics in
        // any other. An error means that the program has chosen already.
        let _ = CryptoProvider::install_default(Arc::unwrap_or_clone(crypto_provider()));
        let files = lock(&self.files);
        let config = ServerTlsConfig::new()
            .identity(Identity::from_pem(read_text(&files.certificate)?, read_text(&files.key)?))
            .client_ca_root(Certificate::from_pem(read_text(&files.ca)?))
            .client_auth_optional(true);
        // tonic's own text is only "transport error".
        server
            .tls_config(config)
            .map_err(|error| unusable(&files.certificate, error.source().unwrap_or(&error)))
    }

    /// Reloads the files whenever they have changed. Never returns.
    pub(crate) async fn follow_files(&self) {
        let mut tried = self.credentials().digest;
        let mut last_seen = tried;
        loop {
            runtime::sleep(RENEWAL_INTERVAL).await;
            let tls = self.clone();
            let seen = runtime::blocking(move || lock(&tls.files).digest()).await;
            // A renewal writes several files. So they count only when they have stayed the same for one interval.
            if seen == last_seen && seen != tried {
                tried = seen;
                let tls = self.clone();
                match runtime::blocking(move || tls.reload()).await {
                    Ok(()) => tracing::info!("reloaded the certificates, because their files have changed"),
                    Err(error) => tracing::warn!("the old certificates stay in use: {error}"),
                }
            }
            last_seen = seen;
        }
    }
}
