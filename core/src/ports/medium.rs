//! The interfaces through which a node [repairs](crate::repair) its files. `lovebird-storage` implements them. All methods may wait for
//! the disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::room::Volume;
use crate::format::entry::{Entry, EntryId};
use crate::format::identity::{GroupId, Identity};

/// Ends each message about a directory from which no node can start. The node then checks the whole cluster, so this advice is always safe.
pub const ADVICE: &str = "Do not cut or delete any file. Run `lovebird repair --data DIRECTORY`, and start the node again: it then \
                          repairs itself from the other nodes, or says why it cannot";

/// The files of a running node.
pub trait Medium: Send + Sync + 'static {
    /// The disk on which the files lie. Never waits.
    fn volume(&self) -> Arc<dyn Volume>;

    /// Fails if the file system takes no more writes. Changes nothing.
    fn check_writable(&self) -> io::Result<()>;

    /// Checks the next piece of the log, about a megabyte.
    fn scrub_log(&self) -> Scrubbed;

    /// The groups that have entries.
    fn groups(&self) -> Vec<GroupId>;

    /// Reads all entries of a group from the disk. Returns the raft indexes of the damaged ones, in order.
    fn damaged_entries(&self, group: GroupId) -> Vec<u64>;

    /// The id of an entry, even of a damaged one.
    fn id_at(&self, group: GroupId, raft_index: u64) -> Option<EntryId>;

    /// Reads an entry, even if the replica of its group does not run.
    fn entry(&self, group: GroupId, raft_index: u64) -> Option<Entry>;

    /// Overwrites a damaged entry. Returns `false` if `entry` is another one, or if the disk fails. The change is not durable yet.
    fn put_entry(&self, group: GroupId, entry: &Entry) -> bool;

    /// Lets the log copy its entries out of the segments that are known to be damaged. Call this until it returns `true`: then the copies
    /// are durable, and these segments are gone.
    fn leave_damaged_segments(&self) -> bool;

    /// Moves the damaged snapshots of a group aside, and describes each. The group's store must be closed.
    fn set_aside_damaged_snapshots(&self, group: GroupId) -> io::Result<Vec<String>>;

    /// Writes the identity again if its file is damaged. Returns whether it was.
    fn mend_identity(&self) -> io::Result<bool>;

    /// The receipts that were saved last. Empty if there are none, or if their file is damaged.
    fn load_receipts(&self) -> Receipts;

    /// How many bytes the log has synced since its beginning. It is saved with the receipts. Never waits.
    fn synced_log_bytes(&self) -> u64;

    /// Replaces the receipts. They are durable when this returns.
    fn save_receipts(&self, receipts: &Receipts) -> io::Result<()>;

    /// The receipts that [`Medium::note_receipt`] has left. After a power loss, each may be missing, or older than the saved one. Reads no file.
    fn latest_receipts(&self) -> Receipts;

    /// Writes one receipt, so that it outlasts the process. Syncs nothing, and does not wait for [`Medium::save_receipts`].
    fn note_receipt(&self, group: GroupId, receipt: Receipt) -> io::Result<()>;

    /// Removes the latest receipts of these groups.
    fn forget_latest_receipts(&self, which: &dyn Fn(GroupId) -> bool) -> io::Result<()>;

    /// Waits for a change in progress. No method changes a file after this call.
    fn close(&self);
}

/// The result of [`Medium::scrub_log`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scrubbed {
    /// This many bytes are sound.
    Sound(u64),
    /// Says where the damage is. The next call continues with the next segment.
    Damaged(String),
    /// The round is over. The next call begins at the first segment.
    End,
}

/// The digest of the replies and events that a replica has given since its newest snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The incarnation of the replica.
    pub incarnation: u64,
    /// The log index of the snapshot.
    pub after: u64,
    /// The log index of the last record.
    pub last: u64,
    /// The digest of the records between them.
    pub digest: u64,
    /// `None` if the build is unknown, as in a receipt of release 0.2.4.
    pub origin: Option<Origin>,
}

/// Lets a later run tell a changed rule from the changed order of a `HashSet`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The build that has given the replies and events.
    pub build: u64,
    /// Like [`Receipt::digest`], but the same for each order of the bytes within an entry.
    pub unordered_digest: u64,
}

/// The receipt of each group.
pub type Receipts = BTreeMap<GroupId, Receipt>;

/// A locked data directory from which a node could not start.
pub trait RefusedDirectory: Send + Sync + 'static {
    /// `None` if the identity is damaged.
    fn identity(&self) -> Option<Identity>;

    /// Finds the first damage that keeps the log or the metadata from opening.
    fn diagnose(&self) -> io::Result<Option<Diagnosis>>;

    /// Puts entries into the damaged write that [`RefusedDirectory::diagnose`] has found. Changes the file only if the write then matches
    /// its checksum again, and returns whether it does.
    fn patch(&self, entries: &[Entry]) -> io::Result<bool>;

    /// Moves aside the damaged files that a node can do without, and describes each.
    fn set_aside_damaged_files(&self) -> io::Result<Vec<String>>;

    /// Moves everything aside, and says where it is now. The next start then replaces this disk.
    fn set_aside(&self) -> io::Result<String>;
}

/// Damage that keeps a node from starting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// Says what is damaged.
    pub text: String,
    /// The group and the raft index of each entry that may mend it.
    pub wanted: Vec<(GroupId, u64)>,
}
