//! The interface to the log on disk, which a log engine implements.
//!
//! One [`LogStore`] is the log of one group. The first entry of an empty log may have any raft index. After that, raft indexes have no
//! gaps. A purge may go beyond the end of the log, for example because of a snapshot. The next entry then follows the purge point.
//!
//! # Contract
//!
//! - **Order.** All writes of all groups (`append`, `save_vote`, `save_committed`, `truncate_after`, `purge`) take effect on disk in the
//!   order of the calls. A vote is never reordered with entries.
//! - **Durable before done.** The store calls a [`Completion`] with `Ok` only after its write and all earlier writes are durable. One
//!   `fdatasync` may serve many writes. The store calls completions in order, exactly once, on any thread. A completion must return
//!   quickly.
//! - **Readable at once.** When `append` returns, every reader sees the entries, even if they are not durable yet.
//! - **Numbering.** `append` computes the log index of each entry with [`crate::format::fence::count`]. The log index of an entry depends
//!   only on this entry and on the entries before it. On the leader, a new entry arrives with log index 0, and `append` sets the right log
//!   index. If an entry has a log index already, `append` checks it. After a truncation, the numbering continues from the last remaining
//!   entry. The numbering is also stored with each purge point and each snapshot.
//! - **Poisoned for good.** If a write, a sync or a rotation fails, the log is poisoned. Every pending completion and every later write
//!   then gets an error. Nothing more reaches the disk, and the store never retries a sync. Reads from memory may still work. If the store
//!   cannot write a footer or remove an old segment, the log is not poisoned.
//! - **Closed for good.** [`LogStore::close`] ends the log for all handles. After this call nothing reaches the disk, no file is open, and
//!   every read and write returns an error. A log from [`GroupStores::open`](super::group_stores::GroupStores::open) is an exception:
//!   there, `close` ends only this handle.
//! - **Blocking.** Only `read` and `close` may wait for the disk. All other methods work in memory and queue their writes.
//!
//! The consensus adapters call a store from any thread. One task writes, and many tasks read.

use std::io;
use std::ops::Range;

use crate::format::entry::{Entry, EntryId};
use crate::format::fence::FenceState;
use crate::format::identity::RaftId;

/// A vote, as raft stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The candidate or leader.
    pub node: RaftId,
    /// Whether a majority has granted this vote. If so, the node is the leader of the term.
    pub committed: bool,
}

/// Callback of a write. Called once, when the write is durable or has failed for good.
pub type Completion = Box<dyn FnOnce(io::Result<()>) + Send + 'static>;

/// The state of a log. The log keeps it in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The last purged entry.
    pub purged: Option<EntryId>,
    /// The last entry. If the log holds no entry after the purge point, this is the purge point.
    pub last: Option<EntryId>,
    /// The last saved vote.
    pub vote: Option<Vote>,
    /// The last entry that was saved as committed. The log does not always hold this entry.
    pub committed: Option<EntryId>,
    /// The log index of the first record in the log. If the log holds no record, this is the log index that the next record will get.
    pub first_index: u64,
    /// The log index of the newest record, even if that record was purged. 0 before the first record.
    pub last_index: u64,
}

/// The log of one group. See the module's contract.
pub trait LogStore: Send + Sync + 'static {
    /// Returns the state of the log.
    fn state(&self) -> LogState;

    /// Appends entries directly after the last entry of the log. Calls `done` when the new entries are durable.
    ///
    /// # Errors
    /// Returns an error if there is a gap before or between the entries, if an entry has a wrong log index, or if the log is poisoned. Also
    /// returns an error if the entries hold records and the log does not know the numbering. That happens if a purge went beyond the log's
    /// end and [`LogStore::install`] has not set the numbering.
    fn append(&self, entries: Vec<Entry>, done: Completion) -> io::Result<()>;

    /// Saves a vote. Calls `done` when the vote is durable. [`LogStore::state`] shows the vote at once.
    fn save_vote(&self, vote: Vote, done: Completion) -> io::Result<()>;

    /// Saves the last committed entry. Does not sync the log. The next sync of another write makes this change durable, too.
    fn save_committed(&self, committed: Option<EntryId>) -> io::Result<()>;

    /// Drops all entries after `last`. If `last` is `None`, drops all entries.
    fn truncate_after(&self, last: Option<EntryId>) -> io::Result<()>;

    /// Drops all entries up to and including `upto`. If `upto` lies beyond the log's end, the next entry follows `upto`.
    fn purge(&self, upto: EntryId) -> io::Result<()>;

    /// Prepares the log for a snapshot that is about to replace it. Stores the numbering after `last`, the snapshot's last entry. The
    /// caller then calls `purge(last)`. If the log does not hold the entry `last`, that purge uses the stored numbering.
    fn install(&self, last: EntryId, numbering: FenceState) -> io::Result<()>;

    /// Reads the entries whose raft index is in `raft_indexes`, in order. Returns only entries that the log holds. Stops as soon as the
    /// result has at least `bytes_max` bytes. So if the log holds any of the entries, the result contains at least one entry. May wait for
    /// the disk.
    fn read(&self, raft_indexes: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>>;

    /// Like [`LogStore::read`], but reads only from memory. Returns `None` if the entries are not in memory. Never waits.
    fn read_cached(&self, raft_indexes: Range<u64>, bytes_max: usize) -> Option<Vec<Entry>>;

    /// The numbering after the entry with raft index `raft_index`. That entry must be in the log or be the purge point. Otherwise returns
    /// `None`.
    fn numbering_at(&self, raft_index: u64) -> Option<FenceState>;

    /// The raft index of the entry that holds the record with this log index.
    fn find(&self, log_index: u64) -> Option<u64>;

    /// Size of this group's entries on disk. Purged entries count until their file is no longer needed.
    fn bytes(&self) -> u64;

    /// The space on disk that the entries from the raft index `from` on take, with their padding. It may be an estimate.
    fn bytes_from(&self, from: u64) -> u64;

    /// If the log is poisoned, returns the reason.
    fn failure(&self) -> Option<String>;

    /// Closes the log of this group, and of all other groups that share its files. Returns when all queued writes are done. After that, no
    /// write is possible. A second call waits for the first.
    ///
    /// A node calls this when it ends, on a thread that may block, and never from a [`Completion`]. Other threads may still use their
    /// handles at that time.
    ///
    /// For a log from [`GroupStores::open`](super::group_stores::GroupStores::open), closes only this handle and does not wait. Later
    /// reads and writes of the handle fail. Writes that are already queued still reach the disk in order, and call their completions.
    fn close(&self);
}
