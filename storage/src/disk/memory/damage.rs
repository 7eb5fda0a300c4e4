//! Simulates damage to durable data, as on an old disk.
//!
//! The caller gives a number that selects the damage. If the files are the same, the same number always causes the same damage. The damage
//! is always in a written sector without unsynced changes. Otherwise the unsynced changes would hide the damage. A read through an open
//! file returns the damaged data immediately, as if there were no cache.

use std::path::{Path, PathBuf};

use super::{MemoryDisk, State};
use crate::disk::SECTOR_BYTES;

/// Content of a lost sector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostSector {
    /// All zeros.
    Zeros,
    /// Random bytes, derived from the number that selected the sector.
    Garbage,
}

/// A sector of a file.
struct SectorLocation {
    path: PathBuf,
    file: u64,
    sector: u64,
}

impl MemoryDisk {
    /// Flips one bit of durable data. `which` returns `true` for each file that may be damaged. If possible, selects a sector with at least
    /// one byte that is not zero. Returns the path of the file and the offset of the byte. Returns `None` if no such file has durable data.
    pub fn flip_bit(&self, choice: u64, which: impl Fn(&Path) -> bool) -> Option<(PathBuf, u64)> {
        let mut state = self.state();
        let (location, choice) = state.choose(choice, which)?;
        let mut byte = 0;
        state.file(location.file).damage(location.sector, |sector| {
            // Flip a bit in the part from the first to the last byte that is not zero. The zeros at the beginning and at the end of a
            // sector are often padding.
            let first = sector.iter().position(|byte| *byte != 0).unwrap_or(0);
            let last = sector.iter().rposition(|byte| *byte != 0).unwrap_or(SECTOR_BYTES - 1);
            let bit = choice % ((last + 1 - first) as u64 * 8);
            byte = first + (bit / 8) as usize;
            sector[byte] ^= 1 << (bit % 8);
        });
        Some((location.path, location.sector * SECTOR_BYTES as u64 + byte as u64))
    }

    /// Like [`MemoryDisk::flip_bit`], but replaces a whole sector. Returns the file and the offset of the sector.
    pub fn lose_sector(
        &self,
        choice: u64,
        lost: LostSector,
        which: impl Fn(&Path) -> bool,
    ) -> Option<(PathBuf, u64)> {
        let mut state = self.state();
        let (location, choice) = state.choose(choice, which)?;
        state.file(location.file).damage(location.sector, |sector| match lost {
            LostSector::Zeros => sector.fill(0),
            LostSector::Garbage => {
                for (at, bytes) in (1..).zip(sector.chunks_mut(8)) {
                    let word = mix(choice.wrapping_add(at)).to_le_bytes();
                    bytes.copy_from_slice(&word[..bytes.len()]);
                }
            }
        });
        Some((location.path, location.sector * SECTOR_BYTES as u64))
    }

    /// The offsets of a file's durable sectors that have no unsynced change, and are not all zeros.
    #[doc(hidden)]
    pub fn settled_sectors(&self, path: &Path) -> Vec<u64> {
        let state = self.state();
        let sectors = state.names.get(path).into_iter().flat_map(|file| state.files[&file].clean_sectors());
        sectors.filter(|(_, is_zero)| !is_zero).map(|(number, _)| number * SECTOR_BYTES as u64).collect()
    }

    /// Changes one of the [settled sectors](MemoryDisk::settled_sectors), on the disk and in its cache.
    #[doc(hidden)]
    pub fn damage_sector(&self, path: &Path, offset: u64, change: impl FnOnce(&mut [u8; SECTOR_BYTES])) {
        let mut state = self.state();
        if let Some(file) = state.names.get(path) {
            state.file(file).damage(offset / SECTOR_BYTES as u64, change);
        }
    }

    /// Makes the sector at this offset of a file unreadable until it is written again.
    ///
    /// # Panics
    /// Panics if the file does not exist.
    pub fn make_unreadable(&self, path: &Path, offset: u64) {
        let mut state = self.state();
        let file = state.names.get(path).expect("the file is there");
        state.file(file).make_unreadable(offset / SECTOR_BYTES as u64);
    }

    /// Replaces the content of the disk by the content of `other`. For example, `other` can be an earlier [`MemoryDisk::copy`].
    pub fn replace_by(&self, other: &MemoryDisk) {
        self.wipe();
        let State { files, next_file, names, .. } = &*other.state();
        let mut state = self.state();
        (state.files, state.names) = (files.clone(), names.clone());
        state.next_file = state.next_file.max(*next_file);
    }

    /// Simulates a power loss, after which the disk is empty.
    pub fn wipe(&self) {
        let mut state = self.state();
        state.crash(&mut || false);
        let State { next_file, generation, .. } = *state;
        let calls = state.calls.take();
        *state = State { next_file, generation, calls, ..State::default() };
    }
}

impl State {
    /// Uses the number `choice` to select a sector. Also returns the unused part of this number, so that the caller can use it for further
    /// choices.
    fn choose(&self, choice: u64, which: impl Fn(&Path) -> bool) -> Option<(SectorLocation, u64)> {
        let (mut full, mut zeros) = (Vec::new(), Vec::new());
        for (path, file) in self.names.iter().filter(|(path, _)| which(path)) {
            for (sector, is_zero) in self.files[&file].clean_sectors() {
                let locations = if is_zero { &mut zeros } else { &mut full };
                locations.push(SectorLocation { path: path.clone(), file, sector });
            }
        }
        let mut locations = if full.is_empty() { zeros } else { full };
        if locations.is_empty() {
            return None;
        }
        let count = locations.len() as u64;
        Some((locations.swap_remove((choice % count) as usize), choice / count))
    }
}

/// Mixes the bits of a number (the finalizer of SplitMix64: Steele, Lea, Flood, OOPSLA 2014).
fn mix(number: u64) -> u64 {
    let mut bits = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
