//! The ledger of the room on a node's disk. All groups of a node share it.
//!
//! A job that needs much room reserves it first, so two jobs never count on the same bytes. Commands and other
//! programs reserve nothing. So a job also looks at the disk while it writes, and fails before the disk is full.
//! A large command on a store does the same, and books what its commit will take.
//!
//! All marks are multiples of the *floor*, which is 2 % of the disk, and at most 64 MiB. If the file system limits its inodes, they have a
//! floor, too, and the scarcer of the two counts:
//!
//! | free floors | below this mark |
//! |---:|---|
//! | 4 | backups, uploads and other copies are refused |
//! | 3 | the node has no room for commands, unless an operator opens the reserve |
//! | 2 | the reserve is spent, and timers wait |
//! | 1 | a follower takes no more records, and only small snapshots are written |
//!
//! The last floor is for votes, purges, changes of members and the next start, and for applying what is already
//! committed. A small snapshot may be all that a node needs to purge its log. So small snapshots may take a part of that
//! floor, but only down to a fixed mark, however many groups there are.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::runtime::lock;
use super::store_folders::{Scratch, StoreFolders};
use crate::format::identity::GroupId;
use crate::planted::{self, Bug};

const FLOOR_BYTES_MAX: u64 = 64 << 20;
const FLOOR_INODES_MAX: u64 = 64;
const FLOORS_PER_DISK: u64 = 50;

/// No larger job may take a part of the last floor, on any disk.
pub(crate) const SMALL_JOB_BYTES_MAX: u64 = FLOOR_BYTES_MAX / 4;

/// A job looks at the disk this many times while it writes as much as one floor.
const LOOKS_PER_FLOOR: u64 = 16;

/// The same for a command. It looks more often, because it does not book what it writes between two looks.
const COMMAND_LOOKS_PER_FLOOR: u64 = 64;

/// Stores postpone commits only while all bookings together take at most one part in this many of the spare room.
const POSTPONED_SHARES: u64 = 16;

/// The same for caches that outlast their commits. A store without such a booking is much slower, so these get more.
const CACHE_SHARES: u64 = 2;

/// The disk of a data directory. All methods may wait for it.
#[doc(hidden)]
pub trait Volume: Send + Sync + 'static {
    /// Returns `None` if the disk does not tell.
    fn measure(&self) -> Option<Measurement>;

    /// Creates an empty folder that the next start removes.
    fn temporary_folder(&self) -> io::Result<Scratch>;
}

/// A node that a program has built from parts knows its disk only through the folders of its stores.
impl Volume for Arc<dyn StoreFolders> {
    fn measure(&self) -> Option<Measurement> {
        self.free_bytes().map(|free| Measurement { free, size: u64::MAX, inodes: None })
    }

    fn temporary_folder(&self) -> io::Result<Scratch> {
        self.scratch()
    }
}

/// What a disk says about itself.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    /// The bytes that this process may still write.
    pub free: u64,
    /// The bytes of the whole disk.
    pub size: u64,
    /// The free inodes, and all inodes. `None` if the file system does not limit them.
    pub inodes: Option<(u64, u64)>,
}

impl Measurement {
    pub(crate) fn floor(self) -> u64 {
        FLOOR_BYTES_MAX.min(self.size / FLOORS_PER_DISK)
    }

    /// The whole floors of inodes that are free.
    pub(crate) fn inode_floors(self) -> u64 {
        self.inodes.map_or(u64::MAX, |(free, all)| free / (all / FLOORS_PER_DISK).clamp(1, FLOOR_INODES_MAX))
    }

    /// Whether the inodes are below the first mark.
    pub fn lacks_inodes(self) -> bool {
        self.inode_floors() < 4
    }

    /// The free bytes above the first mark. Negative below it. Without inodes, no number of bytes helps.
    pub fn spare_bytes(self) -> i64 {
        let free = i64::try_from(self.free).unwrap_or(i64::MAX);
        if self.lacks_inodes() { i64::MIN } else { free.saturating_sub_unsigned(4 * self.floor()) }
    }

    /// The bytes that a copy may take.
    pub(crate) fn bytes_for_copies(self) -> u64 {
        self.spare_bytes().max(0).cast_unsigned()
    }

    /// The room that a command must leave, if it begins now; see [`Room::command_bytes`].
    fn command_mark(self) -> u64 {
        self.floor().min(self.free / 2)
    }
}

