//! Networks in memory that delay or lose the messages that a test selects.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lovebird_transport::{Conditions, Delivery, Envelope, MemoryNetwork};
use tokio::time::Instant;

/// A fault that affects one message.
#[derive(Clone, Copy)]
pub enum Fault {
    Delay(Duration),
    Loss,
    /// The message is lost, and its connection breaks.
    Reset,
}

/// Creates a network that calls `rule` for each message. A message without a fault arrives at once.
pub fn faulty_network(
    rule: impl Fn(&Envelope<'_>) -> Option<Fault> + Send + Sync + 'static,
) -> MemoryNetwork {
    MemoryNetwork::with_conditions(Arc::new(Faults { start: Instant::now(), rule: Box::new(rule) }))
}

type Rule = Box<dyn Fn(&Envelope<'_>) -> Option<Fault> + Send + Sync>;

struct Faults {
    start: Instant,
    rule: Rule,
}

impl Conditions for Faults {
    fn delivery(&self, envelope: &Envelope<'_>) -> Delivery {
        match (self.rule)(envelope) {
            None => Delivery::Arrives { at: Duration::ZERO, again: None },
            Some(Fault::Delay(delay)) => Delivery::Arrives { at: self.start.elapsed() + delay, again: None },
            Some(Fault::Loss) => Delivery::Lost,
            Some(Fault::Reset) => Delivery::Reset,
        }
    }

    fn until(&self, time: Duration) -> BoxFuture<'static, ()> {
        if time.is_zero() {
            return Box::pin(std::future::ready(()));
        }
        Box::pin(tokio::time::sleep_until(self.start + time))
    }
}

/// Drops selected messages while it is closed.
pub struct Firewall {
    is_closed: Arc<AtomicBool>,
}

impl Firewall {
    /// Returns a closed firewall and its network. `fault` affects all messages for which `selects` returns true.
    pub fn closed(fault: Fault, selects: fn(&Envelope<'_>) -> bool) -> (Firewall, MemoryNetwork) {
        let is_closed = Arc::new(AtomicBool::new(true));
        let firewall = Firewall { is_closed: is_closed.clone() };
        let network = faulty_network(move |envelope| {
            (is_closed.load(Ordering::SeqCst) && selects(envelope)).then_some(fault)
        });
        (firewall, network)
    }

    pub fn open(&self) {
        self.is_closed.store(false, Ordering::SeqCst);
    }

    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }
}
