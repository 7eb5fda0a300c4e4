//! Gives a node's certificate to a server that makes its own handshakes.

use std::error::Error;

use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig};

use super::credentials::{read_text, unusable};
use super::{Tls, TlsError};
use crate::sync::lock;

impl Tls {
    /// Lets `server` show this certificate, and ask its callers for theirs without requiring one.
    pub(crate) fn secure(&self, server: Server) -> Result<Server, TlsError> {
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
}
