//! The folder `skips`, with the files about records that cannot be applied. A node creates it when it first needs it.
//!
//! | file | content |
//! |---|---|
//! | `ledgers` | the skipped records of all groups, and this node's promises. It is replaced as a whole |
//! | `has-ledgers` | the number of skipped records that `ledgers` must have or have had, as text. So a loss of that file shows, and so does an older copy |
//! | `marks` | how far each replica has shown its state. It is overwritten in place |
//! | `group-G-record-N` | a failed command, for the debugger |

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::format::identity::GroupId;
use lovebird_core::format::skip::{Ledgers, seal_ledgers, unseal_ledgers};
use lovebird_core::ports::medium::ADVICE;
use lovebird_core::ports::skip_files::{MarkFile, SkipFiles};

use super::identity::IDENTITY;
use super::text_file;
use crate::disk::unreadable::Witnesses;
use crate::disk::{Disk, DiskFile, read_exact_at};

pub(crate) const SKIPS: &str = "skips";
const LEDGERS: &str = "ledgers";
const HAS_LEDGERS: &str = "has-ledgers";
const MARKS: &str = "marks";

/// Number of failed commands that a node keeps of each group.
const KEPT_RECORDS: usize = 16;

/// Reads the ledgers in the data directory `data`. Without a skipped record in them, the node could run that record.
pub(crate) fn read(disk: &dyn Disk, data: &Path) -> io::Result<Ledgers> {
    // A running node writes the ledgers first, so they are read last.
    let required = required(disk, data)?;
    let path = data.join(SKIPS).join(LEDGERS);
    let damaged =
        |what: &str| io::Error::new(io::ErrorKind::InvalidData, format!("{} {what}", path.display()));
    if !disk.exists(&path)? {
        return if required.is_none() { Ok(Ledgers::new()) } else { Err(damaged("is lost")) };
    }
    let file = Witnesses::with(disk.open(&data.join(IDENTITY)).ok()).watch(disk.open(&path)?);
    let ledgers = content(&*file).and_then(|bytes| unseal_ledgers(&bytes)).map_err(|error| {
        io::Error::new(error.kind(), format!("{} cannot be read: {error}", path.display()))
    })?;
    if Some(count_skips(&ledgers)) < required {
        return Err(damaged("is an older copy, which lacks a skipped record"));
    }
    Ok(ledgers)
}

fn write(disk: &dyn Disk, data: &Path, ledgers: &Ledgers) -> io::Result<()> {
    disk.create_dir(&data.join(SKIPS))?;
    text_file::replace_bytes(disk, &data.join(SKIPS), LEDGERS, &seal_ledgers(ledgers))?;
    require(disk, data, ledgers)
}

/// This number never falls, in any release.
fn count_skips(ledgers: &Ledgers) -> u64 {
    ledgers.values().map(|ledger| ledger.skip_count() as u64).sum()
}

/// `None` if the ledgers need not exist. A damaged file only says that they must.
fn required(disk: &dyn Disk, data: &Path) -> io::Result<Option<u64>> {
    let path = data.join(SKIPS).join(HAS_LEDGERS);
    let count = || text_file::decimal(text_file::unseal(&text_file::read(disk, &path).ok()?)?.trim_end());
    Ok(disk.exists(&path)?.then(|| count().unwrap_or(0)))
}

/// These ledgers must be durable.
fn require(disk: &dyn Disk, data: &Path, ledgers: &Ledgers) -> io::Result<()> {
    let count = count_skips(ledgers);
    if required(disk, data)? == Some(count) {
        return Ok(());
    }
    text_file::replace(disk, &data.join(SKIPS), HAS_LEDGERS, &text_file::seal(format!("{count}\n")))
}

/// Gives a rescued or restored directory what outlasts the old cluster of these ledgers.
pub(crate) fn carry_over(disk: &dyn Disk, data: &Path, ledgers: Ledgers) -> io::Result<()> {
    let kept: Ledgers = ledgers.into_iter().map(|(group, ledger)| (group, ledger.rescued())).collect();
    if kept.is_empty() { Ok(()) } else { write(disk, data, &kept) }
}

/// Removes what an unfinished import has left. The caller syncs `data`.
pub(crate) fn remove(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    let folder = data.join(SKIPS);
    if disk.exists(&folder)? { disk.remove_dir(&folder) } else { Ok(()) }
}

fn content(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; file.len()? as usize];
    read_exact_at(file, 0, &mut bytes)?;
    Ok(bytes)
}

/// The folder in the data directory `data`.
pub(super) struct SkipFolder {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) data: PathBuf,
}

impl SkipFiles for SkipFolder {
    fn load(&self) -> io::Result<Ledgers> {
        let ledgers = read(&*self.disk, &self.data)
            .map_err(|error| io::Error::new(error.kind(), format!("{error}. {ADVICE}")))?;
        // An earlier process may have ended between the rename and the sync.
        if !ledgers.is_empty() {
            self.disk.sync_dir(&self.data.join(SKIPS))?;
            // An older release has no such mark. A full disk must not keep the node from starting.
            drop(require(&*self.disk, &self.data, &ledgers));
        }
        Ok(ledgers)
    }

    fn save(&self, ledgers: &Ledgers) -> io::Result<()> {
        write(&*self.disk, &self.data, ledgers)
    }

    fn open_marks(&self) -> io::Result<(Box<dyn MarkFile>, Vec<u8>)> {
        let folder = self.data.join(SKIPS);
        let path = folder.join(MARKS);
        self.disk.create_dir(&folder)?;
        for unfinished in self.disk.list(&folder)?.iter().filter(|name| name.ends_with(".new")) {
            self.disk.remove(&folder.join(unfinished))?;
        }
        let file = if self.disk.exists(&path)? { self.disk.open(&path)? } else { self.disk.create(&path)? };
        self.disk.sync_dir(&folder)?;
        // Marks that cannot be read prove nothing.
        let bytes = content(&*file).or_else(|_| file.set_len(0).map(|()| Vec::new()))?;
        Ok((Box::new(OpenMarks(file)), bytes))
    }

    fn boot_id(&self) -> Option<u64> {
        self.disk.cache_id(&self.data)
    }

    fn keep_record(&self, group: GroupId, index: u64, bytes: &[u8]) -> io::Result<()> {
        let folder = self.data.join(SKIPS);
        let prefix = format!("group-{group}-record-");
        let names = self.disk.list(&folder)?;
        let mut kept: Vec<u64> =
            names.iter().filter_map(|name| name.strip_prefix(&prefix)?.parse().ok()).collect();
        if kept.contains(&index) || kept.iter().filter(|other| **other > index).count() >= KEPT_RECORDS {
            return Ok(());
        }
        kept.sort_unstable();
        for old in kept.iter().rev().skip(KEPT_RECORDS - 1) {
            self.disk.remove(&folder.join(format!("{prefix}{old}")))?;
        }
        text_file::replace_bytes(&*self.disk, &folder, &format!("{prefix}{index}"), bytes)
    }
}

struct OpenMarks(Arc<dyn DiskFile>);

impl MarkFile for OpenMarks {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
