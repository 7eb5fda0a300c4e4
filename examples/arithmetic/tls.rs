//! The node's certificate. SIGHUP makes the node read the files again.

use std::error::Error;
use std::path::PathBuf;

use clap::Args;
use lovebird::Tls;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Args)]
pub struct TlsOptions {
    /// PEM file with the CAs that this node trusts. TLS protects the --raft address, but not the --http address.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// PEM file with this node's certificate. On SIGHUP, the node reads all three files again.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM file with this node's private key.
    #[arg(long, value_name = "FILE", requires = "tls_ca")]
    tls_key: Option<PathBuf>,
}

impl TlsOptions {
    /// Reads the files, now and at each SIGHUP.
    pub fn load(&self) -> Result<Option<Tls>, Box<dyn Error>> {
        let (Some(ca), Some(certificate), Some(key)) = (&self.tls_ca, &self.tls_cert, &self.tls_key) else {
            return Ok(None);
        };
        let mut hangups = signal(SignalKind::hangup())?;
        let tls = Tls::from_files(ca, certificate, key)?;
        let reloaded = tls.clone();
        tokio::spawn(async move {
            while hangups.recv().await.is_some() {
                match tokio::task::block_in_place(|| reloaded.reload()) {
                    Ok(()) => tracing::info!("reloaded the certificates"),
                    Err(error) => tracing::error!("the old certificates stay in use: {error}"),
                }
            }
        });
        Ok(Some(tls))
    }
}
