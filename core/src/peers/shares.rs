//! Keeps the further groups of a node from doing expensive things all at once.
//!
//! Keys spread evenly, so all groups of a name are due for a snapshot at about the same time. And a new node needs the snapshots of many
//! groups. Without limits, this work would take the memory, the disk and the network from the commands.
//!
//! Each name has queues of its own. So a name with many slow groups does not hold up another name, or the directory.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::collections::SmallMap;
use crate::format::identity::NodeId;
use crate::peers::pipeline::BusyGroups;
use crate::ports::runtime::{self, Instant, lock};

/// Lowest value of [`Config::move_bytes_per_second`]. At a lower rate, a transfer would seem to be stuck.
const MOVE_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// Number of groups of one name that begin a snapshot at the same time.
const SNAPSHOTS_AT_ONCE: usize = 4;

/// A snapshot gives up its turn after this time, and continues beside the others. So a stuck group cannot stop the snapshots of the rest.
const TURN_MAX: Duration = Duration::from_secs(2);

/// Number of snapshots that a node sends to one other node at the same time. Each needs a file on both nodes, and 4 MiB. One name gets
/// half of them.
const TRANSFERS_AT_ONCE: usize = 8;

/// The turns to send snapshots. Each receiver has its own, so a slow one holds up no other.
#[derive(Debug, Default)]
struct TransferTurns<const COUNT: usize>(Mutex<SmallMap<NodeId, Arc<Semaphore>>>);

impl<const COUNT: usize> TransferTurns<COUNT> {
    async fn take(&self, receiver: NodeId) -> OwnedSemaphorePermit {
        let turns = lock(&self.0).entry(receiver).or_insert_with(|| Arc::new(Semaphore::new(COUNT))).clone();
        turns.acquire_owned().await.expect("nobody closes the semaphore")
    }
}

/// The [`Shares`] of all names on one node.
#[derive(Debug)]
pub(crate) struct NodeShares {
    rate: Arc<SendRate>,
    transfers: Arc<TransferTurns<TRANSFERS_AT_ONCE>>,
    names: Mutex<SmallMap<String, Arc<Shares>>>,
}

impl NodeShares {
    pub(crate) fn new(sent_bytes_per_second: u64) -> Self {
        NodeShares {
            rate: Arc::new(SendRate::new(sent_bytes_per_second.max(MOVE_BYTES_PER_SECOND_MIN))),
            transfers: Arc::default(),
            names: Mutex::default(),
        }
    }

    pub(crate) fn of_name(&self, name: &str) -> Arc<Shares> {
        let new = || Arc::new(Shares::new(self.rate.clone(), self.transfers.clone()));
        lock(&self.names).entry(name.to_owned()).or_insert_with(new).clone()
    }

    pub(crate) fn forget(&self, is_deleted: impl Fn(&str) -> bool) {
        lock(&self.names).retain(|name, _| !is_deleted(name));
    }

    /// For a group that has no name. It shares only the node's rate.
    pub(crate) fn of_lone_group(&self) -> Arc<Shares> {
        Arc::new(Shares::new(self.rate.clone(), Arc::default()))
    }
}

/// The limits that the groups of one name share on one node. The first group and the directory have values of their own.
#[derive(Debug)]
pub(crate) struct Shares {
    pub(crate) busy_groups: BusyGroups,
    /// Counts the groups with a round of reads in flight.
    pub(crate) reading_groups: BusyGroups,
    snapshot_turns: Semaphore,
    /// Only one piece of a name waits for the node's rate. So the names take turns, however many transfers each has.
    send_turn: Semaphore,
    transfers: TransferTurns<{ TRANSFERS_AT_ONCE / 2 }>,
    transfers_of_node: Arc<TransferTurns<TRANSFERS_AT_ONCE>>,
    rate: Arc<SendRate>,
}

impl Shares {
    fn new(rate: Arc<SendRate>, transfers_of_node: Arc<TransferTurns<TRANSFERS_AT_ONCE>>) -> Self {
        let (snapshot_turns, send_turn) = (Semaphore::new(SNAPSHOTS_AT_ONCE), Semaphore::new(1));
        Shares {
            busy_groups: BusyGroups::default(),
            reading_groups: BusyGroups::default(),
            snapshot_turns,
            send_turn,
            transfers: TransferTurns::default(),
            transfers_of_node,
            rate,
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

    /// Waits for a turn to send a snapshot. Dropping the result ends the turn.
    pub(crate) async fn transfer_turn(&self, receiver: NodeId) -> [OwnedSemaphorePermit; 2] {
        [self.transfers.take(receiver).await, self.transfers_of_node.take(receiver).await]
    }

    /// Waits until this node may send a piece of a snapshot to another node.
    pub(crate) async fn wait_to_send(&self, bytes: usize) {
        let _turn = self.send_turn.acquire().await.expect("nobody closes the semaphore");
        let wait = self.rate.book(Instant::now(), bytes);
        if !wait.is_zero() {
            runtime::sleep(wait).await;
        }
    }
}

/// Limits the bytes of snapshots that a node sends.
#[derive(Debug)]
pub(crate) struct SendRate {
    bytes_per_second: u64,
    /// The time at which the next piece may leave.
    next: Mutex<Instant>,
}

impl SendRate {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        SendRate { bytes_per_second, next: Mutex::new(Instant::now()) }
    }

    /// Returns how long the piece must wait. A pause saves up nothing.
    fn book(&self, now: Instant, bytes: usize) -> Duration {
        let mut next = lock(&self.next);
        let begins = now.max(*next);
        *next = begins + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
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
        let (rate, start) = (SendRate::new(1000), Instant::now());
        let wait_ms = |at_ms, bytes| rate.book(start + Duration::from_millis(at_ms), bytes).as_millis();
        assert_eq!([wait_ms(0, 500), wait_ms(0, 250), wait_ms(100, 250)], [0, 500, 650]);
        assert_eq!([wait_ms(9000, 500), wait_ms(9000, 500)], [0, 500]);
    }

    #[tokio::test]
    async fn a_name_with_many_transfers_books_one_piece_at_a_time() {
        let node = NodeShares::new(1000);
        let shares = node.of_name("large");
        let mut pieces: Vec<_> = (0..50).map(|_| shares.wait_to_send(60_000).boxed()).collect();
        assert_eq!(pieces.iter_mut().filter_map(|piece| piece.now_or_never()).count(), 1);
        assert!(node.rate.book(Instant::now(), 1) <= Duration::from_secs(120));
    }

    #[tokio::test]
    async fn a_snapshot_waits_for_its_turn_but_not_for_stuck_ones() {
        let node = NodeShares::new(u64::MAX);
        let shares = node.of_name("slow");
        let mut stuck: Vec<_> =
            (0..SNAPSHOTS_AT_ONCE).map(|_| shares.in_turn(pending::<()>()).boxed()).collect();
        assert!(stuck.iter_mut().all(|snapshot| snapshot.now_or_never().is_none()));
        assert_eq!(node.of_name("other").in_turn(ready(())).now_or_never(), Some(()));
        let mut next = shares.in_turn(ready(())).boxed();
        assert_eq!((&mut next).now_or_never(), None);
        tokio::select! {
            biased;
            _ = &mut stuck[0] => unreachable!("this snapshot never ends"),
            ended = runtime::timeout(TURN_MAX * 10, next) => ended.unwrap(),
        }
    }
}
