//! A snapshot for a follower *falls short* if the [history](super::keep) should have records before it. The follower would never get those records.
//!
//! This happens when damage or a repair has taken the leader's older snapshots. The transfer then waits here, while `instance::heirs`
//! looks for a better leader.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::oneshot;

use crate::format::identity::RaftId;
use crate::ports::runtime::{Signal, lock};

/// A transfer that waits.
pub(crate) struct Shortfall {
    pub(crate) follower: RaftId,
    /// The log index of the snapshot.
    pub(crate) index: u64,
    /// A history that begins at this log index, or earlier, would be better.
    pub(crate) better: u64,
    /// Lets the transfer begin. If it is dropped, the transfer fails.
    pub(crate) permit: oneshot::Sender<()>,
}

/// The shortfalls of one replica.
#[derive(Default)]
pub(crate) struct Shortfalls {
    waiting: Mutex<Vec<Shortfall>>,
    added: Signal,
    first: AtomicU64,
}

impl Shortfalls {
    /// Whether the follower may get the snapshot at `index`. Without a `better` one, it may at once.
    pub(crate) async fn permits(&self, follower: RaftId, index: u64, better: Option<u64>) -> bool {
        self.first.store(better.map_or(0, |_| index), Ordering::Relaxed);
        let Some(better) = better else { return true };
        let (permit, permitted) = oneshot::channel();
        lock(&self.waiting).insert(0, Shortfall { follower, index, better, permit });
        self.added.raise();
        permitted.await.is_ok()
    }

    pub(crate) async fn next(&self) -> Shortfall {
        self.added.until(|| lock(&self.waiting).pop()).await
    }

    /// The log index of the last snapshot for a follower if it fell short, or else 0. Older snapshots may be listed, but are unusable.
    /// The status shows this, so that two such replicas do not hand over to each other for ever.
    pub(super) fn first(&self) -> u64 {
        self.first.load(Ordering::Relaxed)
    }
}
