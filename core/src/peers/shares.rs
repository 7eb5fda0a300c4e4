//! Keeps the further groups of a node from doing expensive things all at once.
//!
//! Keys spread evenly, so all groups of a name are due for a snapshot at about the same time. And a new node needs the snapshots of many
//! groups. Without limits, this work would take the memory, the disk and the network from the commands.

use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::ports::runtime::{self, Instant, lock};
use crate::write::pipeline::BusyGroups;

/// Number of groups that begin a snapshot at the same time.
const SNAPSHOTS_AT_ONCE: usize = 4;

/// A snapshot gives up its turn after this time, and continues beside the others. So a stuck group cannot stop the snapshots of the rest.
const TURN_MAX: Duration = Duration::from_secs(2);

/// The limits that some groups of one node share. The first group has a value of its own.
#[derive(Debug)]
pub(crate) struct Shares {
    pub(crate) busy_groups: BusyGroups,
    snapshot_turns: Semaphore,
    sent_bytes_per_second: u64,
    /// The time at which the next piece of a snapshot may leave.
    next_send: Mutex<Instant>,
}

impl Shares {
    pub(crate) fn new(sent_bytes_per_second: u64) -> Self {
        Shares {
            busy_groups: BusyGroups::default(),
            snapshot_turns: Semaphore::new(SNAPSHOTS_AT_ONCE),
            sent_bytes_per_second,
            next_send: Mutex::new(Instant::now()),
        }
    }

    /// Waits for a turn, and then runs `snapshot`.
    pub(crate) async fn in_turn<T>(&self, snapshot: impl Future<Output = T>) -> T {
        let turn = self.snapshot_turns.acquire().await.expect("nobody closes the semaphore");
        let mut snapshot = pin!(snapshot);
        if let Ok(result) = runtime::timeout(TURN_MAX, &mut snapshot).await {
            return result;
        }
        drop(turn);
        snapshot.await
    }

    /// Waits until this node may send a piece of a snapshot to another node.
    pub(crate) async fn wait_to_send(&self, bytes: usize) {
        let wait = self.book_send(Instant::now(), bytes);
        if !wait.is_zero() {
            runtime::sleep(wait).await;
        }
    }

    /// Returns how long the piece must wait. A pause saves up nothing.
    fn book_send(&self, now: Instant, bytes: usize) -> Duration {
        let mut next = lock(&self.next_send);
        let begins = now.max(*next);
        *next = begins + Duration::from_secs_f64(bytes as f64 / self.sent_bytes_per_second as f64);
        now.until(begins)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn pieces_leave_at_the_given_rate() {
        let (shares, start) = (Shares::new(1000), Instant::now());
        let wait_ms =
            |at_ms, bytes| shares.book_send(start + Duration::from_millis(at_ms), bytes).as_millis();
        assert_eq!([wait_ms(0, 500), wait_ms(0, 250), wait_ms(100, 250)], [0, 500, 650]);
        assert_eq!([wait_ms(9000, 500), wait_ms(9000, 500)], [0, 500]);
    }

    #[tokio::test]
    async fn a_snapshot_waits_for_its_turn_but_not_for_stuck_ones() {
        let shares = Shares::new(u64::MAX);
        let mut stuck: Vec<_> =
            (0..SNAPSHOTS_AT_ONCE).map(|_| shares.in_turn(pending::<()>()).boxed()).collect();
        assert!(stuck.iter_mut().all(|snapshot| snapshot.now_or_never().is_none()));
        let mut next = shares.in_turn(ready(())).boxed();
        assert_eq!((&mut next).now_or_never(), None);
        tokio::select! {
            biased;
            _ = &mut stuck[0] => unreachable!("this snapshot never ends"),
            ended = runtime::timeout(TURN_MAX * 10, next) => ended.unwrap(),
        }
    }
}