/// Decides how much room a job must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The node can do without the job, so the job must not cost it a command.
    Copy,
    /// The job lets the node purge its log, or catch up.
    Upkeep,
    /// Upkeep that writes the checkpoint of a store. Committed commands may have taken half of the last floor before it.
    Checkpoint,
}

impl Purpose {
    /// The room that a job of this size must leave.
    fn mark(self, job_bytes: u64, floor: u64) -> u64 {
        let is_small = job_bytes <= floor / 4;
        match self {
            Purpose::Copy => 4 * floor,
            _ if is_small && planted::is(Bug::ExemptSmallSnapshots) => 0,
            Purpose::Upkeep if is_small => floor - floor / 4,
            Purpose::Checkpoint if is_small => floor / 4,
            Purpose::Upkeep | Purpose::Checkpoint => floor,
        }
    }
}

/// The ledger of the room on a node's disk. Clones refer to the same ledger.
///
/// The methods ask the file system, so call them where a thread may block. If the disk does not tell its free
/// space, every reservation succeeds.
#[derive(Clone)]
pub struct Room(Arc<Ledger>);

struct Ledger {
    volume: Option<Arc<dyn Volume>>,
    /// The bytes that jobs have reserved, and not written yet.
    reserved: Mutex<u64>,
    /// The bytes that the open transactions of all stores will take at their commits, and their caches at their syncs.
    owed: AtomicU64,
    /// The sum of all [`Earmark`]s.
    earmarked: AtomicU64,
    latest: Mutex<Option<Measurement>>,
    reusable: Mutex<BTreeMap<GroupId, u64>>,
    /// The number of all [`Margin`]s, and their sum.
    margins: Mutex<(u64, u64)>,
}

impl Room {
    pub(crate) fn new(volume: Option<Arc<dyn Volume>>) -> Room {
        Room(Arc::new(Ledger {
            volume,
            reserved: Mutex::default(),
            owed: AtomicU64::new(0),
            earmarked: AtomicU64::new(0),
            latest: Mutex::default(),
            reusable: Mutex::default(),
            margins: Mutex::default(),
        }))
    }

    /// Reserves room for a file of your own, such as an upload. Pass 0 if its size is unknown.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::StorageFull`] if the node cannot spare that much.
    pub fn reserve(&self, bytes: u64) -> io::Result<Reservation> {
        self.reserve_for(Purpose::Copy, bytes)
    }

    pub(crate) fn reserve_for(&self, purpose: Purpose, bytes: u64) -> io::Result<Reservation> {
        let mut reservation = Reservation {
            room: self.clone(),
            purpose,
            booked: 0,
            left: 0,
            spent: 0,
            buffer_bytes: 0,
            until_look: 0,
        };
        reservation.renew(bytes)?;
        Ok(reservation)
    }

    /// The most that [`Room::reserve`] would grant now.
    pub fn available_bytes(&self) -> u64 {
        self.measure().map_or(u64::MAX, |disk| disk.bytes_for_copies().saturating_sub(self.reserved_bytes()))
    }

    /// Creates an empty folder in the data directory. If the process dies, the next start removes the folder.
    ///
    /// # Errors
    /// Errors of the disk, and `Unsupported` if the node has storage of its program's own.
    pub fn temporary_folder(&self) -> io::Result<TemporaryFolder> {
        let volume = self.0.volume.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        volume.temporary_folder().map(TemporaryFolder)
    }

    /// The room that applying a command may take now. A committed command comes before all reservations.
    /// It leaves the floor, or half of what is left, because a store knows its needs only roughly.
    #[doc(hidden)]
    pub fn command_bytes(&self) -> u64 {
        self.measure().map_or(u64::MAX, |disk| disk.free - disk.command_mark())
    }

    /// Begins to watch a transaction of a store. `None` if the disk does not tell its free space.
    pub(crate) fn for_transaction(&self) -> Option<TransactionRoom> {
        let disk = self.measure()?;
        Some(TransactionRoom {
            room: self.clone(),
            mark: disk.command_mark(),
            step: disk.floor() / COMMAND_LOOKS_PER_FLOOR,
            since_look: 0,
            owed: 0,
            booked_cache: 0,
            spare: disk.free - disk.command_mark(),
        })
    }

