//! The record of what was synced, and the check against it, for a store in redb.
//!
//! redb's header has two slots for commits, and one bit says which of them counts. No checksum covers that bit. If it
//! flips, or if the disk loses a write of the header, redb goes back by a commit. So the record is a copy of the last
//! header that was synced.

use std::io;

use super::{Folder, damaged};
use crate::stores::is_only_copy;

/// The name of the database file.
pub const DATABASE: &str = "state.redb";
/// The name of the file with the checksums of pages.
pub const CHECKSUMS: &str = "state.checksums";

/// The length of redb's header.
pub const HEADER_BYTES: usize = 320;
const FLAGS_OFFSET: usize = 9;
/// The magic number, the page size and the size of regions lie before this offset. They never change.
const CONSTANTS_END: usize = 24;
const SLOT_OFFSETS: [usize; 2] = [64, 192];
const SLOT_BYTES: usize = 128;
const TRANSACTION_OFFSET: usize = 104;

/// The content of the record for this header: its constants, and the slot that counts.
pub fn record_of(header: &[u8; HEADER_BYTES]) -> Vec<u8> {
    let slot = &header[SLOT_OFFSETS[usize::from(header[FLAGS_OFFSET] & 1)]..][..SLOT_BYTES];
    let mut record = [&header[..CONSTANTS_END], slot].concat();
    record[FLAGS_OFFSET] = 0;
    record
}

fn transaction_in(slot: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*slot.get(TRANSACTION_OFFSET..)?.first_chunk()?))
}

/// Fails with `InvalidData` if a file is missing, or if redb would not find the last synced commit.
pub fn check(folder: &Folder<'_>) -> io::Result<()> {
    check_with(folder, folder.record()?)
}

/// Like [`check`], but lets a store go back by a commit if an operator has marked it with the file `only-copy`. Its node then applies the
/// later records again.
pub fn check_at_start(folder: &Folder<'_>) -> io::Result<()> {
    check_with(folder, folder.record()?.filter(|_| !is_only_copy(folder.disk, folder.path)))
}

fn check_with(folder: &Folder<'_>, record: Option<Vec<u8>>) -> io::Result<()> {
    // The database file gets its name last.
    if !folder.has(DATABASE)? && !folder.is_published("redb")? {
        return Ok(());
    }
    let database = folder.require(DATABASE)?;
    let _checksums = folder.require(CHECKSUMS)?;
    let Some(record) = record else { return Ok(()) };
    let mut header = [0; HEADER_BYTES];
    database.read_at(0, &mut header)?;

    // After a later commit, neither slot is older than the record. redb itself checks the checksum of that commit.
    let found = record_of(&header);
    let Some((constants, slot)) = record.split_at_checked(CONSTANTS_END) else { return Ok(()) };
    let has_gone_on =
        SLOT_OFFSETS.iter().all(|offset| transaction_in(&header[*offset..]) >= transaction_in(slot));
    if found == record || (found.starts_with(constants) && has_gone_on) {
        return Ok(());
    }
    Err(damaged(format!("the header of {DATABASE} does not name the last commit that was synced")))
}
