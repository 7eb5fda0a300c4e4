//! Holds the current call of a connection to its [`Allowance`].
//!
//! | limit | where SQLite notices it |
//! |---|---|
//! | time | between two steps, at each read, at each larger allocation, before a function (`sql::work`), and within those of `sql::searches` |
//! | memory | when one statement allocates |
//! | disk | before the WAL or a temporary file grows |
//!
//! SQLite reports all of these with codes that SQL can cause, too, and the service may ignore them. So the reason stays
//! here until the next call.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use lovebird_core::service::allowance::{Allowance, DiskUse};

use crate::lock;

/// Counts how often a store has asked its queries to make way for a restart of the WAL. A query ends when it is asked
/// for the second time, so that a short one can finish.
#[derive(Clone, Default)]
pub(crate) struct Evictions(Arc<AtomicU64>);

impl Evictions {
    pub(crate) fn ask(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Its lock is never held during a call of SQLite, because SQLite's hooks take it.
#[derive(Default)]
pub(crate) struct Limits {
    evictions: Evictions,
    call: Mutex<Option<Usage>>,
}

struct Usage {
    allowance: Arc<Allowance>,
    first_evictions: u64,
    disk_bytes: u64,
    /// The room that is left for all stores of the node together.
    shared_bytes: u64,
    excess: Option<Excess>,
}

#[derive(Clone, Copy)]
enum Excess {
    Time,
    Memory,
    Disk,
    Wal,
}

impl Usage {
    fn error(&self, excess: Excess) -> io::Error {
        Allowance::exceeded(match excess {
            Excess::Time => "the SQL has taken too long, and was interrupted".to_owned(),
            Excess::Memory => format!(
                "a statement needs too much memory: the limit is {} MiB",
                self.allowance.memory_bytes() >> 20
            ),
            Excess::Disk => format!(
                "the SQL needs too much room on the disk: the limit is {} MiB, less what others take meanwhile",
                self.allowance.disk_bytes() >> 20
            ),
            Excess::Wal => {
                "the write-ahead log has grown too large behind this query: split the query".to_owned()
            }
        })
    }
}

impl Limits {
    pub(crate) fn of_reader(evictions: Evictions) -> Limits {
        Limits { evictions, call: Mutex::default() }
    }

    /// Begins a call. With `None`, nothing is limited.
    pub(crate) fn begin(&self, allowance: Option<Arc<Allowance>>) {
        let first_evictions = self.evictions.count();
        *lock(&self.call) = allowance.map(|allowance| Usage {
            allowance,
            first_evictions,
            disk_bytes: 0,
            shared_bytes: u64::MAX,
            excess: None,
        });
    }

    /// Fails if the call must end, because of an earlier excess, of the one that `measure` finds, or of its time.
    fn judge(&self, measure: impl FnOnce(&mut Usage) -> Option<Excess>) -> io::Result<()> {
        let Some(usage) = &mut *lock(&self.call) else { return Ok(()) };
        if usage.excess.is_none() {
            usage.excess = measure(usage)
                .or(usage.allowance.is_interrupted().then_some(Excess::Time))
                .or((self.evictions.count() >= usage.first_evictions + 2).then_some(Excess::Wal));
        }
        usage.excess.map_or(Ok(()), |excess| Err(usage.error(excess)))
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.judge(|_| None)
    }

    /// Whether a check of this call has failed. That explains every error of SQLite from then on.
    pub(crate) fn is_exceeded(&self) -> bool {
        lock(&self.call).as_ref().is_some_and(|usage| usage.excess.is_some())
    }

    /// Counts room that the call is about to take, or has given back.
    pub(crate) fn use_disk(&self, bytes: i64, when: DiskUse) -> io::Result<()> {
        self.judge(|usage| {
            usage.disk_bytes = usage.disk_bytes.saturating_add_signed(bytes);
            usage.shared_bytes = usage.allowance.take_disk(bytes.max(0).cast_unsigned(), when);
            (usage.disk_bytes > usage.allowance.disk_bytes() || usage.shared_bytes == 0)
                .then_some(Excess::Disk)
        })
    }

    /// Whether the call may leave changes in the cache that take up to `bytes` bytes at the commit.
    pub(crate) fn book_cache(&self, bytes: u64) -> bool {
        lock(&self.call).as_ref().is_none_or(|usage| {
            let left = usage.allowance.disk_bytes().saturating_sub(usage.disk_bytes).min(usage.shared_bytes);
            left >= bytes && usage.allowance.book_cache(bytes)
        })
    }

    /// Runs the work for one statement.
    pub(crate) fn watch<T>(&self, work: impl FnOnce() -> T) -> T {
        let allows = |held| {
            self.judge(|usage| (held > usage.allowance.memory_bytes()).then_some(Excess::Memory)).is_ok()
        };
        lovebird_sqlite_vfs::watch_memory(&allows, work)
    }

    /// The machine may run out of memory or room before a limited call has used what it was allowed.
    pub(crate) fn notice_shortage(&self, kind: ErrorKind) {
        let Some(usage) = &mut *lock(&self.call) else { return };
        usage.excess = usage.excess.or(match kind {
            ErrorKind::OutOfMemory if usage.allowance.memory_bytes() < u64::MAX => Some(Excess::Memory),
            ErrorKind::StorageFull if usage.allowance.disk_bytes() < u64::MAX => Some(Excess::Disk),
            _ => None,
        });
    }
}