    /// Makes `booking` hold `bytes` bytes for a commit that a store postpones. Returns `false` unless room is plentiful,
    /// so that these bookings never decide whether the node takes a command.
    pub(crate) fn book_commit(&self, booking: &mut Option<TransactionRoom>, bytes: u64) -> bool {
        let more = bytes.saturating_sub(booking.as_ref().map_or(0, |booking| booking.owed));
        let disk = if booking.is_some() { self.latest() } else { self.measure() };
        let is_plentiful = self.is_plentiful(disk, more);
        if is_plentiful {
            let new = || TransactionRoom {
                room: self.clone(),
                mark: 0,
                step: 0,
                since_look: 0,
                owed: 0,
                booked_cache: 0,
                spare: disk.map_or(u64::MAX, Measurement::bytes_for_copies),
            };
            booking.get_or_insert_with(new).owe(more);
        }
        is_plentiful
    }

    /// Whether all bookings would stay small beside the spare room, even with `bytes` more.
    fn is_plentiful(&self, disk: Option<Measurement>, bytes: u64) -> bool {
        let spare = disk.map_or(u64::MAX, Measurement::bytes_for_copies);
        self.reserved_bytes().saturating_add(bytes) <= spare / POSTPONED_SHARES
    }

    /// Adds a group to those that share the spare room.
    pub(crate) fn margin(&self) -> Margin {
        lock(&self.0.margins).0 += 1;
        Margin { room: self.clone(), bytes: AtomicU64::new(0) }
    }

    /// Keeps entries out of the room for a store of this size, and out of one more floor for what they take when they are applied.
    pub(crate) fn earmark(&self, store_bytes: u64) -> Earmark {
        let bytes = store_bytes.saturating_add(self.measure().map_or(0, Measurement::floor));
        let mut earmark = Earmark { room: self.clone(), bytes, left: 0 };
        earmark.renew();
        earmark
    }

    /// The free bytes that the node's shortage counts as used.
    pub(crate) fn earmarked_bytes(&self) -> u64 {
        self.0.earmarked.load(Ordering::SeqCst)
    }

    /// Adds the likely cause to the text of an error, if the disk is full.
    pub(crate) fn explain(&self, error: &io::Error) -> String {
        match self.measure() {
            Some(disk) if disk.inode_floors() == 0 => format!("{error}. The disk has run out of inodes"),
            Some(disk) if disk.free < disk.floor() => format!("{error}. The disk is full"),
            _ => error.to_string(),
        }
    }

    /// Notes how many bytes are unused within the files of a group's store. Never waits.
    #[doc(hidden)]
    pub fn set_reusable_bytes(&self, group: GroupId, bytes: u64) {
        let mut reusable = lock(&self.0.reusable);
        match bytes {
            0 => reusable.remove(&group),
            _ => reusable.insert(group, bytes),
        };
    }

    pub(crate) fn reusable_bytes_of(&self, group: GroupId) -> u64 {
        lock(&self.0.reusable).get(&group).copied().unwrap_or(0)
    }

    pub(crate) fn reusable_bytes(&self) -> u64 {
        lock(&self.0.reusable).values().sum()
    }

    /// What jobs have reserved, without the commits of stores.
    pub(crate) fn job_bytes(&self) -> u64 {
        *lock(&self.0.reserved)
    }

    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.job_bytes() + self.0.owed.load(Ordering::SeqCst)
    }

    pub(crate) fn measure(&self) -> Option<Measurement> {
        let disk = self.0.volume.as_ref()?.measure();
        *lock(&self.0.latest) = disk;
        disk
    }

    /// The result of the last [`Room::measure`]. Never waits.
    pub(crate) fn latest(&self) -> Option<Measurement> {
        *lock(&self.0.latest)
    }
}

impl std::fmt::Debug for Room {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Room").field("reserved_bytes", &self.reserved_bytes()).finish_non_exhaustive()
    }
}

/// The spare room on which the holds of one group rely. It is not reserved, but the holds of the other groups do not count on it.
pub(crate) struct Margin {
    room: Room,
    bytes: AtomicU64,
}

impl Margin {
    pub(crate) fn set(&self, bytes: u64) {
        let (_, sum) = &mut *lock(&self.room.0.margins);
        *sum = *sum - self.bytes.swap(bytes, Ordering::Relaxed) + bytes;
    }

    /// The number of all groups, and the sum of the other groups' margins.
    pub(crate) fn of_others(&self) -> (u64, u64) {
        let (groups, sum) = &*lock(&self.room.0.margins);
        (*groups, sum - self.bytes.load(Ordering::Relaxed))
    }
}

