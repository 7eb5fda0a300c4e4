//! Limits the memory that a node uses for its callers.
//!
//! A [`Budget`] covers everything that a node keeps in memory for callers: waiting requests, unread replies, open calls. Each connection
//! has an [`Account`]. An account may use up to a quarter of the free bytes. Every account may use [`EACH_BYTES`], even if fewer bytes are
//! free. So a few callers may use much memory, and the node still serves callers that need little.
//!
//! Subscribers get large messages only from the first half of the budget, so those that never read leave room for commands. They wait
//! until memory is free. If any other request does not fit, the node refuses it with the error [`BUSY`].
//!
//! A message that is large beside an account's share might never fit. So one such message at a time may use the budget's *overdraft*.
//!
//! Operators with a certificate share a second budget.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::stream::{self, Stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Error text for a caller that has reached its memory limit.
pub const BUSY: &str = "the node is busy and holds no more for this caller; try again later";

/// Number of bytes that each connection may always hold.
pub const EACH_BYTES: usize = 64 << 10;

/// One connection may use at most `1 / SHARE_DIVISOR` of the free bytes.
const SHARE_DIVISOR: usize = 4;

/// The bytes that a node may hold for all its callers. All clones share one budget.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Total>);

#[derive(Debug)]
struct Total {
    bytes_max: usize,
    held: AtomicUsize,
    /// The size of the message that has the overdraft, or 0. It is not part of `held`.
    overdraft: AtomicUsize,
    refusals: AtomicU64,
    /// See [`Budget::account_apart`].
    apart: OnceLock<Budget>,
}

impl Budget {
    /// Creates a budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Budget(Arc::new(Total {
            bytes_max,
            held: AtomicUsize::new(0),
            overdraft: AtomicUsize::new(0),
            refusals: AtomicU64::new(0),
            apart: OnceLock::new(),
        }))
    }

    /// Creates the account of a new connection.
    pub fn account(&self) -> Account {
        let (held, is_trusted) = (AtomicUsize::new(0), AtomicBool::new(false));
        Account(Arc::new(Holder {
            total: self.0.clone(),
            held,
            is_trusted,
            replay: Arc::new(Semaphore::new(1)),
        }))
    }

    /// Creates an account for a port that limits its memory itself. Its bytes show in [`Budget::held`], but shrink nobody's share.
    pub fn account_apart(&self) -> Account {
        self.0.apart.get_or_init(|| Budget::new(usize::MAX)).account()
    }

    /// Returns the number of requests that were refused since the last call.
    pub(crate) fn take_refusals(&self) -> u64 {
        self.0.refusals.swap(0, Ordering::Relaxed)
    }

    /// Number of bytes held for all connections.
    pub fn held(&self) -> usize {
        let apart = self.0.apart.get().map_or(0, Budget::held);
        self.0.held.load(Ordering::Relaxed) + self.0.overdraft.load(Ordering::Relaxed) + apart
    }
}

/// The bytes that a node holds for one connection. All clones share one account.
#[derive(Clone, Debug)]
pub struct Account(Arc<Holder>);

#[derive(Debug)]
struct Holder {
    total: Arc<Total>,
    held: AtomicUsize,
    is_trusted: AtomicBool,
    replay: Arc<Semaphore>,
}

impl Account {
    /// Removes the limit of this account. Use this for other nodes of the cluster, and for callers in the node's own process.
    pub fn trust(&self) {
        self.0.is_trusted.store(true, Ordering::Relaxed);
    }

    /// Whether [`Account::trust`] was called.
    pub fn is_trusted(&self) -> bool {
        self.0.is_trusted.load(Ordering::Relaxed)
    }

    /// Number of bytes held for this connection.
    pub fn held(&self) -> usize {
        self.0.held.load(Ordering::Relaxed)
    }

    /// Reserves `bytes` additional bytes until the result is dropped. If the limit does not allow them, returns `None`.
    pub fn hold(&self, bytes: usize) -> Option<Reservation> {
        let mut held = Reservation { holder: self.0.clone(), bytes: 0, overdraft: 0 };
        held.grow(bytes).then_some(held)
    }

