//! Accepts HTTP connections, with and without TLS. Limits their number, and closes idle ones. Otherwise clients could use up the file
//! descriptors that the node needs for its log.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{self, IncomingStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Sleep, sleep, timeout};

use crate::{Caller, Tls};

/// Maximum number of connections whose caller is not known yet. A further one closes the oldest.
const NEW_MAX: usize = 128;

/// Maximum number of connections that may ask only for the node's health. They have places of their own, and only for a short time.
const STRANGERS_MAX: usize = 32;
const STRANGER_TIME: Duration = Duration::from_secs(5);

/// The first byte of a TLS handshake. HTTP begins with a letter.
const TLS_HANDSHAKE: u8 = 0x16;

/// If a connection carries no data in either direction for this time, it is closed. Streams of the log stay open, because they send
/// keep-alive messages at shorter intervals.
const IDLE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub(super) struct Visitor {
    /// The caller of a connection, or the reason why it is a stranger.
    pub(super) caller: Result<Caller, String>,
    /// The timeout of a request that waits for its reply. The connection may be silent for this much longer.
    pub(super) timeout_ms: Arc<AtomicU64>,
}

impl Connected<IncomingStream<'_, Listener>> for Visitor {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        stream.io().visitor.clone()
    }
}

pub(super) struct Listener {
    listener: TcpListener,
    door: Arc<Door>,
    new: JoinSet<Option<(Connection, SocketAddr)>>,
    oldest: VecDeque<AbortHandle>,
}

struct Door {
    tls: Option<Tls>,
    allows_plain: bool,
    callers: Arc<Semaphore>,
    strangers: Arc<Semaphore>,
}

impl Listener {
    pub(super) fn new(
        listener: TcpListener,
        tls: Option<Tls>,
        allows_plain: bool,
        connections_max: usize,
    ) -> Self {
        let [callers, strangers] =
            [connections_max, STRANGERS_MAX].map(|places| Arc::new(Semaphore::new(places)));
        let door = Arc::new(Door { tls, allows_plain, callers, strangers });
        Listener { listener, door, new: JoinSet::new(), oldest: VecDeque::new() }
    }
}

impl Door {
    async fn admit(&self, socket: TcpStream, address: SocketAddr) -> Option<(Connection, SocketAddr)> {
        socket.set_nodelay(true).ok()?;
        let mut first = [0];
        let (stream, mut caller): (Box<dyn Socket>, _) = match &self.tls {
            Some(tls) if socket.peek(&mut first).await.is_ok() && first == [TLS_HANDSHAKE] => {
                tls.accept_http(socket).await.map(|(stream, caller)| (Box::new(stream) as _, caller)).ok()?
            }
            _ if self.allows_plain => (Box::new(socket), Ok(Caller::default())),
            _ => (
                Box::new(socket),
                Err("this port requires TLS: use https, with a certificate of this cluster".to_owned()),
            ),
        };
        let (_permit, time) = match &mut caller {
            Ok(caller) => {
                caller.address = Some(address);
                (self.callers.clone().acquire_owned().await.ok()?, IDLE_MAX)
            }
            Err(_) => (self.strangers.clone().acquire_owned().await.ok()?, STRANGER_TIME),
        };
        Some((
            Connection {
                stream,
                visitor: Visitor { caller, timeout_ms: Arc::default() },
                idle: Box::pin(sleep(time)),
                _permit,
            },
            address,
        ))
    }
}

impl serve::Listener for Listener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        loop {
            // While all places are taken, further clients wait in the kernel's queue. Where probes have places of their own, they pass.
            let next = async {
                if self.door.allows_plain {
                    drop(self.door.callers.acquire().await);
                }
                serve::Listener::accept(&mut self.listener).await
            };
            let (socket, address) = tokio::select! {
                biased;
                Some(admitted) = self.new.join_next() => match admitted {
                    Ok(Some(admitted)) => return admitted,
                    _ => continue,
                },
                accepted = next => accepted,
            };
            let door = self.door.clone();
            if door.tls.is_none() {
                let Some(admitted) = door.admit(socket, address).await else { continue };
                return admitted;
            }
            self.oldest.retain(|task| !task.is_finished());
            self.oldest.push_back(
                self.new.spawn(async move { timeout(IDLE_MAX, door.admit(socket, address)).await.ok()? }),
            );
            self.oldest.drain(..self.oldest.len().saturating_sub(NEW_MAX)).for_each(|task| task.abort());
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// A client connection. It holds its place until it is dropped.
pub(super) struct Connection {
    stream: Box<dyn Socket>,
    visitor: Visitor,
    idle: Pin<Box<Sleep>>,
    _permit: OwnedSemaphorePermit,
}

impl Connection {
    /// `done` is the result of a read or a write. If the operation is still pending and the connection was idle for too long, returns a
    /// timeout error. Otherwise, returns `done`.
    fn check_idle<T>(&mut self, context: &mut Context<'_>, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if done.is_ready() && self.visitor.caller.is_ok() {
            self.idle.as_mut().reset(tokio::time::Instant::now() + IDLE_MAX);
            return done;
        }
        while self.idle.as_mut().poll(context).is_ready() {
            match self.visitor.timeout_ms.swap(0, Ordering::Relaxed) {
                0 => return Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
                ms => self.idle.set(sleep(Duration::from_millis(ms))),
            }
        }
        done
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, into);
        self.check_idle(context, read)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_idle(context, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_ready() { flushed } else { self.check_idle(context, flushed) }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(context);
        self.check_idle(context, closed)
    }
}
