//! Mutual TLS 1.3.
//!
//! Each certificate names its owner in a URI (`owner`), or has a name that `identities` maps.
//! Host names do not matter, so a node keeps its certificate when it moves.
//! `credentials` reads and checks the files, `connect` opens connections, and `admission` accepts them.
//!
//! A connection lasts only as long as the other side's certificate is valid. It closes when that certificate expires, or when a reload
//! removes its CA. Sessions are never resumed, so each connection shows its certificate.

mod owner;
pub(crate) mod pem;
pub(crate) mod provider;
mod identities;
mod credentials;
mod connect;
#[cfg(feature = "shared-port")]
mod hosts;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use lovebird_core::ports::access::Caller;
use lovebird_core::ports::runtime;
use rustls::pki_types::{CertificateDer, UnixTime};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use webpki::KeyUsage;

use crate::sync::lock;
pub(crate) use connect::{Connector, HandshakeRefused};
use credentials::{Credentials, Files};
pub use identities::Identities;
pub use owner::certificate_uri;

/// Longest time between two checks of a connection's certificate. The wall clock may jump, so one timer until the expiry is not enough.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The name of HTTP/2 in a handshake.
pub(crate) const ALPN: &[u8] = b"h2";

/// The certificate and key of this process, and the CAs that it trusts. All clones share them.
///
/// ```no_run
/// # use lovebird_transport::{Tls, TlsError};
/// let tls = Tls::from_files("certs/ca.pem", "certs/node-1.pem", "certs/node-1.key")?;
/// // Later, after the files have changed:
/// tls.reload()?;
/// # Ok::<(), TlsError>(())
/// ```
#[derive(Clone)]
pub struct Tls {
    /// Locked during a reload.
    files: Arc<Mutex<Files>>,
    current: watch::Sender<Arc<Credentials>>,
}

/// The reason why a certificate, a key or a list of CAs cannot be used. The text names the file.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct TlsError(String);

/// Says whether a node has TLS, and whether it requires TLS from others.
#[derive(Clone, Debug, Default)]
pub enum Security {
    /// No encryption and no certificates.
    #[default]
    Plaintext,
    /// Uses TLS with everybody who has it, and plain TCP with all others. This protects nothing. It lets a cluster switch to TLS node by
    /// node.
    Mixed(Tls),
    /// Both sides of each connection need a certificate.
    Tls(Tls),
}

/// The callers that a port's handshake is for.
#[derive(Clone, Copy, Debug)]
pub enum Audience {
    /// HTTP/2, with a certificate.
    Grpc,
    /// HTTP/1.1, with a certificate.
    Http,
    /// Either version of HTTP, with or without a certificate.
    #[cfg(feature = "shared-port")]
    Anybody,
}

impl Security {
    pub(crate) fn tls(&self) -> Option<&Tls> {
        match self {
            Security::Plaintext => None,
            Security::Mixed(tls) | Security::Tls(tls) => Some(tls),
        }
    }
}

impl Tls {
    /// Reads three PEM files. `ca` holds one or more CAs. `certificate` holds this process's certificate, then any intermediate CAs.
    ///
    /// # Errors
    /// Fails if a file cannot be read, if the key belongs to another certificate, or if the certificate has expired or lacks its
    /// `lovebird://` URI. A node's certificate must also come from one of the CAs.
    pub fn from_files(
        ca: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<Tls, TlsError> {
        Tls::from_files_with(ca, certificate, key, Identities::default())
    }

    /// Like [`Tls::from_files`], but also accepts certificates with other names. That includes this process's own certificate.
    ///
    /// # Errors
    /// As there.
    pub fn from_files_with(
        ca: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        identities: Identities,
    ) -> Result<Tls, TlsError> {
        tracing::fall_back_to_stderr();
        let files = Files { ca: ca.into(), certificate: certificate.into(), key: key.into(), identities };
        let current = watch::Sender::new(Arc::new(files.read()?));
        Ok(Tls { files: Arc::new(Mutex::new(files)), current })
    }

    /// Reads the files again, and blocks meanwhile. New connections use the new contents. An open connection stays, unless the CA of
    /// its other side was removed.
    ///
    /// # Errors
    /// Fails like [`Tls::from_files`], or if the certificate names another owner than before. The old contents then stay in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        let files = lock(&self.files);
        let (old, new) = (self.credentials(), files.read()?);
        if new.owner != old.owner {
            let file = files.certificate.display();
            return Err(TlsError(format!(
                "{file} belongs to {}, but this process is {}",
                new.owner, old.owner
            )));
        }
        self.current.send_replace(Arc::new(new));
        Ok(())
    }