    /// Like [`Account::hold`], but a large request may take the [overdraft](Reservation::overdraw).
    pub(crate) fn hold_request(&self, bytes: usize) -> Option<Reservation> {
        let mut held = Reservation { holder: self.0.clone(), bytes: 0, overdraft: 0 };
        (held.grow(bytes) || held.overdraw(bytes)).then_some(held)
    }

    /// Like [`Account::hold`], but only while half of the budget stays free. Use this for a reader that can do with less.
    #[doc(hidden)]
    pub fn hold_spare(&self, bytes: usize) -> Option<Reservation> {
        let is_spare = self.0.free() >= self.0.total.bytes_max / 2 + bytes || self.is_trusted();
        is_spare.then(|| self.hold(bytes))?
    }

    /// Waits until no other replay runs or waits for this connection. So one connection cannot keep the others from their replays.
    pub(crate) async fn replay_turn(&self) -> Option<OwnedSemaphorePermit> {
        if self.is_trusted() { None } else { self.0.replay.clone().acquire_owned().await.ok() }
    }

    /// Counts a request that did not fit, and returns the error text for its caller.
    pub fn refuse(&self) -> String {
        self.0.total.refusals.fetch_add(1, Ordering::Relaxed);
        BUSY.to_owned()
    }

    /// Like [`Account::hold`], but ignores the limit. Use this for requests that the node can no longer refuse.
    pub fn hold_unchecked(&self, bytes: usize) -> Reservation {
        self.0.add(bytes);
        Reservation { holder: self.0.clone(), bytes, overdraft: 0 }
    }
}

impl Holder {
    fn free(&self) -> usize {
        self.total.bytes_max.saturating_sub(self.total.held.load(Ordering::Relaxed))
    }

    /// The bytes that an account may hold now.
    fn share(&self) -> usize {
        EACH_BYTES.max(self.free() / SHARE_DIVISOR)
    }

    /// Whether the limit allows `bytes` additional bytes. If two callers check at the same moment, they may exceed the limit by a little.
    fn fits(&self, bytes: usize) -> bool {
        let held = self.held.load(Ordering::Relaxed);
        // Zero bytes always fit, even if the connection holds more than its share by now.
        bytes == 0 || self.is_trusted.load(Ordering::Relaxed) || held.saturating_add(bytes) <= self.share()
    }

    fn add(&self, bytes: usize) {
        self.held.fetch_add(bytes, Ordering::Relaxed);
        self.total.held.fetch_add(bytes, Ordering::Relaxed);
    }

    fn subtract(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Ordering::Relaxed);
        self.total.held.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Bytes that a node holds for a connection. Dropping this value releases them.
#[derive(Debug)]
pub struct Reservation {
    holder: Arc<Holder>,
    bytes: usize,
    /// Further bytes, if this reservation has the overdraft.
    overdraft: usize,
}

impl Reservation {
    /// Number of bytes.
    pub fn bytes(&self) -> usize {
        self.bytes + self.overdraft
    }

    /// Reserves `bytes` additional bytes. If the limit does not allow them, returns `false` and changes nothing.
    pub fn grow(&mut self, bytes: usize) -> bool {
        let fits = self.holder.fits(bytes);
        if fits {
            self.holder.add(bytes);
            self.bytes += bytes;
        }
        fits
    }

    /// Like [`Reservation::grow`], but a connection that is still within its share may take all free bytes. Use this for a message that
    /// would never get through otherwise.
    pub(crate) fn grow_beyond_share(&mut self, bytes: usize) -> bool {
        let fits = self.holder.fits(1) && bytes <= self.holder.free();
        if fits {
            self.holder.add(bytes);
            self.bytes += bytes;
        }
        fits
    }

    /// Like [`Reservation::grow`], but ignores the limit.
    pub(crate) fn grow_unchecked(&mut self, bytes: usize) {
        self.holder.add(bytes);
        self.bytes += bytes;
    }

