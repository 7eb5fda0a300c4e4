//! Decides how many batches a group may have in flight, while other groups of its name share its node or its client.
//!
//! A round of consensus costs about the same for one command as for a hundred. A group alone sends its next batch before the last one has
//! ended, so that network, disk and processor work at the same time. But if many groups are busy, they already fill those gaps for each
//! other. More batches in flight would then only be smaller, and need more rounds. So each group waits for its batch, and collects the
//! next one meanwhile.
//!
//! No group ever waits for another one: a group with nothing in flight may always send. Each name has its own count, so the load of
//! one name does not change the latency of another.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of batches that a group has in flight.
const DEPTH_MAX: usize = 4;

/// If this many groups are busy, each has only one batch in flight.
const BUSY_GROUPS_MANY: usize = 3;

/// Counts the groups that have a batch in flight. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct BusyGroups(Arc<AtomicUsize>);

impl BusyGroups {
    pub(crate) fn are_many(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= BUSY_GROUPS_MANY
    }
}

/// The batches of one group. Dropping this value takes the group out of the count.
#[derive(Debug)]
pub(crate) struct Pipeline {
    groups: BusyGroups,
    is_busy: bool,
}

impl Pipeline {
    pub(crate) fn new(groups: &BusyGroups) -> Self {
        Pipeline { groups: groups.clone(), is_busy: false }
    }

    /// Records that this group has `in_flight` batches in flight. Returns whether it may send another one.
    pub(crate) fn has_room(&mut self, in_flight: usize) -> bool {
        self.set_busy(in_flight > 0);
        in_flight == 0 || (in_flight < DEPTH_MAX && !self.groups.are_many())
    }

    fn set_busy(&mut self, is_busy: bool) {
        match (std::mem::replace(&mut self.is_busy, is_busy), is_busy) {
            (false, true) => _ = self.groups.0.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.groups.0.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.set_busy(false);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn many_busy_groups_have_one_batch_each_in_flight() {
        let groups = BusyGroups::default();
        let mut own = Pipeline::new(&groups);
        let mut depth = || (0..).find(|in_flight| !own.has_room(*in_flight)).unwrap();
        assert_eq!(depth(), DEPTH_MAX);
        let mut others: Vec<Pipeline> = (1..BUSY_GROUPS_MANY).map(|_| Pipeline::new(&groups)).collect();
        others.iter_mut().for_each(|other| _ = other.has_room(1));
        assert_eq!(depth(), 1);
        others[0].has_room(0);
        assert_eq!(depth(), DEPTH_MAX);
        others[0].has_room(2);
        assert_eq!(depth(), 1);
        others.pop();
        assert_eq!(depth(), DEPTH_MAX);
    }
}
