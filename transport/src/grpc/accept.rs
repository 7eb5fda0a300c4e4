//! Accepts connections, and finds out who their callers are.
//!
//! A connection is *new* until its first byte has arrived and its TLS handshake, if any, has ended. Each new connection has its own task.
//! Then the connection enters the [`Registry`] for its role. New connections and each role have separate limits. So a stranger never
//! evicts a caller that has completed its handshake.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Map, OptionFuture, Shared};
use lovebird_core::ports::access::{Caller, CallerRole, Rejection};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Endpoint;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};

use super::connection_limit::{Registry, Remote};
use crate::connection::{Connection, Socket};
use crate::gathering::Gathering;
use crate::limits::{
    HANDSHAKE_TIMEOUT, NEW_CONNECTIONS_MAX, OPERATOR_CONNECTIONS_MAX, STRANGER_BYTES_MAX,
    STRANGER_CONNECTIONS_MAX,
};
use crate::tls::{PeerCertificate, Security};

/// Pause after a failed accept. The usual cause is a lack of file descriptors.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The first byte of a TLS handshake. HTTP/2 begins with another byte.
pub(super) const TLS_HANDSHAKE: u8 = 0x16;

const TLS_REQUIRED: &str = "this node requires TLS: connect with a certificate of its cluster";

/// Resolves when all connections must close. To close them, the server drops the matching `oneshot` sender.
pub(super) type CloseSignal = Shared<Map<oneshot::Receiver<()>, fn(Result<(), oneshot::error::RecvError>)>>;

/// Accepts the connections of a server. Dropping it closes the new connections.
pub(super) struct Acceptor {
    listener: TcpListener,
    endpoint: Arc<dyn Endpoint>,
    security: Security,
    close_signal: CloseSignal,
    handshakes: JoinSet<Option<Identified>>,
    /// The new connections, oldest first.
    new: Vec<NewConnection>,
    new_max: usize,
    /// The connections of clients and of anonymous callers. Nodes are here too, but do not count.
    clients: Arc<Registry>,
    operators: Arc<Registry>,
    strangers: Arc<Registry>,
}

struct NewConnection {
    task: AbortHandle,
    source: IpAddr,
    /// Whether the first byte has arrived.
    has_spoken: Arc<AtomicBool>,
}

/// A connection whose caller is known.
struct Identified {
    socket: Box<dyn Socket>,
    address: SocketAddr,
    /// The caller, or the reason why the caller is a stranger.
    caller: Result<Caller, String>,
    certificate: Option<PeerCertificate>,
}

impl Acceptor {
    pub(super) fn new(
        listener: TcpListener,
        endpoint: Arc<dyn Endpoint>,
        security: Security,
        connections_max: usize,
        close_signal: CloseSignal,
    ) -> Self {
        let files = files_max();
        Acceptor {
            listener,
            endpoint,
            security,
            close_signal,
            handshakes: JoinSet::new(),
            new: Vec::new(),
            new_max: NEW_CONNECTIONS_MAX.min(files / 8),
            clients: Registry::new(connections_max.min(files / 2)),
            operators: Registry::new(OPERATOR_CONNECTIONS_MAX.min(files / 32)),
            strangers: Registry::new(STRANGER_CONNECTIONS_MAX.min(files / 32)),
        }
    }

