//! Accepts the connections of a port, and holds each one until its caller is known. Every port of a node uses this.
//!
//! A connection is *new* until its [`Port`] has identified it. Each new connection has its own task. Their number and their time are
//! limited, apart from the limits on known callers. So a stranger never evicts a caller that has completed its handshake.

mod handshake;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird_core::ports::access::Rejection;
use lovebird_core::ports::runtime;
use lovebird_core::ports::runtime::Instant;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};

pub use crate::connection::Socket;
pub use crate::tls::Audience;
pub use handshake::{Greeted, NewConnection};

/// Pause after a failed accept. The usual cause is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What differs between the ports of a node.
pub trait Port: Send + Sync + 'static {
    /// A connection whose caller is known.
    type Arrival: Send + 'static;

    /// Sets the options of a new socket.
    fn configure(stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)
    }

    /// Admits a connection without waiting for its first byte, or hands it back.
    fn admit_at_once(&self, new: NewConnection) -> Result<Self::Arrival, NewConnection> {
        Err(new)
    }

    /// Finds out who calls, by way of [`NewConnection::greet`].
    fn identify(&self, new: NewConnection) -> impl Future<Output = io::Result<Self::Arrival>> + Send;

    /// Counts or logs a connection that was closed while it was new.
    fn reject(&self, reason: Rejection, text: &str);
}

/// The limits on the new connections of a port.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of new connections.
    pub new_max: usize,
    /// A connection that stays new for this long is closed.
    pub timeout: Duration,
    /// What a further connection meets at `new_max`.
    pub when_full: WhenFull,
}

/// How a port makes room for a further new connection. Until there is room, that one waits in the kernel's queue.
#[derive(Clone, Copy, Debug)]
pub enum WhenFull {
    /// Closes none.
    Wait,
    /// Closes the oldest, once it has reached this age. Unless that is zero, it first gets one more look.
    CloseOldest(Duration),
    /// Groups them by IP address, and by whether they have sent a byte. Closes the oldest of the largest group.
    CloseInLargestGroup,
}

/// The accept loop of a port. Dropping it closes the listener and the new connections.
pub struct Admission<P: Port> {
    listener: TcpListener,
    port: Arc<P>,
    limits: Limits,
    tasks: JoinSet<Option<P::Arrival>>,
    /// The new connections, oldest first.
    pending: Vec<Pending>,
}

struct Pending {
    task: AbortHandle,
    /// Asks the task to close the connection, unless the caller can be identified at once.
    last_look: oneshot::Sender<()>,
    source: IpAddr,
    has_spoken: Arc<AtomicBool>,
    accepted_at: Instant,
}

impl<P: Port> Admission<P> {
    /// Accepts nothing until [`Admission::next`] is awaited.
    pub fn new(listener: TcpListener, port: Arc<P>, limits: Limits) -> Self {
        // If the system refuses the longer queue, the port still has its present one.
        let _ = socket2::SockRef::from(&listener).listen(crate::limits::LISTEN_BACKLOG);
        Admission { listener, port, limits, tasks: JoinSet::new(), pending: Vec::new() }
    }

