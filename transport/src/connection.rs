//! A connection that this process can close at any time: at a shutdown, to make room for another one, or when its certificate has expired.
//!
//! tonic serves each connection in its own task, which ends only when all streams of the connection have ended. An open append
//! stream never ends. Closing the TCP connection ends the task and all its handlers.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// A TCP connection, with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Socket for S {}

/// A socket that closes on a signal. tonic's server attaches the `Info` to each call.
pub(crate) struct Connection<Info> {
    stream: Box<dyn Socket>,
    info: Info,
    /// Resolves when this connection must close. After that, the set is empty. Each read and write asks for the signal,
    /// but the set polls it only after a wake.
    close_signal: FuturesUnordered<BoxFuture<'static, ()>>,
    /// The next bytes that HTTP/2 will write, if the handshake has sent them already.
    sent_ahead: &'static [u8],
}

impl<Info> Connection<Info> {
    pub(crate) fn new(
        stream: Box<dyn Socket>,
        info: Info,
        close_signal: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Connection {
            stream,
            info,
            close_signal: [close_signal.boxed()].into_iter().collect(),
            sent_ahead: &[],
        }
    }

    pub(crate) fn with_sent_ahead(self, sent_ahead: &'static [u8]) -> Self {
        Connection { sent_ahead, ..self }
    }

    /// Returns an error if the connection must close. Otherwise returns the socket, and wakes the current task as soon as the
    /// connection must close.
    fn open_stream(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut Box<dyn Socket>>> {
        if self.close_signal.poll_next_unpin(cx).is_ready() {
            return Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "this process has closed the connection",
            ));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<Info: Unpin> AsyncRead for Connection<Info> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_read(cx, into)
    }
}

impl<Info: Unpin> AsyncWrite for Connection<Info> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !self.sent_ahead.is_empty() {
            let (sent, rest) = self.sent_ahead.split_at(bytes.len().min(self.sent_ahead.len()));
            debug_assert!(bytes.starts_with(sent), "the handshake has sent other bytes");
            self.sent_ahead = rest;
            return Poll::Ready(Ok(sent.len()));
        }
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
        if !self.sent_ahead.is_empty()
            && let Some(first) = slices.iter().find(|slice| !slice.is_empty())
        {
            return self.poll_write(cx, first);
        }
        self.open_stream(cx)?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

impl<Info: Clone + Send + Sync + 'static> Connected for Connection<Info> {
    type ConnectInfo = Info;

    fn connect_info(&self) -> Info {
        self.info.clone()
    }
}
