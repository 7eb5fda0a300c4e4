//! Opens TCP connections, and sets their options.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use lovebird_core::ports::runtime::Instant;
use tokio::net::TcpStream;
use tonic::codegen::{Service, StdError};
use tonic::transport::Uri;

use crate::gathering::Gathering;
use crate::stream_limit::{Observed, StreamLimit};

/// The timeout doubles at most this often. With a longer one, TCP would pause for long before it notices that a node is back.
const DOUBLINGS_MAX: u32 = 2;

/// A socket takes no more data while this much is unsent. The rest waits in HTTP/2, where pings and heartbeats can overtake it.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 16 << 10;

/// Sets the options that both ends of a connection have.
pub(crate) fn configure(stream: &TcpStream) -> io::Result<()> {
    // Some sandboxes lack these options. The pings then find a dead link.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_user_timeout(Some(crate::limits::UNACKNOWLEDGED_TIMEOUT));
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    stream.set_nodelay(true)
}

/// Connects to one address. The name look-up has only the system's own timeouts: the next attempt would be just as slow.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    usual: Duration,
    doublings: Arc<AtomicU32>,
    pub(crate) streams_max: Arc<StreamLimit>,
}

impl Dialer {
    pub(crate) fn new(usual: Duration) -> Self {
        Dialer { usual, doublings: Arc::default(), streams_max: Arc::default() }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.usual.saturating_mul(1 << self.doublings.load(Ordering::Relaxed))
    }

    pub(crate) async fn dial(&self, address: &Uri) -> Result<TcpStream, StdError> {
        let (mut connector, timeout, begun) = (HttpConnector::new(), self.timeout(), Instant::now());
        connector.set_connect_timeout(Some(timeout));
        let result = connector.call(address.clone()).await;
        let took = begun.until(Instant::now());
        let doublings = (0..DOUBLINGS_MAX).filter(|doublings| took / (1 << doublings) > self.usual / 4 * 3);
        self.doublings.store(doublings.count() as u32, Ordering::Relaxed);
        let name = address.host().filter(|host| host.starts_with(char::is_alphabetic));
        if let Some(name) = name.filter(|_| took > timeout.saturating_add(Duration::from_secs(1))) {
            lovebird_core::throttled!(warn, "connecting to {name} took {took:.1?}: check the name servers");
        }
        let stream = result?.into_inner();
        configure(&stream)?;
        Ok(stream)
    }
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Observed<Gathering<TcpStream>>>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Self::Response, StdError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, address: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let socket = Gathering::new(this.dial(&address).await?);
            Ok(TokioIo::new(this.streams_max.learn_from(socket)))
        })
    }
}
