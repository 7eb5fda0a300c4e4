//! Keeps a server from getting the password in clear text over a connection without TLS.
//!
//! tokio-postgres answers such a request unasked. Its only hook on the socket is that for TLS. So [`Withhold`] poses as a direct
//! handshake, which sends nothing, and then watches the server's first message.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};

pub(crate) const WITHHELD: &str = "the server asks for the password in clear text, on a connection without TLS: give the \
                                   server TLS or scram-sha-256, or accept the risk with sslmode=disable";

/// The message `AuthenticationCleartextPassword`: its tag, its length, and its kind.
const REQUEST: [u8; 9] = *b"R\0\0\0\x08\0\0\0\x03";

/// Needs `SslMode::Require` and `SslNegotiation::Direct`.
pub(crate) struct Withhold;

pub(crate) struct Watched {
    socket: Socket,
    /// The first bytes from the server, up to the length of [`REQUEST`].
    first: Vec<u8>,
}

impl MakeTlsConnect<Socket> for Withhold {
    type Stream = Watched;
    type TlsConnect = Withhold;
    type Error = Infallible;

    fn make_tls_connect(&mut self, _: &str) -> Result<Withhold, Infallible> {
        Ok(Withhold)
    }
}

impl TlsConnect<Socket> for Withhold {
    type Stream = Watched;
    type Error = Infallible;
    type Future = Ready<Result<Watched, Infallible>>;

    fn connect(self, socket: Socket) -> Self::Future {
        ready(Ok(Watched { socket, first: Vec::new() }))
    }
}

impl TlsStream for Watched {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, into))?;
        let missing = REQUEST.len() - self.first.len();
        self.first.extend(into.filled()[before..].iter().take(missing));
        if self.first == REQUEST {
            into.set_filled(before);
            return Poll::Ready(Err(io::Error::other(WITHHELD)));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
