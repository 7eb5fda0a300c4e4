//! Whether this node is about to stop. All groups of a node share one value. No leader hands over to such a node.

use std::sync::atomic::{AtomicBool, Ordering};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    is_stopping: AtomicBool,
}

impl Departure {
    /// Records that the node's shutdown has begun.
    pub(crate) fn begin_stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }
}