    /// Waits for the next connection that the server should serve.
    pub(super) async fn next(&mut self) -> Connection<Arc<Remote>> {
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.handshakes.join_next() => {
                    // An error means that the task was aborted, to make room for another connection.
                    if let Some(connection) = ended.ok().flatten().and_then(|identified| self.register(identified)) {
                        return connection;
                    }
                }
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, address)) => self.begin_handshake(stream, address).await,
                    Err(error) => {
                        lovebird_core::throttled!(warn, %error, "cannot accept a connection; trying again");
                        runtime::sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }

    async fn begin_handshake(&mut self, stream: TcpStream, address: SocketAddr) {
        self.new.retain(|connection| !connection.task.is_finished());
        if self.new.len() >= self.new_max
            && let Some(position) = oldest_of_largest_group(
                self.new.iter().map(|new| (new.source, new.has_spoken.load(Ordering::Relaxed))),
            )
        {
            let NewConnection { task, source, .. } = self.new.remove(position);
            task.abort();
            self.endpoint
                .count_rejection(Rejection::Connections, &format!("{source} opens too many connections"));
        }
        let has_spoken = Arc::new(AtomicBool::new(false));
        let (endpoint, security, speaks) = (self.endpoint.clone(), self.security.clone(), has_spoken.clone());
        let task = self.handshakes.spawn(async move {
            let (reason, text) = match runtime::timeout(
                HANDSHAKE_TIMEOUT,
                identify(stream, address, &security, &speaks),
            )
            .await
            {
                Ok(Ok(identified)) => return Some(identified),
                Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                    (Rejection::Certificate, format!("the TLS handshake with {address} failed: {error}"))
                }
                // The caller has closed the connection. A probe of the port does that.
                Ok(Err(_)) => return None,
                Err(_) => (Rejection::Timeout, format!("{address} has connected, but stays silent")),
            };
            endpoint.count_rejection(reason, &text);
            None
        });
        self.new.push(NewConnection { task, source: address.ip(), has_spoken });
        if self.new.len() > self.new_max / 2 {
            // Lets the handshakes run. Otherwise, a burst of honest callers would push each other out.
            runtime::yield_now().await;
        }
    }

    /// Returns `None` if the caller's role has too many connections.
    fn register(&self, identified: Identified) -> Option<Connection<Arc<Remote>>> {
        let Identified { mut socket, address, mut caller, certificate } = identified;
        let registry = match &mut caller {
            Ok(caller) => {
                caller.address = Some(address);
                if caller.role == CallerRole::Operator { &self.operators } else { &self.clients }
            }
            // A stranger stays only to get the reason for its refusal.
            Err(reason) => {
                self.endpoint.count_rejection(Rejection::Certificate, &format!("{reason} ({address})"));
                let (reader, writer) = tokio::io::split(socket);
                socket = Box::new(tokio::io::join(reader.take(STRANGER_BYTES_MAX), writer));
                &self.strangers
            }
        };
        let registration = registry.register(&self.endpoint, caller)?;
        let shutdown = self.close_signal.clone();
        Some(Connection::new(Box::new(Gathering::new(socket)), registration.remote.clone(), async move {
            tokio::select! {
                biased;
                () = shutdown => {}
                () = registration.remote.clone().closed() => {}
                Some(()) = OptionFuture::from(certificate.map(PeerCertificate::distrusted)) => {}
            }
            drop(registration);
        }))
    }
}

/// Returns the position of the connection to close. A flood of similar connections evicts only connections of its own group.
fn oldest_of_largest_group<G: Ord>(groups: impl Iterator<Item = G>) -> Option<usize> {
    let mut sizes = BTreeMap::new();
    for (position, group) in groups.enumerate() {
        sizes.entry(group).or_insert((0_usize, std::cmp::Reverse(position))).0 += 1;
    }
    sizes.into_values().max().map(|(_, oldest)| oldest.0)
}

async fn identify(
    stream: TcpStream,
    address: SocketAddr,
    security: &Security,
    has_spoken: &AtomicBool,
) -> io::Result<Identified> {
    crate::dial::configure(&stream)?;
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    has_spoken.store(true, Ordering::Relaxed);
    if let (Some(tls), [TLS_HANDSHAKE]) = (security.tls(), first) {
        let (stream, certificate) = tls.accept(stream).await?;
        let caller = certificate.caller();
        return Ok(Identified { socket: Box::new(stream), address, caller, certificate: Some(certificate) });
    }
    let caller = match security {
        Security::Tls(_) => Err(TLS_REQUIRED.to_owned()),
        Security::Plaintext | Security::Mixed(_) => Ok(Caller::default()),
    };
    Ok(Identified { socket: Box::new(stream), address, caller, certificate: None })
}

/// Number of files that this process may open, sockets included.
pub fn files_max() -> usize {
    #[cfg(not(unix))]
    let limit: Option<u64> = None;
    #[cfg(unix)]
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crowd_does_not_push_out_a_slow_handshake() {
        assert_eq!(oldest_of_largest_group(["handshake", "silent", "other", "silent"].iter()), Some(1));
        assert_eq!(oldest_of_largest_group(["b", "a", "c"].iter()), Some(0));
    }
}
