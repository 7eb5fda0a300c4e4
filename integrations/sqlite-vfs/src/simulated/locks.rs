//! The locks of a database file, and the memory that its connections share for the index of the write-ahead log.

use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::sync::atomic::AtomicU64;

use rusqlite::ffi::{self, SQLITE_LOCK_EXCLUSIVE, SQLITE_LOCK_NONE, SQLITE_LOCK_SHARED};

const SLOTS: usize = ffi::SQLITE_SHM_NLOCK as usize;

/// What all handles of one file have in common.
#[derive(Default)]
pub(super) struct Shared {
    readers: usize,
    /// The level of the one handle that has more than a shared lock.
    writer: Option<c_int>,
    /// SQLite writes through pointers into these regions.
    regions: Vec<Box<[AtomicU64]>>,
    mappers: usize,
    slots: [Slot; SLOTS],
}

#[derive(Clone, Copy, Default)]
struct Slot {
    holders: usize,
    is_exclusive: bool,
}

/// What one handle holds.
#[derive(Default)]
pub(super) struct Held {
    level: c_int,
    has_mapped: bool,
    slots: [bool; SLOTS],
}

impl Shared {
    /// Raises a handle's lock on the file. Returns `false` if another handle is in the way.
    pub(super) fn lock(&mut self, held: &mut Held, level: c_int) -> bool {
        if level <= held.level {
            return true;
        }
        if level == SQLITE_LOCK_SHARED {
            if self.writer == Some(SQLITE_LOCK_EXCLUSIVE) {
                return false;
            }
            self.readers += 1;
        } else {
            let has_rival = self.writer.is_some() && held.level <= SQLITE_LOCK_SHARED;
            if has_rival || (level == SQLITE_LOCK_EXCLUSIVE && self.readers > 1) {
                return false;
            }
            self.writer = Some(level);
        }
        held.level = level;
        true
    }

    /// Lowers a handle's lock on the file to a shared lock, or to none.
    pub(super) fn unlock(&mut self, held: &mut Held, level: c_int) {
        if held.level > SQLITE_LOCK_SHARED {
            self.writer = None;
        }
        if held.level > SQLITE_LOCK_NONE && level == SQLITE_LOCK_NONE {
            self.readers -= 1;
        }
        held.level = held.level.min(level);
    }

    pub(super) fn has_writer(&self) -> bool {
        self.writer.is_some()
    }

    /// The address of a region, which lasts until the last handle has unmapped. Null if it does not exist.
    pub(super) fn map(&mut self, held: &mut Held, region: usize, bytes: usize, extends: bool) -> *mut c_void {
        self.mappers += usize::from(!std::mem::replace(&mut held.has_mapped, true));
        while extends && self.regions.len() <= region {
            self.regions.push((0..bytes.div_ceil(size_of::<u64>())).map(|_| AtomicU64::new(0)).collect());
        }
        self.regions.get(region).map_or(std::ptr::null_mut(), |region| region.as_ptr().cast_mut().cast())
    }

    pub(super) fn unmap(&mut self, held: &mut Held) {
        self.unlock_slots(held, 0..SLOTS);
        self.mappers -= usize::from(std::mem::take(&mut held.has_mapped));
        if self.mappers == 0 {
            self.regions.clear();
        }
    }

    /// Takes all of these locks in the shared memory, or none.
    pub(super) fn lock_slots(&mut self, held: &mut Held, numbers: Range<usize>, is_exclusive: bool) -> bool {
        let is_free = |number: usize| {
            let slot = self.slots[number];
            slot.holders == usize::from(held.slots[number]) || !(is_exclusive || slot.is_exclusive)
        };
        if !numbers.clone().all(is_free) {
            return false;
        }
        for number in numbers {
            let is_new = !std::mem::replace(&mut held.slots[number], true);
            self.slots[number] =
                Slot { holders: self.slots[number].holders + usize::from(is_new), is_exclusive };
        }
        true
    }

    pub(super) fn unlock_slots(&mut self, held: &mut Held, numbers: Range<usize>) {
        for number in numbers.filter(|number| std::mem::take(&mut held.slots[*number])) {
            self.slots[number] = Slot { holders: self.slots[number].holders - 1, is_exclusive: false };
        }
    }
}
