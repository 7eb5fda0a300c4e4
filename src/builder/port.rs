//! The builder's settings for a port that the program has opened.

use std::io;
use std::net::TcpListener;
use std::sync::{Arc, Mutex, PoisonError};

#[cfg(feature = "shared-port")]
use lovebird_transport::SharedPort;

use super::NodeBuilder;

/// Where a node's calls come from.
#[derive(Clone)]
pub(super) enum Port {
    /// The node opens a socket.
    Own,
    Given(GivenSocket),
    #[cfg(feature = "shared-port")]
    Shared(SharedPort),
}

/// The program's socket, until the end of the first start.
#[derive(Clone)]
pub(super) struct GivenSocket(Arc<Mutex<Option<TcpListener>>>);

impl GivenSocket {
    /// A start may need several attempts, and the port must stay open between them. So each attempt gets a duplicate.
    pub(super) fn duplicate(&self) -> Option<io::Result<tokio::net::TcpListener>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(|socket| {
            let socket = socket.try_clone()?;
            socket.set_nonblocking(true)?;
            tokio::net::TcpListener::from_std(socket)
        })
    }
}

impl Port {
    /// Leaves the socket to the node alone. If a clone of the builder kept it open, the callers of a stopped node would hang.
    pub(super) fn end_start(&self) {
        if let Port::Given(GivenSocket(socket)) = self {
            *socket.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}

impl<S> NodeBuilder<S> {
    /// Like [`NodeBuilder::listen`], with a socket that is open already: for example one on port 0, or one from systemd. tokio's
    /// listener converts with `into_std`.
    ///
    /// The socket closes when the node stops or fails to start. A clone of this builder then opens the same address again. While
    /// the node waits for its cluster, callers time out, whereas a closed port would refuse them at once.
    pub fn listener(mut self, socket: TcpListener) -> Self {
        if let Ok(address) = socket.local_addr() {
            self.settings.config.listen = address.to_string();
        }
        self.settings.port = Port::Given(GivenSocket(Arc::new(Mutex::new(Some(socket)))));
        self
    }

    /// Takes the node's calls from your own server, instead of opening a port. [`embed`](crate::embed) explains how. This needs the
    /// feature `shared-port`.
    ///
    /// The node needs [`NodeBuilder::tls`] or [`NodeBuilder::insecure`], even on loopback. Its address in [`NodeBuilder::member`] is
    /// that of your server.
    #[cfg(feature = "shared-port")]
    pub fn shared_port(mut self, port: &SharedPort) -> Self {
        self.settings.port = Port::Shared(port.clone());
        self
    }
}
