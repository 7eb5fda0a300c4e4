//! A network that does not deliver some messages while a gate is closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lovebird_transport::{Conditions, Fate, MemoryNetwork, Sending};

/// While the gate is closed, all messages for which `holds_back` returns true are lost, and their connections break.
#[derive(Clone)]
pub struct Gate {
    is_open: Arc<AtomicBool>,
    holds_back: fn(&Sending<'_>) -> bool,
}

impl Gate {
    /// Returns a closed gate and a network that uses it.
    pub fn for_all(holds_back: fn(&Sending<'_>) -> bool) -> (Gate, MemoryNetwork) {
        let gate = Gate { is_open: Arc::default(), holds_back };
        (gate.clone(), MemoryNetwork::under(Arc::new(gate)))
    }

    pub fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }
}

impl Conditions for Gate {
    fn fate(&self, sending: &Sending<'_>) -> Fate {
        match self.is_open.load(Ordering::Relaxed) || !(self.holds_back)(sending) {
            true => Fate::Arrives { at: Duration::ZERO, again: None },
            false => Fate::Reset,
        }
    }

    fn until(&self, _: Duration) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}
