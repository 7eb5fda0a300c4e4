//! The log index that a [monotonic](super::Client::monotonic) handle has seen.
//!
//! An index means something only in its own log. A restore, a rescue or a recreation replaces that log, and the
//! new one may be shorter. The handle has seen only committed records. So if a majority confirms that the log
//! ends before them, it is a new log, and the handle continues at its end.

use std::sync::Mutex;
use std::time::Duration;

use super::{Client, Core};
use crate::ports::runtime::{self, lock};
use crate::service::NoService;

/// While its queries wait, a handle asks for the end of the log at this interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Shared by a handle and its clones.
#[derive(Default)]
pub(super) struct Seen {
    indexes: Mutex<Indexes>,
    /// Only one of the waiting queries checks the log.
    checking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Indexes {
    highest: u64,
    /// The highest one since the last check began. It may lie after the end that the check finds.
    recent: u64,
}

impl Seen {
    pub(super) fn get(&self) -> u64 {
        lock(&self.indexes).highest
    }

    pub(super) fn observe(&self, index: u64) {
        let mut indexes = lock(&self.indexes);
        indexes.highest = indexes.highest.max(index);
        indexes.recent = indexes.recent.max(index);
    }

    /// Returns once `awaited` has turned out to be an index of an earlier log. `timeout` is that of the query.
    pub(super) async fn until_void(&self, awaited: u64, core: &Core, timeout: Duration) {
        runtime::sleep(CHECK_INTERVAL.min(timeout / 2)).await;
        let _checking = self.checking.lock().await;
        while self.get() >= awaited {
            lock(&self.indexes).recent = 0;
            let client = Client::<NoService>::of(core.clone());
            match client.backlog(u64::MAX, true).await.map(|log| log.end.index()) {
                Ok(end) if end < awaited => return self.continue_at(end),
                _ => runtime::sleep(CHECK_INTERVAL).await,
            }
        }
    }

    fn continue_at(&self, end: u64) {
        crate::throttled!(
            warn,
            seen = self.get(),
            end,
            "the group was restored, rescued or created anew: a monotonic handle continues in its new log"
        );
        let mut indexes = lock(&self.indexes);
        indexes.highest = end.max(indexes.recent);
    }
}
