//! Finds out whether a service has [switched](crate::service::state_machine::StateMachine::ENCODING_SINCE) its encoding yet.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use tokio::sync::{Mutex, MutexGuard};

use super::{Client, Nodes};
use crate::format::codec::Encoding;
use crate::ports::runtime::{self, Instant};
use crate::service::Service;
use crate::service::encoding::Values;

/// Until the switch, a client that is in use asks for the version this often.
const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Switch {
    /// The highest version that a node has shown, and the time of the last answer.
    seen: Mutex<(u32, Option<Instant>)>,
    /// That version, at the last moment at which no caller waited.
    settled: AtomicU32,
}

/// Keeps later callers waiting. So commands stay in order if each caller queues its command before it drops this.
pub(super) type Turn<'a> = Option<MutexGuard<'a, (u32, Option<Instant>)>>;

impl Switch {
    /// The future is boxed, so that it does not enlarge the future of each command.
    fn ask<'a>(&'a self, nodes: &'a Nodes, since: u32) -> BoxFuture<'a, (u32, Turn<'a>)> {
        Box::pin(async move {
            if let Ok(seen) = self.seen.try_lock() {
                self.settled.store(seen.0, Ordering::Relaxed);
            }
            let mut seen = self.seen.lock().await;
            while seen.0 < since && seen.1.is_none_or(|asked| asked.until(Instant::now()) >= INTERVAL) {
                let all = nodes.all();
                match select_ok(all.iter().map(|(_, node)| node.status(nodes.group)))
                    .await
                    .map(|(status, _)| status)
                {
                    Ok(status) => *seen = (seen.0.max(status.versions.service), Some(Instant::now())),
                    Err(_) if nodes.ended().is_some() => break,
                    Err(_) => runtime::sleep(INTERVAL).await,
                }
            }
            (seen.0, Some(seen))
        })
    }
}

impl<S: Service> Client<S> {
    /// The encoding for a command or a query of the service `G`.
    pub(super) async fn turn<G: Service>(&self) -> (Encoding, Turn<'_>) {
        let (switch, since) = (&self.core.shared.switch, G::DESCRIBED_SINCE.unwrap_or(0));
        if !Values::<G>::SWITCHES || switch.settled.load(Ordering::Relaxed) >= since {
            return (Values::<G>::NEWEST, None);
        }
        let asked = Box::pin(runtime::timeout(self.timeout / 2, switch.ask(self.core.nodes(), since))).await;
        // Every version reads bincode.
        let (version, turn) = asked.unwrap_or((1, None));
        (Values::<G>::at(version), turn)
    }

    /// The same, for a caller that needs no order.
    #[doc(hidden)]
    pub async fn encoding_of<G: Service>(&self) -> Encoding {
        self.turn::<G>().await.0
    }
}
