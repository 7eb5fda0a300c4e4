//! Decides how many batches a group may have in flight, while other groups of its name share its node or its client.
//!
//! A round of consensus costs about the same for one command as for a hundred. A group alone sends its next batch before the last one has
//! ended, so that network, disk and processor work at the same time. But if many groups are busy, they already fill those gaps for each
//! other. More batches in flight would then only be smaller, and need more rounds. So each group waits for its batch, and collects the
//! next one meanwhile.
//!
//! That does not hold if the nodes are far apart: then all groups wait for the network, and the processors are idle. So a group waits
//! only for a time that grows with the number of busy groups. If their rounds keep the processors busy, its batch ends before that time.
//!
//! No group ever waits for another one: a group with nothing in flight may always send. Each name has its own count, so the load of
//! one name does not change the latency of another.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::ports::runtime::Instant;

/// Maximum number of batches that a group has in flight.
const DEPTH_MAX: usize = 4;

/// If this many groups are busy, each waits for its batch in flight.
const BUSY_GROUPS_MANY: usize = 3;

/// It waits at most this long for each busy group. So all of them together begin at most 500 early rounds a second.
const WAIT_PER_GROUP: Duration = Duration::from_millis(2);

/// Counts the groups that have a batch in flight. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct BusyGroups(Arc<AtomicUsize>);

impl BusyGroups {
    pub(crate) fn are_many(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= BUSY_GROUPS_MANY
    }

    /// The least time between two batches that one group has in flight.
    fn spacing(&self) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            ..BUSY_GROUPS_MANY => Duration::ZERO,
            many => WAIT_PER_GROUP * many as u32,
        }
    }
}

/// The batches of one group. Dropping this value takes the group out of the count.
#[derive(Debug)]
pub(crate) struct Pipeline {
    groups: BusyGroups,
    in_flight: usize,
    /// When the newest batch left.
    sent: Instant,
    /// Set if only the spacing has made [`Pipeline::has_room`] refuse: the rest of it.
    room_in: Option<Duration>,
}

impl Pipeline {
    pub(crate) fn new(groups: &BusyGroups) -> Self {
        Pipeline { groups: groups.clone(), in_flight: 0, sent: Instant::now(), room_in: None }
    }

    /// Records that this group has `in_flight` batches in flight. Returns whether it may send another one. Call this after each change.
    pub(crate) fn has_room(&mut self, in_flight: usize) -> bool {
        let now = Instant::now();
        if in_flight > self.in_flight {
            self.sent = now;
            crate::sometimes!(
                in_flight > 1 && self.groups.are_many(),
                "one of many busy groups has several batches in flight"
            );
        }
        self.set_in_flight(in_flight);
        let left = now.until(self.sent + self.groups.spacing());
        self.room_in = ((1..DEPTH_MAX).contains(&in_flight) && !left.is_zero()).then_some(left);
        in_flight < DEPTH_MAX && self.room_in.is_none()
    }

    /// The time after which the group should ask for room again, if it would otherwise do so after `usual`.
    pub(crate) fn pause(&self, usual: Duration) -> Duration {
        self.room_in.map_or(usual, |left| left.min(usual))
    }

    fn set_in_flight(&mut self, in_flight: usize) {
        match (std::mem::replace(&mut self.in_flight, in_flight) > 0, in_flight > 0) {
            (false, true) => _ = self.groups.0.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.groups.0.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.set_in_flight(0);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_more_groups_are_busy_the_later_the_next_batch_follows_a_slow_one() {
        for count in [3, 64] {
            let groups = BusyGroups::default();
            let mut all: Vec<Pipeline> = (0..count).map(|_| Pipeline::new(&groups)).collect();
            all.iter_mut().for_each(|one| _ = one.has_room(1));
            let own = &mut all[0];
            for in_flight in 1..DEPTH_MAX {
                assert!(!own.has_room(in_flight));
                assert_eq!(own.pause(Duration::MAX), WAIT_PER_GROUP * count);
                tokio::time::sleep(WAIT_PER_GROUP * count).await;
                assert!(own.has_room(in_flight));
            }
            assert!(!own.has_room(DEPTH_MAX));
            assert_eq!(own.pause(Duration::MAX), Duration::MAX);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_busy_groups_have_one_batch_each_in_flight() {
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