    /// Releases all bytes, and then tries to take the overdraft for a whole message of `bytes` bytes.
    ///
    /// The overdraft goes to one message of any size, so that the largest has the same chance as the others. It is not for a message that
    /// fits once its connection has had its answers, nor for a connection that is beyond its share already.
    pub fn overdraw(&mut self, bytes: usize) -> bool {
        self.clear();
        let overdraft = &self.holder.total.overdraft;
        let is_taken = bytes > self.holder.share() / 2
            && self.holder.fits(1)
            && overdraft.compare_exchange(0, bytes, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if is_taken {
            self.overdraft = bytes;
        }
        is_taken
    }

    /// Releases all bytes.
    pub fn clear(&mut self) {
        self.shrink(self.bytes);
        if std::mem::take(&mut self.overdraft) > 0 {
            self.holder.total.overdraft.store(0, Ordering::Relaxed);
        }
    }

    /// Changes the number of held bytes to `bytes`. If `bytes` is larger than before and does not fit, returns `false` and changes nothing.
    pub fn resize(&mut self, bytes: usize) -> bool {
        self.shrink(self.bytes.saturating_sub(bytes));
        self.grow(bytes - self.bytes)
    }

    /// Releases `bytes` bytes.
    pub fn shrink(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        self.holder.subtract(bytes);
        self.bytes -= bytes;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Turns a channel into a stream of replies. When the transport asks for the next reply, it has already sent the previous reply. So the
/// memory of the previous reply is released at that moment.
pub(crate) fn held_until_sent<T>(
    outgoing: mpsc::Receiver<(T, Option<Reservation>)>,
) -> impl Stream<Item = T> {
    stream::unfold((outgoing, None::<Reservation>), async |(mut outgoing, sent)| {
        drop(sent);
        outgoing.recv().await.map(|(reply, held)| (reply, (outgoing, held)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_callers_leave_room_for_the_next_one() {
        let budget = Budget::new(100 << 20);
        let mut all = Vec::new();
        for _ in 0..100 {
            let greedy = budget.account();
            while let Some(held) = greedy.hold(1_000) {
                all.push(held);
            }
            assert!(greedy.held() > EACH_BYTES - 1_000, "there is room for {} bytes only", greedy.held());
        }
        assert!(budget.held() <= (100 << 20) + 100 * EACH_BYTES);
        all.clear();
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn one_large_request_at_a_time_exceeds_its_share_and_holds_up_no_node() {
        let budget = Budget::new(0);
        let [first, second, node] = [(); 3].map(|()| budget.account());
        node.trust();
        let large = first.hold_request(16 << 20).unwrap();
        assert_eq!(budget.held(), 16 << 20);
        assert!(second.hold_request(1 << 20).is_none());
        assert!(first.hold_request(EACH_BYTES).is_some(), "the connection keeps its share");
        assert!(node.hold_request(64 << 20).is_some());
        drop(large);
        assert!(second.hold_request(1 << 20).is_some());

        let _most = second.hold(EACH_BYTES - 10).unwrap();
        assert!(second.hold_request(100).is_none(), "a small request waits for the share");
        let _unread = second.hold_unchecked(100);
        assert!(second.hold_request(1 << 20).is_none(), "the connection is beyond its share");
        assert_eq!(budget.held(), EACH_BYTES + 90);
    }

    #[test]
    fn held_bytes_are_released_once() {
        let budget = Budget::new(0);
        let account = budget.account();
        let mut held = account.hold(100).unwrap();
        assert!(held.grow(50) && !held.grow(EACH_BYTES));
        held.shrink(120);
        held.shrink(120);
        assert_eq!((account.held(), budget.held()), (0, 0));
        assert!(account.hold(EACH_BYTES + 1).is_none());
        let mut held = account.hold_unchecked(2 * EACH_BYTES);
        assert!(held.resize(EACH_BYTES + 1) && !held.resize(EACH_BYTES + 2), "less always fits");
        drop(held);
        account.trust();
        let held = account.hold(EACH_BYTES + 1).unwrap();
        drop(held);
        assert_eq!((account.held(), budget.held()), (0, 0));
    }
}
