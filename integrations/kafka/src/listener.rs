//! Accepts connections, and finds out who calls. Silent sockets and strangers never take the place of a client.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::access::{Caller, Rejection};
use lovebird_transport::files_max;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::broker::Broker;
use crate::connection::{self, Socket};

/// Maximum number of connections whose caller is not known yet. A further one closes the oldest.
const NEW_MAX: usize = 128;

/// Time for the first byte, and for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The first byte of a TLS handshake. A request begins with 0, the highest byte of its length.
const TLS_HANDSHAKE: u8 = 0x16;

/// Pause after a failed `accept`, for example because the process has no files left.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Dropping the future closes all connections.
pub(crate) async fn run(broker: Arc<Broker>, socket: TcpListener) {
    let (mut new, mut known) = (JoinSet::new(), JoinSet::new());
    let (mut oldest, new_max) = (VecDeque::<AbortHandle>::new(), (files_max() / 16).clamp(1, NEW_MAX));
    loop {
        tokio::select! {
            biased;
            Some(_) = known.join_next() => {}
            Some(identified) = new.join_next() => match identified {
                Ok(Ok(Some((stream, caller)))) => drop(known.spawn(connection::serve(broker.clone(), stream, caller))),
                Ok(Ok(None)) => {}
                Ok(Err(_)) => broker.reject(Rejection::Timeout, "a new connection has stayed silent"),
                Err(_) => broker.reject(Rejection::Connections, "there are too many new connections"),
            },
            accepted = socket.accept() => match accepted {
                Ok((stream, address)) => {
                    oldest.retain(|task| !task.is_finished());
                    oldest.push_back(new.spawn(timeout(HANDSHAKE_TIMEOUT, identify(broker.clone(), stream, address))));
                    oldest.drain(..oldest.len().saturating_sub(new_max)).for_each(|task| task.abort());
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    lovebird_core::throttled!(warn, %error, "the Kafka port cannot accept a connection");
                    sleep(RETRY_PAUSE).await;
                }
            },
        }
    }
}

async fn identify(
    broker: Arc<Broker>,
    stream: TcpStream,
    address: SocketAddr,
) -> Option<(Box<dyn Socket>, Caller)> {
    stream.set_nodelay(true).ok()?;
    let mut first = [0];
    stream.peek(&mut first).await.ok().filter(|count| *count > 0)?;
    let refuse = |reason: &str| broker.reject(Rejection::Certificate, &format!("{reason} ({address})"));
    let (stream, caller): (Box<dyn Socket>, _) = match &broker.settings.tls {
        // Kafka's clients name no protocol in their handshake, so the one for HTTP fits them, too.
        Some(tls) if first == [TLS_HANDSHAKE] => {
            let (stream, caller) =
                tls.accept_http(stream).await.map_err(|error| refuse(&error.to_string())).ok()?;
            (Box::new(stream), caller)
        }
        Some(_) if !broker.settings.is_insecure => {
            (Box::new(stream), Err("the caller has no TLS: give it security.protocol=SSL".to_owned()))
        }
        _ => (Box::new(stream), Ok(Caller::default())),
    };
    let mut caller = caller.map_err(|reason| refuse(&reason)).ok()?;
    caller.address = Some(address);
    Some((stream, caller))
}
