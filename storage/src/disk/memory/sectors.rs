//! The sectors of a file in memory: the current content, and the content that would survive a crash.

use std::collections::{BTreeMap, BTreeSet};

use crate::disk::SECTOR_BYTES;

pub(super) type Sector = [u8; SECTOR_BYTES];

/// A file. Only written sectors are stored. All other sectors contain zeros, so preallocation needs no memory.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    sectors: BTreeMap<u64, Sector>,
    bytes: u64,
    durable_sectors: BTreeMap<u64, Sector>,
    durable_bytes: u64,
    dirty: BTreeSet<u64>,
    /// Sectors whose sync has failed. Later syncs ignore these sectors. At the next crash, the test decides for each of these sectors
    /// whether its new content survives.
    unknown: BTreeSet<u64>,
    /// Sectors that cannot be read until they are written again.
    unreadable: BTreeSet<u64>,
}

impl File {
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        self.write_some(offset, bytes, &mut || true);
    }

    /// Writes only the sectors for which `keep` returns `true`. If such a sector is after the end of the file, extends the file.
    pub(super) fn write_some(&mut self, offset: u64, bytes: &[u8], keep: &mut dyn FnMut() -> bool) {
        let mut done = 0;
        while done < bytes.len() {
            let at = offset + done as u64;
            let number = at / SECTOR_BYTES as u64;
            let within = (at % SECTOR_BYTES as u64) as usize;
            let part = (SECTOR_BYTES - within).min(bytes.len() - done);
            if !keep() {
                done += part;
                continue;
            }
            let sector = self.sectors.entry(number).or_insert([0; SECTOR_BYTES]);
            sector[within..within + part].copy_from_slice(&bytes[done..done + part]);
            self.dirty.insert(number);
            self.unknown.remove(&number);
            self.unreadable.remove(&number);
            done += part;
            self.bytes = self.bytes.max(offset + done as u64);
        }
    }

    /// Returns the number of bytes that were read. If a sector is unreadable, returns the offset of the first unreadable byte as the error.
    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, u64> {
        let bytes = self.bytes.saturating_sub(offset).min(buffer.len() as u64) as usize;
        let sectors = offset / SECTOR_BYTES as u64..(offset + bytes as u64).div_ceil(SECTOR_BYTES as u64);
        if bytes > 0
            && let Some(sector) = self.unreadable.range(sectors).next()
        {
            return Err(offset.max(sector * SECTOR_BYTES as u64));
        }
        let mut done = 0;
        while done < bytes {
            let at = offset + done as u64;
            let within = (at % SECTOR_BYTES as u64) as usize;
            let part = (SECTOR_BYTES - within).min(bytes - done);
            match self.sectors.get(&(at / SECTOR_BYTES as u64)) {
                Some(sector) => buffer[done..done + part].copy_from_slice(&sector[within..within + part]),
                None => buffer[done..done + part].fill(0),
            }
            done += part;
        }
        Ok(bytes)
    }

    pub(super) fn make_unreadable(&mut self, sector: u64) {
        self.unreadable.insert(sector);
    }

    pub(super) fn set_len(&mut self, bytes: u64) {
        if bytes < self.bytes {
            let gone = self.sectors.split_off(&bytes.div_ceil(SECTOR_BYTES as u64));
            self.dirty.extend(gone.into_keys());
            let within = (bytes % SECTOR_BYTES as u64) as usize;
            let last = bytes / SECTOR_BYTES as u64;
            if let Some(sector) = self.sectors.get_mut(&last) {
                sector[within..].fill(0);
                self.dirty.insert(last);
            }
        }
        self.bytes = bytes;
    }

    pub(super) fn sync(&mut self) {
        for number in std::mem::take(&mut self.dirty) {
            match self.sectors.get(&number) {
                Some(sector) => self.durable_sectors.insert(number, *sector),
                None => self.durable_sectors.remove(&number),
            };
        }
        self.durable_bytes = self.bytes;
    }

    /// Marks all unsynced sectors as clean, even if they have not reached the disk.
    pub(super) fn fail_sync(&mut self) {
        self.unknown.append(&mut self.dirty);
    }

    pub(super) fn len(&self) -> u64 {
        self.bytes
    }

    /// Returns the numbers of all written sectors without unsynced changes. For each sector, also says whether it contains only zeros.
    pub(super) fn clean_sectors(&self) -> impl Iterator<Item = (u64, bool)> {
        let clean = |number: &u64| !self.dirty.contains(number) && !self.unknown.contains(number);
        let inside = |number: u64| number * (SECTOR_BYTES as u64) < self.bytes.min(self.durable_bytes);
        let durable = self.durable_sectors.iter().map(|(number, sector)| (*number, sector));
        durable
            .filter(move |(number, _)| clean(number) && inside(*number))
            .map(|(number, sector)| (number, sector.iter().all(|byte| *byte == 0)))
    }

    /// Changes the current content and the durable content of a sector.
    pub(super) fn damage(&mut self, number: u64, action: impl FnOnce(&mut Sector)) {
        if let Some(sector) = self.durable_sectors.get_mut(&number) {
            action(sector);
            self.sectors.insert(number, *sector);
        }
    }

    /// Simulates a crash. Calls `keep` once for each unsynced sector. If the file's length is unsynced, also calls `keep` for the length.
    /// The change survives if `keep` returns `true`.
    pub(super) fn crash(&mut self, keep: &mut dyn FnMut() -> bool) {
        if self.bytes != self.durable_bytes && keep() {
            self.durable_bytes = self.bytes;
        }
        let mut unsynced = std::mem::take(&mut self.dirty);
        unsynced.append(&mut self.unknown);
        for number in unsynced {
            if keep() {
                match self.sectors.get(&number) {
                    Some(sector) => self.durable_sectors.insert(number, *sector),
                    None => self.durable_sectors.remove(&number),
                };
            }
        }
        self.bytes = self.durable_bytes;
        self.durable_sectors.retain(|number, _| number * (SECTOR_BYTES as u64) < self.durable_bytes);
        self.sectors = self.durable_sectors.clone();
    }
}
