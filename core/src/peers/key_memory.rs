//! How full the memory for idempotency keys is, on this node and on the others. All groups of a node share it.
//!
//! | used | what follows |
//! |---:|---|
//! | 70 % | the oldest keys that carry their time leave, down to 60 %. If replies take most of the memory, the oldest ones are dropped first |
//! | 75 % | the node has a trouble |
//! | 90 % | leaders refuse new keys that would stay for their whole expiry |
//! | 100 % | they refuse all new keys |
//!
//! A node tells the others from the first mark on. A leader goes by the fullest member of its group.

use std::sync::Mutex;

use super::shortage::REPORT_LIFETIME;
use crate::collections::SmallMap;
use crate::format::identity::{Membership, NodeId};
use crate::ports::runtime::{self, Instant, lock};

pub(crate) const AFTER_SHRINKING: f64 = 0.6;
pub(crate) const SHRINKS_FROM: f64 = 0.7;
pub(crate) const TROUBLE_FROM: f64 = 0.75;
const FULL_FOR_LONG_STAYS: f64 = 0.9;

/// By default, the keys get one part in this many of the memory that the process may use.
const MEMORY_DIVISOR: u64 = 8;

/// Stands for the memory of a process that cannot tell.
const UNKNOWN_MEMORY_BYTES: u64 = 2 << 30;

/// The memory for keys on this machine, unless the user has `chosen` it.
pub fn limit_of(chosen: Option<u64>) -> u64 {
    chosen.unwrap_or_else(|| runtime::memory_bytes().unwrap_or(UNKNOWN_MEMORY_BYTES) / MEMORY_DIVISOR).max(1)
}

/// The new keys that a leader may admit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyRoom {
    ForAll,
    /// Only keys that can leave early.
    ForShortStays,
    None,
}

/// The used part of each node whose memory is past the first mark, and when it was measured.
#[derive(Default)]
pub(crate) struct KeyMemory(Mutex<SmallMap<NodeId, (f64, Instant)>>);

impl KeyMemory {
    pub(crate) fn hear(&self, node: NodeId, used: f64) {
        let mut reports = lock(&self.0);
        reports.retain(|other, (_, at)| *other != node && at.until(Instant::now()) < REPORT_LIFETIME);
        if used >= SHRINKS_FROM {
            reports.insert(node, (used, Instant::now()));
        }
    }

    /// The used part in the fullest member of a group, or 0 if none is past the first mark.
    #[inline]
    pub(crate) fn fullest(&self, membership: impl FnOnce() -> Membership) -> f64 {
        if lock(&self.0).is_empty() {
            return 0.0;
        }
        let membership = membership();
        let reports = lock(&self.0);
        membership
            .members
            .keys()
            .filter_map(|id| reports.get(&id.node))
            .map(|(used, _)| *used)
            .fold(0.0, f64::max)
    }

    #[inline]
    pub(crate) fn room(&self, membership: impl FnOnce() -> Membership) -> KeyRoom {
        match self.fullest(membership) {
            1.0.. => KeyRoom::None,
            FULL_FOR_LONG_STAYS.. => KeyRoom::ForShortStays,
            _ => KeyRoom::ForAll,
        }
    }
}
