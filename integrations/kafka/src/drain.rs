//! Sends the clients to other nodes while this one shuts down.
//!
//! kafka-python fails a commit if its search for the coordinator and its next request for metadata both meet a closed port. So a client
//! must forget this broker before the port closes. Once the node has handed over its groups:
//!
//! 1. The metadata of all nodes leaves this broker out.
//! 2. Open requests get their answers. New fetches are refused, and quiet connections close. Both make a client ask for metadata.
//! 3. The port answers that, also on new connections, until no client comes back.

use std::sync::Weak;
use std::time::Duration;

use lovebird_core::ports::runtime;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::broker::Broker;
use crate::peers::Awaited;

/// Longer than the 100 ms for which clients pause before a retry, and than the time for which other nodes remember this port.
const QUIET_TIME: Duration = Duration::from_millis(250);

/// No client delays a shutdown by more than this.
const DRAIN_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Drain {
    has_begun: watch::Sender<bool>,
    connections: watch::Sender<usize>,
}

/// Counts as a connection until it is dropped.
pub(crate) struct Connected<'a>(&'a Drain);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.connections.send_modify(|count| *count -= 1);
    }
}

impl Drain {
    pub(crate) fn connected(&self) -> Connected<'_> {
        self.connections.send_modify(|count| *count += 1);
        Connected(self)
    }

    pub(crate) fn has_begun(&self) -> bool {
        *self.has_begun.borrow()
    }

    /// Ends when a connection that is quiet from now on should close.
    pub(crate) async fn dismissal(&self) {
        self.after(QUIET_TIME).await;
    }

    /// Waits until the drain has begun, and then for this time.
    pub(crate) async fn after(&self, time: Duration) {
        let _ = self.has_begun.subscribe().wait_for(|has_begun| *has_begun).await;
        sleep(time).await;
    }

    async fn until_unused(&self) {
        let mut connections = self.connections.subscribe();
        loop {
            let _ = connections.wait_for(|count| *count == 0).await;
            if timeout(QUIET_TIME, connections.changed()).await.is_err() {
                return;
            }
        }
    }
}

/// The node keeps this future even if its shutdown is cancelled. So only a task may hold the broker, which refers to the node.
pub(crate) async fn run(broker: Weak<Broker>) {
    let Some(broker) = broker.upgrade() else { return };
    let (done, ended) = oneshot::channel();
    broker.node.clone().attach(runtime::spawn(async move {
        send_clients_away(&broker).await;
        let _ = done.send(());
    }));
    let _ = ended.await;
}

/// Returns at once if the port has no clients, or if they have nowhere to go.
async fn send_clients_away(broker: &Broker) {
    if *broker.drain.connections.borrow() == 0 {
        return;
    }
    broker.drain.has_begun.send_replace(true);
    let draining = async {
        if broker.peers(Awaited::All).await.answering.iter().any(|id| *id != broker.node.id()) {
            broker.drain.until_unused().await;
        }
    };
    let _ = timeout(DRAIN_MAX, draining).await;
}