impl Drop for Margin {
    fn drop(&mut self) {
        self.set(0);
        lock(&self.room.0.margins).0 -= 1;
    }
}

/// The room for the replacement of a deleted store. Its replica cannot purge, so entries that took this room would never give it back.
pub(crate) struct Earmark {
    room: Room,
    bytes: u64,
    /// Its part of [`Ledger::earmarked`].
    left: u64,
}

impl Earmark {
    /// Counts bytes that the new store has taken.
    pub(crate) fn spend(&mut self, bytes: u64) {
        let spent = bytes.min(self.left);
        self.left -= spent;
        self.room.0.earmarked.fetch_sub(spent, Ordering::SeqCst);
    }

    /// Takes the whole room again, because an unfinished store was removed.
    pub(crate) fn renew(&mut self) {
        // The last measurement may still show those bytes as used.
        self.room.measure();
        self.room.0.earmarked.fetch_add(self.bytes - self.left, Ordering::SeqCst);
        self.left = self.bytes;
    }
}

impl Drop for Earmark {
    fn drop(&mut self) {
        self.spend(self.left);
    }
}

/// The room of one open transaction. Drop it after the commit or the rollback.
///
/// The stores of all groups write at the same time, and none knows its needs in advance. So each looks at the disk as it
/// grows. A small transaction never looks, and so it does not fail because of a large one in another group.
#[derive(Debug)]
pub(crate) struct TransactionRoom {
    room: Room,
    mark: u64,
    /// The transaction looks at the disk after this many bytes.
    step: u64,
    since_look: u64,
    /// Its part of [`Ledger::owed`].
    owed: u64,
    /// The part of `owed` that is for the changes in a cache.
    booked_cache: u64,
    /// The room above the mark at the last look.
    pub(crate) spare: u64,
}

impl TransactionRoom {
    /// Books room that the disk still shows as free, but that the commit will take.
    pub(crate) fn owe(&mut self, bytes: u64) {
        self.owed += bytes;
        self.room.0.owed.fetch_add(bytes, Ordering::SeqCst);
    }

    /// See [`Allowance::book_cache`](crate::service::allowance::Allowance::book_cache).
    pub(crate) fn book_cache(&mut self, bytes: u64) -> bool {
        let more = bytes.saturating_sub(self.booked_cache);
        if more > 0 && self.room.is_plentiful(self.room.latest(), more) {
            self.booked_cache = bytes;
            self.owe(more);
        }
        self.booked_cache >= bytes
    }

    /// See [`Allowance::keep_cache`](crate::service::allowance::Allowance::keep_cache).
    pub(crate) fn keep_cache(&self, booking: &mut Option<CacheBooking>, bytes: u64) -> bool {
        let room = &self.room;
        let spare = room.latest().map_or(u64::MAX, Measurement::bytes_for_copies);
        let owed = room.0.owed.load(Ordering::SeqCst) + if booking.is_some() { 0 } else { bytes };
        if owed > spare.saturating_sub(room.job_bytes()) / CACHE_SHARES {
            *booking = None;
        } else if booking.is_none() {
            room.0.owed.fetch_add(bytes, Ordering::SeqCst);
            *booking = Some(CacheBooking { room: room.clone(), bytes });
        }
        booking.is_some()
    }

    /// Counts bytes that are written or owed, and looks at the disk if that is due.
    pub(crate) fn grow(&mut self, bytes: u64) {
        self.since_look += bytes;
        if self.since_look > self.step {
            self.since_look = 0;
            // Another store may commit right after the measurement. Its bytes must still count.
            let untouchable = self.mark + self.room.0.owed.load(Ordering::SeqCst);
            self.spare = self.room.measure().map_or(u64::MAX, |disk| disk.free.saturating_sub(untouchable));
        }
    }
}

impl Drop for TransactionRoom {
    fn drop(&mut self) {
        self.room.0.owed.fetch_sub(self.owed, Ordering::SeqCst);
    }
}

/// Room for the changes that a store keeps in its cache until its next sync. Drop it when they are written.
#[doc(hidden)]
#[derive(Debug)]
pub struct CacheBooking {
    room: Room,
    /// Its part of [`Ledger::owed`].
    bytes: u64,
}

