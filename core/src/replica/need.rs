//! A need for a newer version. The leader's supervisor puts that version into force.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::ports::runtime;

/// Limits the supervisor's attempts while a member is down and many callers retry.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);

/// A flag that is never cleared.
#[derive(Debug, Default)]
pub(crate) struct Need {
    is_set: AtomicBool,
    urged: Notify,
}

impl Need {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self) {
        self.is_set.store(true, Ordering::Relaxed);
    }

    /// Sets the flag for a caller who waits.
    pub(crate) fn urge(&self) {
        self.set();
        self.urged.notify_one();
    }

    /// Returns shortly after a call of [`Need::urge`].
    pub(crate) async fn urged(&self) {
        self.urged.notified().await;
        runtime::sleep(ATTEMPT_PAUSE).await;
    }
}
