//! Opens a TLS connection to a node, and checks that the right node answers.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, pending};
use hyper_util::rt::TokioIo;
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::runtime;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError,
    SignatureScheme,
};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::codegen::{Service, StdError};
use tonic::transport::Uri;
use webpki::KeyUsage;

use super::credentials::Credentials;
use super::{ALPN, PeerCertificate, Tls};
use crate::connection::Connection;
use crate::dial::Dialer;
use crate::gathering::Gathering;
use crate::stream_limit::Observed;

/// The first bytes of each client of HTTP/2.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The reason why a handshake has failed, and will fail again until an operator acts.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct HandshakeRefused(String);

/// Opens tonic's connections to one node.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    pub(crate) tls: Tls,
    pub(crate) address: String,
    /// The node that must answer; `None` accepts any node of the cluster.
    pub(crate) expected: Option<NodeId>,
    /// Whether to use plain TCP if the node has no TLS.
    pub(crate) allows_plaintext: bool,
    pub(crate) dialer: Dialer,
}

impl Connector {
    async fn connect(&self, uri: &Uri) -> Result<Connection<()>, StdError> {
        let socket = self.dialer.dial(uri).await?;
        let error = match runtime::timeout(self.dialer.timeout(), self.shake_hands(socket)).await? {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        let address = &self.address;
        let reason = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            Some(Error::InvalidMessage(_)) if self.allows_plaintext => {
                return Ok(Connection::new(Box::new(self.dialer.dial(uri).await?), (), pending()));
            }
            Some(Error::InvalidMessage(_)) => format!("the node at {address} does not use TLS"),
            Some(Error::InvalidCertificate(CertificateError::Other(problem))) => {
                format!("the certificate of the node at {address} {problem}")
            }
            Some(Error::AlertReceived(alert)) => {
                format!(
                    "the node at {address} refuses the certificate of {}: {}",
                    self.tls.owner(),
                    explain(*alert)
                )
            }
            _ => return Err(error.into()),
        };
        Err(HandshakeRefused(reason).into())
    }

    async fn shake_hands(&self, socket: TcpStream) -> io::Result<Connection<()>> {
        let credentials = self.tls.credentials();
        let verifier = NodeVerifier { credentials: credentials.clone(), expected: self.expected };
        let mut config = ClientConfig::builder_with_provider(credentials.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("aws-lc supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(credentials.own.clone());
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.resumption = Resumption::disabled();
        // The verifier ignores the host's name. But a proxy on the way may need it to find the node.
        let host =
            self.address.rsplit_once(':').and_then(|(host, _)| ServerName::try_from(host.to_owned()).ok());
        let host = host.unwrap_or_else(|| Ipv4Addr::UNSPECIFIED.into());
        let mut stream = TlsConnector::from(Arc::new(config)).connect(host, socket).await?;
        // In TLS 1.3, the node checks our certificate after our part of the handshake has ended. Its next bytes are either a refusal,
        // or the settings of HTTP/2. A shared port that also speaks HTTP/1 sends those only after our preface.
        let sent = stream.write_all(PREFACE).await.and(stream.flush().await);
        // A refusal may make the write fail, but only the read tells the reason.
        stream.fill_buf().await?;
        sent?;
        let peer = PeerCertificate::new(&self.tls, stream.get_ref().1, KeyUsage::server_auth());
        Ok(Connection::new(Box::new(stream), (), peer.distrusted()).with_sent_ahead(PREFACE))
    }
}

fn explain(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateExpired => {
            "it has expired or is not valid yet, by that node's clock".to_owned()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it is not signed by a CA that the node trusts (on a shared port, its server)".to_owned()
        }
        alert => format!("TLS alert {alert:?}"),
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Observed<Gathering<Connection<()>>>>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Self::Response, StdError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let socket = Gathering::new(this.connect(&uri).await?);
            Ok(TokioIo::new(this.dialer.streams_max.learn_from(socket)))
        })
    }
}

/// Verifies a certificate like rustls's own verifier, but compares the owner's URI instead of a host name.
#[derive(Debug)]
struct NodeVerifier {
    credentials: Arc<Credentials>,
    expected: Option<NodeId>,
}

impl NodeVerifier {
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), String> {
        self.credentials.verify(certificate, intermediates, KeyUsage::server_auth())?;
        let owner = self.credentials.identify(certificate)?;
        match (owner.node(), self.expected) {
            (None, _) => Err(format!("belongs to {owner}, not to a node")),
            (Some(node), Some(expected)) if node != expected => {
                Err(format!("belongs to {owner}, not to node {expected}"))
            }
            (Some(_), _) => Ok(()),
        }
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.check(certificate, intermediates) {
            Ok(()) => Ok(ServerCertVerified::assertion()),
            Err(problem) => {
                Err(CertificateError::Other(OtherError(Arc::new(HandshakeRefused(problem)))).into())
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.credentials.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.credentials.provider.signature_verification_algorithms.supported_schemes()
    }
}