    /// The address of the listener.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Waits for the next connection whose caller is known. Cancelling this loses no connection.
    ///
    /// `waiting` earlier arrivals have no place yet. They count towards [`Limits::new_max`], but are never closed.
    pub async fn next(&mut self, waiting: usize) -> P::Arrival {
        loop {
            let room_in = self.time_until_room(waiting);
            let accept = async {
                match room_in {
                    Some(Duration::ZERO) => {}
                    Some(time) => runtime::sleep(time).await,
                    None => std::future::pending().await,
                }
                self.listener.accept().await
            };
            let accepted = tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next() => match ended {
                    Ok(Some(arrival)) => return arrival,
                    // The connection has failed, or was closed to make room.
                    _ => continue,
                },
                accepted = accept => accepted,
            };
            match accepted {
                Ok((stream, _)) if P::configure(&stream).is_err() => {}
                Ok((stream, address)) => match self.port.admit_at_once(NewConnection::new(stream, address)) {
                    Ok(arrival) => return arrival,
                    Err(new) => self.begin(new, waiting).await,
                },
                Err(error) => {
                    lovebird_core::throttled!(warn, %error, "cannot accept a connection; trying again");
                    runtime::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn is_full(&mut self, waiting: usize) -> bool {
        self.pending.retain(|pending| !pending.task.is_finished());
        self.pending.len() + waiting >= self.limits.new_max
    }

    /// Returns `None` if there is room only after a connection has ceased to be new.
    fn time_until_room(&mut self, waiting: usize) -> Option<Duration> {
        if !self.is_full(waiting) {
            return Some(Duration::ZERO);
        }
        match self.limits.when_full {
            WhenFull::Wait => None,
            WhenFull::CloseOldest(age) => Some(Instant::now().until(self.pending.first()?.accepted_at + age)),
            WhenFull::CloseInLargestGroup => Some(Duration::ZERO),
        }
    }

    fn make_room(&mut self) {
        let position = match self.limits.when_full {
            WhenFull::Wait => None,
            WhenFull::CloseOldest(_) => (!self.pending.is_empty()).then_some(0),
            WhenFull::CloseInLargestGroup => oldest_of_largest_group(
                self.pending.iter().map(|it| (it.source, it.has_spoken.load(Ordering::Relaxed))),
            ),
        };
        if let Some(position) = position {
            let Pending { task, last_look, source, .. } = self.pending.remove(position);
            // On a starved node, the caller may have spoken long ago, and only its task is late. The age limits how many of those stay.
            if matches!(self.limits.when_full, WhenFull::CloseOldest(age) if !age.is_zero()) {
                let _ = last_look.send(());
            } else {
                task.abort();
                reject_surplus(&*self.port, source);
            }
        }
    }

    async fn begin(&mut self, new: NewConnection, waiting: usize) {
        if self.is_full(waiting) {
            self.make_room();
        }
        let (last_look, is_asked) = oneshot::channel();
        self.pending.push(Pending {
            last_look,
            source: new.address.ip(),
            has_spoken: new.has_spoken.clone(),
            accepted_at: Instant::now(),
            task: self.tasks.spawn(identify(self.port.clone(), new, self.limits.timeout, is_asked)),
        });
        if self.pending.len() > self.limits.new_max / 2 {
            // Lets the handshakes run. Otherwise, a burst of honest callers would push each other out.
            runtime::yield_now().await;
        }
    }
}

fn reject_surplus(port: &impl Port, source: IpAddr) {
    let text = format!("there are too many new connections, so one from {source} is closed");
    port.reject(Rejection::Connections, &text);
}

async fn identify<P: Port>(
    port: Arc<P>,
    new: NewConnection,
    timeout: Duration,
    last_look: oneshot::Receiver<()>,
) -> Option<P::Arrival> {
    let address = new.address;
    let mut identifying = pin!(runtime::timeout(timeout, port.identify(new)));
    let identified = tokio::select! {
        biased;
        identified = &mut identifying => identified,
        Ok(()) = last_look => {
            reject_surplus(&*port, address.ip());
            return None;
        }
    };
    match identified {
        Ok(Ok(arrival)) => return Some(arrival),
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
            port.reject(Rejection::Certificate, &format!("the TLS handshake with {address} failed: {error}"));
        }
        // The caller has closed the connection. A probe of the port does that.
        Ok(Err(_)) => {}
        Err(_) => port.reject(Rejection::Timeout, &format!("{address} has connected, but stays silent")),
    }
    None
}

/// Returns the position of the connection to close. A flood of similar connections evicts only connections of its own group.
fn oldest_of_largest_group<G: Ord>(groups: impl Iterator<Item = G>) -> Option<usize> {
    let mut sizes = BTreeMap::new();
    for (position, group) in groups.enumerate() {
        sizes.entry(group).or_insert((0_usize, std::cmp::Reverse(position))).0 += 1;
    }
    sizes.into_values().max().map(|(_, oldest)| oldest.0)
}
