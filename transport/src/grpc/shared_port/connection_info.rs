//! What a host knows about the connection of a request. It comes from the request's extensions, which no caller can set.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::ConnectInfo;
use axum::http::Extensions;
use rustls::pki_types::CertificateDer;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};

/// Tells a [`SharedPort`](crate::SharedPort) on which connection a request has come. A tonic server on TCP needs none.
///
/// Any other server with TLS puts this into the extensions of each request, either as it is or within axum's `ConnectInfo`.
/// Without TLS, `ConnectInfo<SocketAddr>` is enough. If a request has no address, the limits on memory count it as a connection of
/// its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionInfo {
    pub(super) address: Option<SocketAddr>,
    pub(super) chain: Arc<Vec<CertificateDer<'static>>>,
}

impl ConnectionInfo {
    /// Takes the caller's address, and its certificates in DER format, as rustls's `peer_certificates` returns them.
    ///
    /// **The certificates must come from your own server's handshake, never from a header.** A certificate is no secret, and only
    /// the handshake proves that the caller has its key.
    pub fn new(address: SocketAddr, certificates: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let chain = certificates.into_iter().map(|der| der.as_ref().to_vec().into()).collect();
        ConnectionInfo { address: Some(address), chain: Arc::new(chain) }
    }

    pub(super) fn of(extensions: &Extensions) -> Self {
        if let Some(given) =
            extensions.get::<Self>().or(extensions.get::<ConnectInfo<Self>>().map(|it| &it.0))
        {
            return given.clone();
        }
        let tls = extensions.get::<TlsConnectInfo<TcpConnectInfo>>();
        let tcp = tls.map(TlsConnectInfo::get_ref).or(extensions.get());
        let from_axum = extensions.get::<ConnectInfo<SocketAddr>>().map(|it| it.0);
        ConnectionInfo {
            address: tcp.and_then(TcpConnectInfo::remote_addr).or(from_axum),
            chain: tls.and_then(TlsConnectInfo::peer_certs).unwrap_or_default(),
        }
    }
}
