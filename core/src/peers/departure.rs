//! Whether this node is about to stop: its shutdown has begun, or an operator has drained it for maintenance. No leader hands over to such
//! a node. All groups of a node share one value. Nothing stores it, so a restart ends a drain.

use std::sync::atomic::{AtomicBool, Ordering};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    is_stopping: AtomicBool,
    is_drained: AtomicBool,
}

impl Departure {
    /// Records that the node's shutdown has begun.
    pub(crate) fn begin_stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    pub(crate) fn set_drained(&self, is_drained: bool) {
        self.is_drained.store(is_drained, Ordering::SeqCst);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst) || self.is_drained.load(Ordering::SeqCst)
    }
}
