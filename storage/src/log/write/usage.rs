//! Tracks which segments the groups need, and how much of the log is still in use. The writer updates these facts with each operation. So
//! the cost of a frame does not depend on the number of groups.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use lovebird_core::collections::SmallMap;
use lovebird_core::format::identity::GroupId;

use crate::log::format::operation::Operation;
use crate::log::group::Group;
use crate::sync::read;

/// The use of the segments by all groups.
#[derive(Default)]
pub(crate) struct Usage {
    /// All groups that exist on disk.
    shares: SmallMap<GroupId, Share>,
    /// For each group with entries, the number of the oldest segment that it needs.
    oldest: BTreeSet<(u64, GroupId)>,
    /// Sum of [`Share::live_bytes`].
    live_bytes: u64,
    /// Groups whose `live_bytes` must be counted again. Counting takes time, and a log with only one group never needs the result.
    stale: BTreeSet<GroupId>,
    /// Sizes of all segments except the last one, oldest first, and their sum.
    sealed: VecDeque<u64>,
    sealed_bytes: u64,
}

struct Share {
    group: Arc<Group>,
    oldest: Option<u64>,
    /// Size of the entries that are neither purged nor truncated.
    live_bytes: u64,
}

impl Usage {
    /// `sealed` contains the sizes of all segments except the last one, oldest first.
    pub(crate) fn new<'a>(groups: impl Iterator<Item = &'a Arc<Group>>, sealed: VecDeque<u64>) -> Usage {
        let mut usage = Usage { sealed_bytes: sealed.iter().sum(), sealed, ..Usage::default() };
        groups.for_each(|group| usage.refresh(group));
        usage
    }

    /// The writer calls this method after it has applied an operation to the group's disk state.
    pub(crate) fn note(&mut self, group: &Arc<Group>, operation: &Operation) {
        match (self.shares.get_mut(&group.id), operation) {
            (Some(_), Operation::Vote(_) | Operation::Committed(_)) => {}
            (Some(share), Operation::Append(_)) if share.oldest.is_some() => {
                let bytes = operation.entry_bytes() as u64;
                share.live_bytes += bytes;
                self.live_bytes += bytes;
            }
            _ => self.refresh(group),
        }
    }

    fn refresh(&mut self, group: &Arc<Group>) {
        if let Some(share) = self.shares.remove(&group.id) {
            self.live_bytes -= share.live_bytes;
            if let Some(oldest) = share.oldest {
                self.oldest.remove(&(oldest, group.id));
            }
        }
        let disk_state = read(&group.disk_state);
        if disk_state.exists() {
            let oldest = disk_state.index().oldest_segment();
            self.oldest.extend(oldest.map(|oldest| (oldest, group.id)));
            self.shares.insert(group.id, Share { group: group.clone(), oldest, live_bytes: 0 });
            self.stale.insert(group.id);
        }
    }

    /// Number of groups that exist on disk.
    pub(crate) fn groups(&self) -> usize {
        self.shares.len()
    }

    /// Each group that has entries, with the oldest segment that it needs. The list begins with the oldest segment.
    pub(crate) fn by_oldest_segment(&self) -> impl Iterator<Item = (u64, &Arc<Group>)> {
        self.oldest.iter().map(|(segment, group)| (*segment, &self.shares[group].group))
    }

    /// Size of all entries that are neither purged nor truncated.
    pub(crate) fn live_bytes(&mut self) -> u64 {
        while let Some(group) = self.stale.pop_first() {
            let Some(share) = self.shares.get_mut(&group) else { continue };
            let counted = read(&share.group.disk_state).live_bytes();
            self.live_bytes = self.live_bytes - share.live_bytes + counted;
            share.live_bytes = counted;
        }
        self.live_bytes
    }

    /// Size of the live entries in the oldest segment, which has this number.
    pub(crate) fn live_bytes_in(&self, oldest: u64) -> u64 {
        let groups = self.by_oldest_segment().take_while(|(segment, _)| *segment == oldest);
        groups.map(|(_, group)| read(&group.disk_state).live_bytes_in(oldest)).sum()
    }

    /// Size of all segments except the last one.
    pub(crate) fn sealed_bytes(&self) -> u64 {
        self.sealed_bytes
    }

    /// Notes that the last segment is full.
    pub(crate) fn seal(&mut self, bytes: u64) {
        self.sealed.push_back(bytes);
        self.sealed_bytes += bytes;
    }

    /// Notes that the log removes its oldest segment.
    pub(crate) fn remove_oldest(&mut self) {
        self.sealed_bytes -= self.sealed.pop_front().unwrap_or(0);
    }
}