impl Drop for CacheBooking {
    fn drop(&mut self) {
        self.room.0.owed.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}

/// Room that no other job gets. Dropping it gives back what was not spent.
#[derive(Debug)]
pub struct Reservation {
    room: Room,
    purpose: Purpose,
    /// What the ledger holds for this job. It follows `left` and the buffer at each look at the disk.
    booked: u64,
    left: u64,
    spent: u64,
    /// So many of the spent bytes may still be in memory, where no look at the disk sees them.
    buffer_bytes: u64,
    /// The job may write this much before it looks at the disk again.
    until_look: u64,
}

impl Reservation {
    /// Call this before you write `bytes` bytes. A reservation that is used up grows, if there is room.
    /// With 0 bytes, this only checks that the disk is not nearly full.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::StorageFull`] if the node cannot spare the bytes. Remove your file then.
    pub fn spend(&mut self, bytes: u64) -> io::Result<()> {
        if bytes == 0 || bytes > self.until_look {
            self.renew(bytes)?;
        }
        self.left = self.left.saturating_sub(bytes);
        self.spent = self.spent.saturating_add(bytes);
        self.until_look = self.until_look.saturating_sub(bytes);
        Ok(())
    }

    /// Wraps a writer or a reader, so that all bytes which pass through it are [spent](Reservation::spend).
    pub fn meter<T>(self, inner: T) -> Metered<T> {
        Metered { reservation: self, inner }
    }

    /// Tells the ledger that the job collects up to `bytes` bytes before it writes them.
    pub(crate) fn with_buffer(mut self, bytes: u64) -> Reservation {
        self.buffer_bytes = bytes;
        self
    }

    /// Looks at the disk, and makes sure that at least `bytes` bytes are reserved and free.
    fn renew(&mut self, bytes: u64) -> io::Result<()> {
        // Another job may write and end right after the measurement. Its bytes must still count.
        let reserved_before = self.room.reserved_bytes();
        let Some(disk) = self.room.measure() else {
            self.until_look = FLOOR_BYTES_MAX / LOOKS_PER_FLOOR;
            return Ok(());
        };
        if self.purpose == Purpose::Copy && disk.lacks_inodes() {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk has no room: too few inodes are free",
            ));
        }
        let mut reserved = lock(&self.room.0.reserved);
        let of_others = reserved_before.max(*reserved) - self.booked;
        let buffered = self.spent.min(self.buffer_bytes);
        let untouchable = self.purpose.mark(self.spent.saturating_add(bytes), disk.floor()) + buffered;
        // A job that stays within its reservation need not give way to the other jobs.
        let needed = bytes.saturating_add(untouchable + if bytes > self.left { of_others } else { 0 });
        if needed > disk.free {
            let text = format!(
                "the disk has no room: this needs at least {} MiB, but only {} MiB are free",
                needed.div_ceil(1 << 20),
                disk.free >> 20
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        // What the job writes before its next look is reserved, too. Otherwise many jobs would pass the mark together.
        let step = disk.floor() / LOOKS_PER_FLOOR;
        let unclaimed = disk.free.saturating_sub(untouchable + of_others);
        self.left = self.left.max(bytes).max(step.min(unclaimed));
        self.until_look = step.min(self.left);
        *reserved = *reserved - self.booked + self.left + buffered;
        self.booked = self.left + buffered;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        *lock(&self.room.0.reserved) -= self.booked;
    }
}

/// A writer or a reader that fails before the disk is full; see [`Reservation::meter`].
#[derive(Debug)]
pub struct Metered<T> {
    pub(crate) reservation: Reservation,
    pub(crate) inner: T,
}

impl<T: Write> Write for Metered<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A writer may take only a part. One huge slice must not be counted again for each of its parts.
        let bytes = &bytes[..bytes.len().min(64 << 10)];
        self.reservation.spend(bytes.len() as u64)?;
        self.inner.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for Metered<T> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(bytes)?;
        self.reservation.spend(read as u64)?;
        Ok(read)
    }
}

/// A folder from [`Room::temporary_folder`]. Dropping it removes the folder with its content.
pub struct TemporaryFolder(Scratch);

impl TemporaryFolder {
    /// Where the folder is.
    pub fn path(&self) -> &Path {
        (*self.0).as_ref()
    }
}

impl std::fmt::Debug for TemporaryFolder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TemporaryFolder").field(&self.path()).finish()
    }
}
