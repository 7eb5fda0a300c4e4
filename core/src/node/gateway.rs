//! The port at which a node serves the clients of another protocol, such as Kafka's.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

#[derive(Default)]
pub(super) struct Gateway {
    /// The host and the port.
    pub(super) address: OnceLock<(String, u16)>,
    is_closing: AtomicBool,
    /// Shared, because several tasks may wait for the same shutdown.
    drain: OnceLock<Shared<BoxFuture<'static, ()>>>,
}

impl Gateway {
    /// The address to which other members may send clients.
    pub(super) fn advertised(&self) -> Option<&(String, u16)> {
        self.address.get().filter(|_| !self.is_closing.load(Ordering::SeqCst))
    }

    pub(super) fn drain_with(&self, drain: BoxFuture<'static, ()>) {
        self.drain.get_or_init(|| drain.shared());
    }

    /// Withdraws the address, and lets the clients move to other nodes. Without a gateway, this does not yield.
    pub(super) async fn close(&self) {
        self.is_closing.store(true, Ordering::SeqCst);
        if let Some(drain) = self.drain.get() {
            drain.clone().await;
        }
    }
}
