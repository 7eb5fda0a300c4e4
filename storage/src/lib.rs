//! Lovebird's storage: the log on disk, snapshot files, the data directory, and an in-memory version of all of them.
//!
//! **This crate is internal.** Its interface may change in any release, so depend on the crate `lovebird` instead.
//!
//! # Where things are
//!
//! [`disk`] is the interface to the file system. The interface is small and synchronous. The documentation of [`disk`] says which data a
//! crash may destroy. Three stores use this interface and implement the traits of `lovebird-core`:
//!
//! - [`log`]: one ordered stream for all groups of a node. The stream holds entries, votes, commit indexes and purges. Each batch costs one
//!   write and one sync. The log reports a write as durable only after that sync. It copies the entries of quiet groups out of old
//!   segments.
//! - [`snapshot`]: one file for each snapshot, in chunks with checksums. A file gets its final name only when it is complete.
//! - [`MetadataFile`]: a small file with the few facts that a node stores outside its log.
//!
//! [`GroupFiles`] opens and erases the logs and snapshots of a node's further groups.
//!
//! [`DataDirectory`] is the directory in which one node has all three stores. Opening this directory locks it, and fails if it belongs to
//! another node. [`MemoryStorage`] runs the same log on a disk in memory. Tests can make this disk return errors, and can simulate crashes.
//!
//! If a cluster has lost so many disks that it has no quorum, an operator uses [`rescue`]. The operator can continue with the disk of one
//! remaining node, or with an exported snapshot.
//!
//! Read-only tools such as `lovebird-log` (feature `tool`) use [`log::inspect`], [`snapshot::inspect`] and a [`ReadOnlyDisk`]. These tools
//! may run while a node writes.
//!
//! # Invariants
//!
//! 1. Acknowledged data survives `kill -9` and power loss at any moment. If acknowledged data is damaged or missing on the disk, opening
//!    the log or reading the data fails. The error says which data was lost.
//! 2. A crash may destroy data that was not acknowledged. This lost data is always at the end of the stream.
//! 3. After a failed write or sync, the log acknowledges no more data and never repeats the sync. Some writes are optional, such as the
//!    footer of a full segment. If an optional write fails, the log continues.
//! 4. The crate verifies all data from the disk before it uses the data.
//! 5. If a data directory belongs to another node, the crate changes no file in this directory.
//!
//! The first invariant has one exception, which needs two faults together. First, the machine loses power within seconds after the last
//! write, or the process is killed within about 2 ms after it. Second, the disk damages this write. The damaged write then looks like an
//! unfinished write, so the log removes it the next time it opens. A log with only one copy of its data cannot avoid this exception.
//!
//! # Faults and their results
//!
//! Each row of the table below describes a fault and its result. The tests in `tests/faults` simulate all of these faults, and fail if the
//! table is wrong. *Refused* means that the log does not open. If acknowledged data is lost, the error text ends with advice for the
//! operator: do not cut or delete any file, and run `lovebird repair`. The table omits this advice.
//!
#![doc = include_str!("faults.md")]
//!
//! The tests in `tests/snapshots` check the results of faults in snapshot files.
//!
//! # What is not here
//!
//! The crate does not know the consensus algorithm: `lovebird-core` decides when to truncate, to purge or to take a snapshot. The crate
//! does not decode commands. The crate splits entries into records only to display them. The crate has no asynchronous code. The crate does
//! not decode the directory of groups: the metadata file says which groups a node holds.
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod sync;

pub mod disk;

pub mod log;

pub mod snapshot;

mod stores;
#[doc(hidden)]
pub use stores::synced;

mod group_files;

mod directory;
#[doc(hidden)]
pub use directory::fork;
#[doc(hidden)]
pub use directory::joining;
#[doc(hidden)]
pub use directory::types;

pub mod rescue;

#[doc(hidden)]
pub mod repair;

mod memory;

#[cfg(feature = "testing")]
pub mod conformance;

pub use directory::metadata::MetadataFile;
pub use directory::{DataDirectory, ExpectedIdentity, Origin};
pub use disk::{Disk, DiskFile, MemoryDisk, ReadOnlyDisk, RealDisk};
pub use group_files::GroupFiles;
pub use log::{Log, Options as LogOptions};
pub use memory::MemoryStorage;
pub use snapshot::{Compression, SnapshotDirectory, SnapshotOptions};
