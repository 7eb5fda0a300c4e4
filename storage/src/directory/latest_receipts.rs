//! The file with the latest [receipt](Receipt) of each replica. A replica overwrites its slot before each reply, and nobody syncs the file.
//! So it outlasts a process, and [`receipts`](super::receipts) outlasts a power loss.
//!
//! A slot has eight little-endian numbers of eight bytes: the group, the incarnation, the two log indexes, the digest, the build, the digest
//! that ignores order, and the CRC-32C of these seven. A slot with a wrong checksum is free.
//!
//! The file is in the folder of the snapshots. Older builds ignore it there, and move or delete it with that folder.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::medium::{Origin, Receipt, Receipts};

use super::SNAPSHOTS;
use crate::disk::{Disk, DiskFile, read_exact_at};
use crate::sync::lock;

const LATEST_RECEIPTS: &str = "latest-receipts";

/// No slot crosses the end of a sector, so a power loss tears none.
const SLOT_BYTES: usize = 64;
const CHECKED_BYTES: usize = SLOT_BYTES - 8;

type Slot = [u8; SLOT_BYTES];

pub(crate) struct LatestReceipts {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The lock also covers each write.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` before the first write.
    file: Option<Arc<dyn DiskFile>>,
    /// The number of each group's slot, and the receipt in it.
    taken: BTreeMap<GroupId, (usize, Receipt)>,
    /// The numbers of all other slots in the file.
    free: Vec<usize>,
    is_closed: bool,
}

impl LatestReceipts {
    /// Reads the file in the data directory `data`. One that is missing or cannot be read has no receipts.
    pub(crate) fn open(disk: Arc<dyn Disk>, data: &Path) -> Self {
        let path = data.join(SNAPSHOTS).join(LATEST_RECEIPTS);
        let content = read(&*disk, &path).unwrap_or_default();
        let mut state = State::default();
        for (number, slot) in content.as_chunks::<SLOT_BYTES>().0.iter().enumerate() {
            match decode(slot) {
                // A power loss may bring back a group's former slot.
                Some((group, receipt)) if !state.taken.contains_key(&group) => {
                    state.taken.insert(group, (number, receipt));
                }
                _ => state.free.push(number),
            }
        }
        LatestReceipts { disk, path, state: Mutex::new(state) }
    }

    pub(crate) fn all(&self) -> Receipts {
        lock(&self.state).taken.iter().map(|(group, (_, receipt))| (*group, *receipt)).collect()
    }

    pub(crate) fn note(&self, group: GroupId, receipt: Receipt) -> io::Result<()> {
        let mut state = lock(&self.state);
        let number = match state.taken.get(&group) {
            Some((_, noted)) if *noted == receipt => return Ok(()),
            Some((number, _)) => *number,
            None => state.free.last().copied().unwrap_or(state.taken.len()),
        };
        self.write(&mut state, number, &encode(group, receipt))?;
        if state.taken.insert(group, (number, receipt)).is_none() {
            state.free.pop();
        }
        Ok(())
    }

    pub(crate) fn forget(&self, which: &dyn Fn(GroupId) -> bool) -> io::Result<()> {
        // Replicas must not wait for `which`.
        for group in self.all().into_keys().filter(|group| which(*group)) {
            let mut state = lock(&self.state);
            if let Some(&(number, _)) = state.taken.get(&group) {
                self.write(&mut state, number, &[0; SLOT_BYTES])?;
                state.taken.remove(&group);
                state.free.push(number);
            }
        }
        Ok(())
    }

    /// Waits for a write in progress, and refuses all later ones.
    pub(crate) fn close(&self) {
        *lock(&self.state) = State { is_closed: true, ..State::default() };
    }

    fn write(&self, state: &mut State, number: usize, slot: &Slot) -> io::Result<()> {
        if state.is_closed {
            return Err(io::Error::other("the node has ended"));
        }
        let file = match state.file.take() {
            Some(file) => file,
            None if self.disk.exists(&self.path)? => self.disk.open(&self.path)?,
            None => self.disk.create(&self.path)?,
        };
        state.file.insert(file).write_at((number * SLOT_BYTES) as u64, slot)
    }
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    if !disk.exists(path)? {
        return Ok(Vec::new());
    }
    let file = disk.open(path)?;
    let mut content = vec![0; file.len()? as usize];
    read_exact_at(&*file, 0, &mut content)?;
    Ok(content)
}

fn checksum_of(slot: &Slot) -> u64 {
    crc32c::crc32c(&slot[..CHECKED_BYTES]).into()
}

fn encode(group: GroupId, Receipt { incarnation, after, last, digest, origin }: Receipt) -> Slot {
    let Origin { build, unordered_digest } = origin.unwrap_or(Origin { build: 0, unordered_digest: 0 });
    let numbers = [u64::from(group), incarnation, after, last, digest, build, unordered_digest];
    let mut slot = [0; SLOT_BYTES];
    slot[..CHECKED_BYTES].copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    let checksum = checksum_of(&slot);
    slot[CHECKED_BYTES..].copy_from_slice(&checksum.to_le_bytes());
    slot
}

fn decode(slot: &Slot) -> Option<(GroupId, Receipt)> {
    let words = slot.as_chunks::<8>().0;
    let numbers: [u64; 8] = std::array::from_fn(|place| u64::from_le_bytes(words[place]));
    let [group, incarnation, after, last, digest, build, unordered_digest, checksum] = numbers;
    if checksum != checksum_of(slot) {
        return None;
    }
    let origin = (build != 0).then_some(Origin { build, unordered_digest });
    Some((GroupId::try_from(group).ok()?, Receipt { incarnation, after, last, digest, origin }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDisk;

    const DATA: &str = "data";
    const FILE: &str = "data/snapshots/latest-receipts";

    fn receipt(last: u64) -> Receipt {
        let origin = Some(Origin { build: 41, unordered_digest: 6 });
        Receipt { incarnation: 7, after: 1, last, digest: 5, origin }
    }

    fn open(disk: &MemoryDisk) -> LatestReceipts {
        disk.create_dir(&Path::new(DATA).join(SNAPSHOTS)).unwrap();
        LatestReceipts::open(Arc::new(disk.mount()), Path::new(DATA))
    }

    #[test]
    fn the_last_receipt_of_each_group_outlasts_the_process_and_a_freed_slot_is_used_again() {
        let disk = MemoryDisk::new();
        let latest = open(&disk);
        for (group, last) in [(0, 2), (2, 3), (3, 4), (0, 5)] {
            latest.note(group, receipt(last)).unwrap();
        }
        latest.forget(&|group| group == 2).unwrap();
        disk.kill();

        let latest = open(&disk);
        assert_eq!(latest.all(), Receipts::from([(0, receipt(5)), (3, receipt(4))]));
        latest.note(4, receipt(6)).unwrap();
        latest.note(5, receipt(7)).unwrap();
        latest.close();
        latest.note(0, receipt(8)).unwrap_err();
        let expected = [(0, receipt(5)), (3, receipt(4)), (4, receipt(6)), (5, receipt(7))];
        assert_eq!(open(&disk).all(), Receipts::from(expected));
        assert_eq!(disk.open(Path::new(FILE)).unwrap().len().unwrap(), 4 * 64);
    }

    #[test]
    fn a_damaged_byte_costs_only_its_own_slot() {
        for offset in 0..64 {
            let disk = MemoryDisk::new();
            let latest = open(&disk);
            latest.note(0, receipt(2)).unwrap();
            latest.note(2, receipt(3)).unwrap();
            let damaged = !encode(0, receipt(2))[offset];
            disk.open(Path::new(FILE)).unwrap().write_at(offset as u64, &[damaged]).unwrap();
            assert_eq!(open(&disk).all(), Receipts::from([(2, receipt(3))]), "byte {offset}");
        }
    }
}
