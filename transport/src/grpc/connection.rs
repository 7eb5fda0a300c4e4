//! A connection that this node can close at any time: when the server shuts down, or when the [registry](super::connection_limit) closes
//! it.
//!
//! tonic serves each connection in its own task, which ends only when all streams of the connection have ended. An open append
//! stream never ends. Closing the TCP connection ends the task and all its handlers.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Map, Shared, select};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tonic::transport::server::Connected;

use super::connection_limit::{Caller, Registration};

/// Resolves when all connections must close. To close them, the server drops the matching `oneshot` sender.
pub(super) type CloseSignal = Shared<Map<oneshot::Receiver<()>, fn(Result<(), oneshot::error::RecvError>)>>;

/// A TCP connection that the server can close.
pub(super) struct Connection {
    stream: TcpStream,
    registration: Registration,
    /// Resolves when this connection must close. After that, the field is `None`.
    close_signal: Option<BoxFuture<'static, ()>>,
}

impl Connection {
    pub(super) fn new(stream: TcpStream, registration: Registration, close_signal: CloseSignal) -> Self {
        let closed = registration.caller.clone().closed().boxed();
        Connection {
            stream,
            registration,
            close_signal: Some(select(close_signal, closed).map(drop).boxed()),
        }
    }

    /// Returns an error if the connection must close. Otherwise returns the TCP stream, and wakes the current task as soon as the
    /// connection must close.
    fn open_stream(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut TcpStream>> {
        if self.close_signal.as_mut().is_none_or(|close_signal| close_signal.poll_unpin(cx).is_ready()) {
            self.close_signal = None;
            return Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "this node has closed the connection",
            ));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_read(cx, into)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.open_stream(cx)?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.open_stream(cx)?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<Caller>;

    fn connect_info(&self) -> Arc<Caller> {
        self.registration.caller.clone()
    }
}
