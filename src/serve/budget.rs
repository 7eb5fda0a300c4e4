//! Limits the memory of HTTP requests. A request that does not fit waits for its turn.
//!
//! A request books twice: room for its *body* before it reads that, and then room for its *work*, which is what the body becomes when it
//! is parsed, encoded and answered. Each booking is taken whole, and from a pool of its own. A request waits for room for its body
//! while it holds nothing, and one that has room for its work never waits again. So no two requests wait for each other, and a slow
//! sender keeps nobody from working.
//!
//! Large bodies have pools of their own, so that a command does not queue behind uploads. Small requests book nothing: the number of
//! connections limits their memory.

use std::sync::Arc;

use lovebird_core::ports::budget::{Account, EACH_BYTES, Reservation};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::batch::ITEMS_MAX;

/// A body up to this size needs no booking.
pub(super) const FREE_BODY_BYTES: usize = EACH_BYTES;

/// Work up to this size needs no booking.
const FREE_WORK_BYTES: usize = 2 * EACH_BYTES;

/// Work up to this size has a pool of its own.
const LITTLE_WORK_BYTES: usize = 512 << 10;

/// A larger body counts as large.
pub(super) const ORDINARY_BODY_BYTES: usize = 1 << 20;

/// Work takes this many copies of the body: the parsed commands, their encoding, the message to the leader, and the log entry.
const COPIES: usize = 4;

/// The memory of a parsed JSON value, beside its text.
const VALUE_BYTES: usize = 128;

/// The memory of a command on its way, and of its outcome.
const ITEM_BYTES: usize = 1 << 10;

/// No request books more for its work. An import needs no more, because it proposes its file in parts.
const WORK_BYTES_MAX: usize = 32 << 20;

/// With more room for work, the commands of the admitted requests could overflow the queue of the node's own client, and fail.
const WORK_POOL_BYTES_MAX: usize = 64 << 20;

/// Beyond this, a semaphore could not count the bytes on every platform.
const POOL_BYTES_MAX: usize = 500 << 20;

/// The memory for the HTTP requests of a node.
pub(super) struct Budget {
    ordinary: Lane,
    large: Lane,
    /// For little work, which must not wait behind the batches for an unavailable shard.
    little_work: Pool,
}

/// The pools for one size of body.
pub(super) struct Lane {
    pub(super) bodies: Pool,
    work: Pool,
}

/// Gives out bytes in the order in which they were asked for.
pub(super) struct Pool {
    bytes: usize,
    free: Arc<Semaphore>,
    /// Each waiting request has a clone.
    waiting: Arc<()>,
    /// Shows the booked bytes in the node's metric.
    account: Account,
}

/// Bytes of a pool. Dropping this value frees them.
pub(super) struct Booking {
    permit: OwnedSemaphorePermit,
    shown: Reservation,
}

impl Budget {
    pub(super) fn new(bytes: usize, account: &Account) -> Budget {
        let eighth = bytes / 8;
        let work = || Pool::new((2 * eighth).min(WORK_POOL_BYTES_MAX), account);
        Budget {
            ordinary: Lane { bodies: Pool::new(eighth, account), work: work() },
            large: Lane { bodies: Pool::new(3 * eighth, account), work: work() },
            little_work: Pool::new(eighth / 2, account),
        }
    }

    pub(super) fn lane(&self, body_bytes: usize) -> &Lane {
        if body_bytes <= ORDINARY_BODY_BYTES { &self.ordinary } else { &self.large }
    }

    /// Waits until there is room for what `body` becomes. `None` if that needs no booking.
    pub(super) async fn book_work(&self, body: &[u8]) -> Option<Booking> {
        let bytes = work_bytes(body);
        if bytes <= FREE_WORK_BYTES {
            return None;
        }
        let pool = if bytes <= LITTLE_WORK_BYTES { &self.little_work } else { &self.lane(body.len()).work };
        Some(pool.book(bytes).await)
    }

    /// Waits until there is room for the work of an import whose body is not in memory.
    pub(super) async fn book_import(&self) -> Booking {
        self.large.work.book(WORK_BYTES_MAX).await
    }
}

/// Estimates what a body becomes, without parsing it. A value ends at a comma or with its line, and any value may be an item of a batch.
fn work_bytes(body: &[u8]) -> usize {
    if body.len() >= WORK_BYTES_MAX / COPIES {
        return WORK_BYTES_MAX;
    }
    let values = body.iter().filter(|byte| matches!(byte, b',' | b'\n')).count();
    (body.len() * COPIES + values * VALUE_BYTES + values.min(ITEMS_MAX) * ITEM_BYTES).min(WORK_BYTES_MAX)
}

impl Pool {
    fn new(bytes: usize, account: &Account) -> Pool {
        let bytes = bytes.clamp(1, POOL_BYTES_MAX);
        Pool { bytes, free: Arc::new(Semaphore::new(bytes)), waiting: Arc::new(()), account: account.clone() }
    }

    /// Waits until the bytes are free. A request that needs more than the pool has takes all of it, and so runs alone.
    pub(super) async fn book(&self, bytes: usize) -> Booking {
        let _waiting = self.waiting.clone();
        let permit = self.free.clone().acquire_many_owned(bytes.min(self.bytes) as u32).await;
        Booking {
            permit: permit.expect("the semaphore is never closed"),
            shown: self.account.hold_unchecked(bytes),
        }
    }

    pub(super) fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.waiting) > 1
    }
}

impl Booking {
    /// Frees all but `bytes`.
    pub(super) fn shrink_to(&mut self, bytes: usize) {
        let spare = self.permit.num_permits().saturating_sub(bytes);
        drop(self.permit.split(spare));
        self.shown.shrink(self.shown.bytes().saturating_sub(bytes));
    }
}
