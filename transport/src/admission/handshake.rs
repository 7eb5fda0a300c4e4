//! Tells TLS from plain text by a connection's first byte, and does the server's part of the handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lovebird_core::ports::access::Caller;
use tokio::net::TcpStream;

use crate::connection::{Connection, Socket};
use crate::tls::{ALPN, Audience, PeerCertificate, Tls};

/// The first byte of a TLS handshake. HTTP begins with a letter, and a request of Kafka with 0, the highest byte of its length.
const TLS_HANDSHAKE: u8 = 0x16;

/// Enough for the method and the path of a health check.
const FIRST_BYTES_MAX: usize = 16;

/// A connection whose caller is not known yet.
pub struct NewConnection {
    stream: TcpStream,
    pub(super) address: SocketAddr,
    /// Whether the first byte has arrived.
    pub(super) has_spoken: Arc<AtomicBool>,
}

/// A connection after its handshake, or one that needs none.
pub struct Greeted {
    pub(crate) socket: Box<dyn Socket>,
    /// `None` for plain text.
    pub(crate) certificate: Option<PeerCertificate>,
    /// The caller's address.
    pub address: SocketAddr,
    /// Whether the handshake has chosen HTTP/2.
    pub has_chosen_http2: bool,
    /// A copy of the first plain text that has arrived. The socket still delivers it.
    pub first_bytes: Vec<u8>,
}

impl NewConnection {
    pub(super) fn new(stream: TcpStream, address: SocketAddr) -> Self {
        NewConnection { stream, address, has_spoken: Arc::default() }
    }

    /// Takes the connection as plain text, without waiting for its first byte.
    pub fn into_plain(self) -> Greeted {
        Greeted {
            socket: Box::new(self.stream),
            certificate: None,
            address: self.address,
            has_chosen_http2: false,
            first_bytes: Vec::new(),
        }
    }

    /// Waits for the first byte. If that begins a handshake and the port has TLS, completes the handshake.
    ///
    /// # Errors
    /// `InvalidData` means that the handshake has failed. Any other error means that the caller has closed the connection.
    pub async fn greet(self, tls: Option<&Tls>, audience: Audience) -> io::Result<Greeted> {
        let mut first = [0; FIRST_BYTES_MAX];
        let count = self.stream.peek(&mut first).await?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.has_spoken.store(true, Ordering::Relaxed);
        let Some(tls) = tls.filter(|_| first[0] == TLS_HANDSHAKE) else {
            return Ok(Greeted { first_bytes: first[..count].to_vec(), ..self.into_plain() });
        };
        let (stream, certificate) = tls.accept(self.stream, audience).await?;
        Ok(Greeted {
            has_chosen_http2: stream.get_ref().1.alpn_protocol() == Some(ALPN),
            socket: Box::new(stream),
            certificate: Some(certificate),
            address: self.address,
            first_bytes: Vec::new(),
        })
    }
}

impl Greeted {
    /// Whether the connection has no TLS.
    pub fn is_plain(&self) -> bool {
        self.certificate.is_none()
    }

    /// Returns the caller, or the reason why it is a stranger. A port that requires TLS gives that reason for plain text as `if_plain`.
    pub fn caller(&self, if_plain: Option<&str>) -> Result<Caller, String> {
        let mut caller = match (&self.certificate, if_plain) {
            (Some(certificate), _) => certificate.caller()?,
            (None, Some(reason)) => return Err(reason.to_owned()),
            (None, None) => Caller::default(),
        };
        caller.address = Some(self.address);
        Ok(caller)
    }

    /// The socket. It closes once the caller's certificate is no longer valid.
    pub fn into_socket(self) -> Box<dyn Socket> {
        match self.certificate {
            Some(certificate) => Box::new(Connection::new(self.socket, (), certificate.distrusted())),
            None => self.socket,
        }
    }
}
