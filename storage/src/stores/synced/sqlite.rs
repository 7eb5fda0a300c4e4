//! The record of what was synced, and the check against it, for a store in SQLite.
//!
//! SQLite takes a damaged frame for the torn end of its write-ahead log (WAL). If a checkpoint has copied later frames,
//! it would lay the earlier ones over newer pages. The store would then have the position of one commit, and data of a
//! later one. So the record names the WAL, and is durable before a checkpoint copies a page.
//!
//! | SQLite would recover | the database file is whole | it is not |
//! |---|---|---|
//! | all synced frames | sound | sound |
//! | the copied frames, but not all synced ones | commits are lost | commits are lost |
//! | fewer frames, or no WAL | the WAL is obsolete. Commits are lost if it had later ones | damage |
//! | the WAL before the present one, which has no synced frame | the WAL is obsolete | |
//! | any other WAL | damage | damage |
//!
//! A store that has lost commits is consistent, and the Raft log may still have them. So it opens.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use super::wal::{self, FRAME_BYTES, HEADER_BYTES, Recovered};
pub use super::wal::{Salt, salt_in};
use super::{Folder, damaged, older_note};

/// The name of the database file.
pub const DATABASE: &str = "state.sqlite";
/// The name of the WAL.
pub const WAL: &str = "state.sqlite-wal";
/// The name of the file with the checksums of pages. Release 0.2.1 takes it for a leftover, and removes it before it
/// writes. So after a rollback to that release, no stale checksum remains.
pub const CHECKSUMS: &str = "export-checksums";

/// The content of the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synced {
    /// The salt of the present WAL. It is recorded before that WAL's header is written.
    pub salt: Option<Salt>,
    /// The salt before it.
    pub previous: Option<Salt>,
    /// The database file may have pages from this many frames.
    pub copied: u32,
    /// This many frames are durable.
    pub synced: u32,
    /// Whether the database file durably has all pages of the `copied` frames.
    pub is_whole: bool,
}

impl Synced {
    /// The two salts with zeros for none, the two numbers, and a byte for the flag.
    pub fn encode(&self) -> Vec<u8> {
        let salts = [self.salt, self.previous].map(Option::unwrap_or_default);
        let counts = [self.copied, self.synced].map(u32::to_le_bytes);
        [salts.as_flattened(), counts.as_flattened(), &[self.is_whole.into()]].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Synced> {
        let salt_at =
            |offset: usize| Some(*bytes.get(offset..)?.first_chunk()?).filter(|salt| *salt != [0; 8]);
        let count_at = |offset: usize| Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?));
        Some(Synced {
            salt: salt_at(0),
            previous: salt_at(8),
            copied: count_at(16)?,
            synced: count_at(20)?,
            is_whole: *bytes.get(24)? == 1,
        })
    }
}

/// What the check has found in a store that can open.
pub struct Finding {
    /// Says why synced commits are lost, if they are.
    pub loss: Option<String>,
    /// Whether the WAL must go, because SQLite would lay it over newer pages.
    pub is_wal_obsolete: bool,
    /// The bytes of the WAL that SQLite will use, but that may be only in the cache.
    pub unsynced: Range<u64>,
    /// The pages that SQLite will take from the WAL. The first page has the number 0.
    pub replaced_pages: BTreeSet<u64>,
    /// The record, once those bytes are durable and an obsolete WAL is gone.
    pub next: Synced,
}

/// Fails with `InvalidData` if SQLite would open these files in a state that they never had.
pub fn check(folder: &Folder<'_>) -> io::Result<Finding> {
    let record = folder.record()?.and_then(|bytes| Synced::decode(&bytes));
    let has_synced = record.is_some_and(|record| record.salt.is_some());
    // SQLite would take an empty file for a new database, and delete the WAL.
    let _database =
        (has_synced || folder.is_published("sqlite")?).then(|| folder.require(DATABASE)).transpose()?;

    let wal = folder.open(WAL)?;
    let found = wal::recover(wal.as_deref())?;
    let has_frames = wal.map_or(Ok(0), |wal| wal.len())? > HEADER_BYTES as u64;
    let record = if record.is_some() { record } else { older_note::read(folder, &found, has_frames)? };
    let frames = found.frames;
    let mut finding = compare(record, found)?;
    // If the record names no WAL, a checkpoint may have copied any frame.
    if !has_synced && frames > 0 {
        finding.next = Synced { copied: frames, is_whole: false, ..finding.next };
    }
    Ok(finding)
}

fn compare(record: Option<Synced>, found: Recovered) -> io::Result<Finding> {
    let empty = Synced { salt: found.salt, previous: None, copied: 0, synced: 0, is_whole: true };
    let record = record.filter(|record| record.salt.is_some() || record.synced > 0).unwrap_or(empty);
    let is_foreign = found.salt.is_some() && found.salt != record.salt;
    if is_foreign && (found.salt != record.previous || record.synced > 0) {
        return Err(damaged("its write-ahead log is from another time than its record of what was synced"));
    }
    let frames = if is_foreign { 0 } else { found.frames };
    let shortfall = match found.salt {
        Some(_) => format!(
            "its write-ahead log had {} durable frames, but only {frames} match their checksums",
            record.synced
        ),
        None => "its write-ahead log is lost, or its header does not match its checksum".to_owned(),
    };
    if frames < record.copied && !record.is_whole {
        return Err(damaged(format!("{shortfall}, and the database file has only a part of its pages")));
    }

    let is_wal_obsolete = is_foreign || frames < record.copied;
    let loss = (frames.max(record.copied) < record.synced).then_some(shortfall);
    if is_wal_obsolete || found.salt.is_none() {
        let next = Synced { copied: 0, synced: 0, is_whole: true, ..record };
        return Ok(Finding { loss, is_wal_obsolete, unsynced: 0..0, replaced_pages: BTreeSet::new(), next });
    }
    let end_of = |frames: u32| HEADER_BYTES as u64 + u64::from(frames) * FRAME_BYTES as u64;
    let first = if record.synced == 0 { 0 } else { end_of(record.synced.min(frames)) };
    Ok(Finding {
        loss,
        is_wal_obsolete,
        unsynced: first..end_of(frames),
        replaced_pages: found.pages,
        next: Synced { synced: frames, ..record },
    })
}