    /// The name of the cluster in the certificate.
    pub fn cluster(&self) -> String {
        self.credentials().owner.cluster.clone()
    }

    /// The role and the name in the certificate.
    pub fn owner(&self) -> Caller {
        self.credentials().owner.caller.clone()
    }

    /// The time at which the certificate or one of its intermediate CAs expires.
    pub fn expiry(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.credentials().expiry_s)
    }

    /// The time about which a node warns. It also counts the trusted CAs.
    pub(crate) fn expiry_s(&self) -> u64 {
        let credentials = self.credentials();
        credentials.expiry_s.min(credentials.first_ca_expiry_s)
    }

    fn credentials(&self) -> Arc<Credentials> {
        self.current.borrow().clone()
    }

    /// Does the server's part of a handshake. Fails if the caller shows a certificate that no trusted CA has signed.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
        audience: Audience,
    ) -> io::Result<(TlsStream<TcpStream>, PeerCertificate)> {
        let server = match audience {
            Audience::Grpc => self.credentials().server.clone(),
            Audience::Http => {
                let mut server = self.credentials().server.clone();
                Arc::make_mut(&mut server).alpn_protocols = vec![b"http/1.1".to_vec()];
                server
            }
            #[cfg(feature = "shared-port")]
            Audience::Anybody => self.credentials().open_server.clone(),
        };
        let stream = TlsAcceptor::from(server).accept(stream).await?;
        let peer = PeerCertificate::new(self, stream.get_ref().1, KeyUsage::client_auth());
        Ok((stream, peer))
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("owner", &self.credentials().owner).finish_non_exhaustive()
    }
}

/// The certificate that the other side of a connection has shown.
pub(crate) struct PeerCertificate {
    tls: Tls,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    usage: KeyUsage,
}

impl PeerCertificate {
    fn new(tls: &Tls, connection: &rustls::CommonState, usage: KeyUsage) -> Self {
        PeerCertificate {
            tls: tls.clone(),
            chain: connection.peer_certificates().unwrap_or_default().to_vec(),
            usage,
        }
    }

    /// Checks the certificate from a handshake that another server has made, because that server may trust other CAs.
    #[cfg(feature = "shared-port")]
    pub(crate) fn verified(tls: &Tls, chain: &[CertificateDer<'static>]) -> Result<Self, String> {
        let (certificate, intermediates) = chain.split_first().ok_or(
            "this node requires a certificate of its cluster: connect with one, and let the node's server ask its callers for theirs",
        )?;
        let usage = KeyUsage::client_auth();
        tls.credentials()
            .verify(certificate, intermediates, usage)
            .map_err(|problem| format!("the caller's certificate {problem}"))?;
        Ok(PeerCertificate { tls: tls.clone(), chain: chain.to_vec(), usage })
    }

    /// Returns the owner, or the reason why the owner is a stranger in this cluster.
    pub(crate) fn caller(&self) -> Result<Caller, String> {
        let certificate = self.chain.first().ok_or("the caller has no certificate")?;
        let caller = self.tls.credentials().identify(certificate);
        caller.map_err(|problem| format!("the caller's certificate {problem}"))
    }

    /// Waits until the certificate is no longer valid.
    pub(crate) async fn distrusted(self) {
        let Some((certificate, intermediates)) = self.chain.split_first() else { return };
        let expiry_s = credentials::expiry_s(certificate).unwrap_or(u64::MAX);
        let mut reloads = self.tls.current.subscribe();
        while self.tls.credentials().verify(certificate, intermediates, self.usage).is_ok() {
            let left = Duration::from_secs(expiry_s.saturating_sub(UnixTime::now().as_secs()).max(1));
            // Both a reload and the timeout lead to the next check.
            let _ = runtime::timeout(left.min(CHECK_INTERVAL), reloads.changed()).await;
        }
    }
}
