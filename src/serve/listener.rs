//! Accepts HTTP connections, with and without TLS. Limits their number, and closes idle ones. Otherwise clients could use up the file
//! descriptors that the node needs for its log.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{self, IncomingStream};
use lovebird_core::ports::access::Rejection;
use lovebird_core::ports::transport::Endpoint;
use lovebird_transport::admission::{
    Admission, Audience, Greeted, Limits, NewConnection, Port, Socket, WhenFull,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep};

use super::failing_connections::Strikes;
use super::places::{Place, Places};
use super::refusals::Refusals;
use super::stay::Stay;
use super::usage::Usage;
use crate::Tls;
use crate::security::Caller;

/// Maximum number of connections without a place. A further one closes the oldest whose caller is not known yet.
const NEW_MAX: usize = 128;

/// Where plain HTTP is allowed, such a connection stays at least this long. So the clients of a burst do not push
/// each other out before their first request.
const NEW_GRACE: Duration = Duration::from_millis(500);

/// Maximum number of connections that may ask only for the node's health. They have places of their own, and only for a short time.
const STRANGERS_MAX: usize = 32;
const STRANGER_TIME: Duration = Duration::from_secs(5);

const TLS_REQUIRED: &str = "this port requires TLS: use https, with a certificate of this cluster";

/// If a connection carries no data in either direction for this time, it is closed, unless the server owes it an answer. Streams of the
/// log stay open, because they send keep-alive messages at shorter intervals.
const IDLE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct Visitor {
    /// The caller of a connection, or the reason why it is a stranger.
    pub(super) caller: Result<Caller, String>,
    /// Whether the connection has no TLS.
    pub(super) is_plain: bool,
    pub(super) usage: Arc<Usage>,
    pub(super) strikes: Arc<Strikes>,
    pub(super) places: Arc<Places>,
    pub(super) stay: Arc<Stay>,
    address: SocketAddr,
    refusals: Refusals,
}

impl Visitor {
    /// Counts a refused request. The log names who has sent it.
    pub(super) fn count_refusal(&self, reason: Rejection, text: &str) {
        let name = self.caller.as_ref().map(|caller| format!("{caller} at ")).unwrap_or_default();
        self.refusals.count(reason, &format!("{text} ({name}{})", self.address));
    }
}

impl Connected<IncomingStream<'_, Listener>> for Visitor {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        stream.io().visitor.clone()
    }
}

pub(super) struct Listener {
    admission: Admission<Door>,
    door: Arc<Door>,
    /// The callers that wait for a place.
    waiting: JoinSet<(Connection, SocketAddr)>,
}

struct Door {
    tls: Option<Tls>,
    allows_plain: bool,
    callers: Arc<Places>,
    strangers: Arc<Places>,
    refusals: Refusals,
}

/// A connection whose caller is known.
struct Arrival {
    greeted: Greeted,
    caller: Result<Caller, String>,
    /// `None` if the caller must wait for one.
    place: Option<Place>,
}

impl Listener {
    pub(super) fn new(
        listener: TcpListener,
        tls: Option<Tls>,
        allows_plain: bool,
        connections_max: usize,
    ) -> Self {
        let refusals = Refusals::default();
        let callers = Places::new(connections_max, refusals.clone());
        // A stranger is counted when its request is refused, and a probe is no refused caller.
        let strangers = Places::new(STRANGERS_MAX, Refusals::default());
        let door = Arc::new(Door { tls, allows_plain, callers, strangers, refusals });
        let grace = if allows_plain { NEW_GRACE } else { Duration::ZERO };
        let limits = Limits { new_max: NEW_MAX, timeout: IDLE_MAX, when_full: WhenFull::CloseOldest(grace) };
        Listener { admission: Admission::new(listener, door.clone(), limits), door, waiting: JoinSet::new() }
    }

    /// Lets the node count and log the callers that this port refuses.
    pub(super) fn report_to(&self, node: Arc<dyn Endpoint>) {
        self.door.refusals.report_to(node);
    }

    /// On all interfaces, the host is that of `node_address`.
    pub(super) fn url(&self, node_address: &str) -> io::Result<String> {
        let scheme = if self.door.allows_plain { "http" } else { "https" };
        let own = self.admission.local_addr()?;
        Ok(match node_address.rsplit_once(':').filter(|_| own.ip().is_unspecified()) {
            Some((host, _)) => format!("{scheme}://{host}:{}", own.port()),
            None => format!("{scheme}://{own}"),
        })
    }

    fn let_wait(&mut self, arrival: Arrival) {
        // A port with only TLS never stops accepting, so there the callers must leave room for probes.
        if self.door.allows_plain || self.waiting.len() < NEW_MAX - STRANGERS_MAX {
            let door = self.door.clone();
            self.waiting.spawn(async move { arrival.enter(door.callers.take().await, &door) });
        } else {
            let text = "all --http-connections are taken, and too many callers wait for one";
            self.door.refusals.count(Rejection::Connections, text);
        }
    }
}

impl Port for Door {
    type Arrival = Arrival;

    /// Without TLS, all callers are alike, so a free place need not wait for the first byte.
    fn admit_at_once(&self, new: NewConnection) -> Result<Arrival, NewConnection> {
        if self.tls.is_none()
            && self.allows_plain
            && let Some(place) = self.callers.try_take()
        {
            let greeted = new.into_plain();
            return Ok(Arrival { caller: greeted.caller(None), greeted, place: Some(place) });
        }
        Err(new)
    }

