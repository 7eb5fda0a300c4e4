//! A wish for a newer version, which the leader's supervisor fulfils.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// A flag that is never cleared. One task can wait for the moment at which it is set.
#[derive(Debug, Default)]
pub(crate) struct Need {
    is_set: AtomicBool,
    arisen: Notify,
}

impl Need {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    pub(crate) fn set(&self) {
        if !self.is_set.swap(true, Ordering::SeqCst) {
            self.arisen.notify_one();
        }
    }

    /// Returns once, when the flag is set. Later calls wait for ever.
    pub(crate) async fn arisen(&self) {
        self.arisen.notified().await;
    }
}
