//! Accepts connections, and finds out who calls. Silent sockets and strangers never take the place of a client.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::access::Rejection;
use lovebird_transport::admission::{Admission, Audience, Greeted, Limits, NewConnection, Port, WhenFull};
use lovebird_transport::files_max;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::broker::Broker;
use crate::connection;

/// Maximum number of connections whose caller is not known yet. A further one closes the oldest.
const NEW_MAX: usize = 128;

/// Time for the first byte, and for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const TLS_REQUIRED: &str = "the caller has no TLS: give it security.protocol=SSL";

/// Dropping the future closes all connections.
pub(crate) async fn run(broker: Arc<Broker>, socket: TcpListener) {
    let limits = Limits {
        new_max: (files_max() / 16).clamp(1, NEW_MAX),
        timeout: HANDSHAKE_TIMEOUT,
        when_full: WhenFull::CloseOldest(Duration::ZERO),
    };
    let requires_tls = broker.settings.tls.is_some() && !broker.settings.is_insecure;
    let mut admission = Admission::new(socket, broker.clone(), limits);
    let mut known = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = known.join_next() => {}
            greeted = admission.next(0) => match greeted.caller(requires_tls.then_some(TLS_REQUIRED)) {
                Ok(caller) => drop(known.spawn(connection::serve(broker.clone(), greeted.into_socket(), caller))),
                Err(reason) => broker.reject(Rejection::Certificate, &format!("{reason} ({})", greeted.address)),
            },
        }
    }
}

impl Port for Broker {
    type Arrival = Greeted;

    async fn identify(&self, new: NewConnection) -> io::Result<Greeted> {
        // Kafka's clients name no protocol in their handshake, so the one for HTTP fits them, too.
        new.greet(self.settings.tls.as_ref(), Audience::Http).await
    }

    fn reject(&self, reason: Rejection, text: &str) {
        Broker::reject(self, reason, text);
    }
}
