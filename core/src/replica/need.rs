//! A need for a newer version. The leader's supervisor puts that version into force.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::ports::runtime;

/// Limits the supervisor's attempts while a member is down and many callers retry.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);

/// The version of the library's rules that a group needs. It never falls.
#[derive(Debug, Default)]
pub(crate) struct Need {
    version: AtomicU32,
    urged: Notify,
}

impl Need {
    pub(crate) fn version(&self) -> u32 {
        self.version.load(Ordering::Relaxed)
    }

    pub(crate) fn raise(&self, version: u32) {
        self.version.fetch_max(version, Ordering::Relaxed);
    }

    /// Raises the need for a caller who waits.
    pub(crate) fn urge(&self, version: u32) {
        self.raise(version);
        self.urged.notify_one();
    }

    /// Returns shortly after a call of [`Need::urge`].
    pub(crate) async fn urged(&self) {
        self.urged.notified().await;
        runtime::sleep(ATTEMPT_PAUSE).await;
    }
}
