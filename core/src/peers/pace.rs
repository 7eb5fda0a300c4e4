//! How long a node waits for the others. `node::pacer` measures, and sets these clocks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::collections::SmallMap;
use crate::format::identity::NodeId;
use crate::ports::runtime::{Instant, Patience, lock};

/// All groups of a node share one value.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// For consensus, and for everything else that waits for a majority.
    pub(crate) patience: Arc<Patience>,
    pub(crate) links: Mutex<SmallMap<NodeId, Arc<LinkPace>>>,
    /// A sentence about the slowest part, if it deserves a warning.
    pub(crate) warning: Mutex<Option<String>>,
    /// Whether that part is this node's own disk or processor.
    pub(crate) is_own_slowest: Mutex<bool>,
    /// How long the disks of a majority of the voters take for a write.
    pub(crate) majority_disk_delay: Mutex<Duration>,
    /// For each node whose last probe failed with `TransportError::Denied`, as with a refused certificate: the text of that error.
    /// A later probe whose connection breaks leaves the entry as it is.
    pub(crate) denials: Mutex<SmallMap<NodeId, String>>,
    /// The number of probes that each node has answered since any node has probed this one.
    pub(crate) answers_since_probed: Mutex<SmallMap<NodeId, u32>>,
}

/// For the calls to one other node.
#[derive(Debug, Default)]
pub(crate) struct LinkPace {
    /// At least as slow as [`Pace::patience`].
    pub(crate) patience: Patience,
    is_congested: AtomicBool,
    replied: Mutex<Option<Instant>>,
}

impl Pace {
    pub(crate) fn link(&self, node: NodeId) -> Arc<LinkPace> {
        lock(&self.links).entry(node).or_default().clone()
    }
}

impl LinkPace {
    /// Whether even small messages are late. To send a large one again would then only make it worse.
    pub(crate) fn is_congested(&self) -> bool {
        self.is_congested.load(Ordering::Relaxed)
    }

    /// Called when the node has answered an append of any group.
    pub(crate) fn note_reply(&self) {
        *lock(&self.replied) = Some(Instant::now());
    }

    /// If so, the node runs, and its other messages only wait in a queue.
    pub(crate) fn has_replied_within(&self, time: Duration) -> bool {
        lock(&self.replied).is_some_and(|replied| replied.until(Instant::now()) < time)
    }

    pub(crate) fn set(&self, factor: u32, is_congested: bool) {
        self.patience.set_factor(factor);
        self.is_congested.store(is_congested, Ordering::Relaxed);
    }
}