    async fn identify(&self, new: NewConnection) -> io::Result<Arrival> {
        let greeted = new.greet(self.tls.as_ref(), Audience::Http).await?;
        let mut caller = greeted.caller((!self.allows_plain).then_some(TLS_REQUIRED));
        let mut place = caller.as_ref().ok().and_then(|_| self.callers.try_take());
        if place.is_none() && is_probe(&greeted.first_bytes) {
            caller = Err("this connection serves only one health check".to_owned());
        }
        if caller.is_err() {
            place = Some(self.strangers.take().await);
        }
        Ok(Arrival { greeted, caller, place })
    }

    fn reject(&self, reason: Rejection, text: &str) {
        self.refusals.count(reason, text);
    }
}

/// Whether these first bytes of a connection ask for the node's health.
fn is_probe(request: &[u8]) -> bool {
    let mut words = request.split(|byte| b" ?".contains(byte));
    matches!(words.nth(1), Some(b"/health" | b"/ready")) && words.next().is_some()
}

impl Arrival {
    fn enter(self, place: Place, door: &Door) -> (Connection, SocketAddr) {
        let Arrival { greeted, caller, .. } = self;
        let address = greeted.address;
        let idle = Box::pin(sleep(if caller.is_ok() { IDLE_MAX } else { STRANGER_TIME }));
        let visitor = Visitor {
            caller,
            is_plain: greeted.is_plain(),
            usage: place.usage.clone(),
            strikes: Arc::default(),
            places: place.places.clone(),
            stay: Stay::on(place),
            address,
            refusals: door.refusals.clone(),
        };
        (Connection { stream: greeted.into_socket(), visitor, idle }, address)
    }
}

impl serve::Listener for Listener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        loop {
            let waiting = self.waiting.len();
            tokio::select! {
                biased;
                Some(admitted) = self.waiting.join_next() => {
                    if let Ok(admitted) = admitted {
                        return admitted;
                    }
                }
                mut arrival = self.admission.next(waiting) => match arrival.place.take() {
                    Some(place) => return arrival.enter(place, &self.door),
                    None => self.let_wait(arrival),
                },
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.admission.local_addr()
    }
}

/// A client connection. It holds its place or its seat until it is dropped.
pub(super) struct Connection {
    stream: Box<dyn Socket>,
    visitor: Visitor,
    idle: Pin<Box<Sleep>>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.visitor.stay.end();
    }
}

impl Connection {
    /// `done` is the result of a read or a write. If the operation is still pending and the connection was idle for too long, returns a
    /// timeout error. Otherwise, returns `done`.
    fn check_idle<T>(&mut self, context: &mut Context<'_>, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if done.is_ready() && self.visitor.caller.is_ok() {
            self.idle.as_mut().reset(Instant::now() + IDLE_MAX);
            return done;
        }
        if done.is_pending() && self.visitor.usage.must_close(context.waker()) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        while self.idle.as_mut().poll(context).is_ready() {
            if !self.visitor.usage.is_owed_an_answer() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.idle.as_mut().reset(Instant::now() + IDLE_MAX);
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
        self.visitor.usage.note_sending(written.is_pending());
        self.check_idle(context, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.visitor.usage.note_sending(flushed.is_pending());
        if flushed.is_ready() { flushed } else { self.check_idle(context, flushed) }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(context);
        self.check_idle(context, closed)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use axum::body::{Body, Bytes};
    use futures_util::{FutureExt, StreamExt, stream};
    use tokio::io::{AsyncReadExt, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;

    /// Also returns the client's end.
    fn connection() -> (Connection, DuplexStream) {
        let (server, client) = duplex(64);
        let place = Places::new(1, Refusals::default()).try_take().unwrap();
        let visitor = Visitor {
            caller: Ok(Caller::default()),
            is_plain: true,
            usage: place.usage.clone(),
            strikes: Arc::default(),
            places: place.places.clone(),
            stay: Stay::on(place),
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            refusals: Refusals::default(),
        };
        let idle = Box::pin(sleep(IDLE_MAX));
        (Connection { stream: Box::new(server), visitor, idle }, client)
    }

    async fn survives_an_hour_of_silence(connection: &mut Connection) -> bool {
        timeout(Duration::from_secs(3600), connection.read_u8()).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_stays_open_until_its_request_is_answered() {
        let (mut connection, _client) = connection();
        let request = connection.visitor.usage.open_request();
        assert!(survives_an_hour_of_silence(&mut connection).await);
        let _response = request.respond(Body::empty());
        assert!(!survives_an_hour_of_silence(&mut connection).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_connection_is_not_unused_before_the_server_has_listened_to_it() {
        let (mut connection, _client) = connection();
        for is_spare in [false, true] {
            sleep(Duration::from_secs(2)).await;
            assert!(connection.read_u8().now_or_never().is_none());
            assert_eq!(connection.visitor.usage.spare_since().is_some(), is_spare);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_is_closed_if_its_client_owes_the_body() {
        let (mut connection, _client) = connection();
        let request = connection.visitor.usage.open_request();
        let never = Body::from_stream(stream::pending::<io::Result<Bytes>>());
        let mut body = request.receive(never).into_data_stream();
        assert!(body.next().now_or_never().is_none());
        assert!(!survives_an_hour_of_silence(&mut connection).await);
    }
}
