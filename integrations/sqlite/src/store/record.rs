//! Keeps the store's [record of what was synced](lovebird_storage::synced::sqlite).
//!
//! The [guard](super::guard) calls this from within SQLite's own file access. So no checkpoint can run ahead of the
//! record, whoever begins it and however it ends.
//!
//! | before SQLite | the record durably says |
//! |---|---|
//! | writes the header of a WAL | that this WAL counts now |
//! | copies a page into the database file | which frames that file may have |
//! | empties the WAL | that the database file is whole without it |

use std::io;
use std::sync::Mutex;

use lovebird_core::planted::{self, Bug};
use lovebird_storage::synced::sqlite::{self, Finding, Salt, Synced, WAL};
use lovebird_storage::synced::{Folder, RecordFile};
use lovebird_storage::{DiskFile, disk};

use crate::lock;

/// Bytes are copied in pieces of this size.
const PIECE_BYTES: u64 = 256 << 10;

pub(super) struct Record(Mutex<(RecordFile, Synced)>);

impl Record {
    /// Checks the files, and brings the WAL and the record into agreement. This must come before any connection.
    pub(super) fn open(folder: &Folder<'_>) -> io::Result<Record> {
        let Finding { loss, is_wal_obsolete, unsynced, next, .. } = sqlite::check(folder)?;
        if let Some(wal) = folder.open(WAL)? {
            if let Some(loss) = &loss {
                keep_damaged(folder, &*wal, loss)?;
            }
            if is_wal_obsolete {
                wal.set_len(0)?;
            }
            // After a failed sync, these frames are in the cache, but no later sync would write them.
            copy(&*wal, &*wal, unsynced)?;
            wal.sync_data()?;
        }
        if let Some(loss) = loss {
            let path = folder.path.display();
            tracing::warn!(
                target: "lovebird",
                "the store {path} is damaged: {loss}. It goes back to the last commit before the damage. What is left of that file is kept as {WAL}.damaged"
            );
        }
        // The folder is synced first, so that after a crash the record does not describe a file whose directory entry was lost.
        let mut file = RecordFile::open(folder)?;
        folder.disk.sync_dir(folder.path)?;
        file.write(&next.encode())?;
        file.sync()?;
        Ok(Record(Mutex::new((file, next))))
    }

    pub(super) fn get(&self) -> Synced {
        lock(&self.0).1
    }

    /// Changes the record durably. A failure does not look like a full disk, after which SQLite would try again.
    pub(super) fn change(&self, change: impl FnOnce(&mut Synced)) -> io::Result<()> {
        let (file, synced) = &mut *lock(&self.0);
        let mut next = *synced;
        change(&mut next);
        file.write(&next.encode())?;
        file.sync().map_err(io::Error::other)?;
        *synced = next;
        Ok(())
    }

    /// Adds a fact that need not be durable. A full disk does not matter, because an outdated record only proves less.
    fn add(&self, change: impl FnOnce(&mut Synced)) {
        let (file, synced) = &mut *lock(&self.0);
        let before = *synced;
        change(synced);
        if *synced != before {
            drop(file.write(&synced.encode()));
        }
    }

    /// Makes the added facts durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        lock(&self.0).0.sync()
    }

    /// Records that a WAL with this salt begins. SQLite starts a WAL only when the database file has all of the last one.
    pub(super) fn before_header(&self, salt: Salt) -> io::Result<()> {
        self.change(|record| {
            let previous = if record.salt == Some(salt) { record.previous } else { record.salt };
            *record = Synced { salt: Some(salt), previous, copied: 0, synced: 0, is_whole: true };
        })
    }

    /// These frames are durable, and a checkpoint may now copy them.
    pub(super) fn before_checkpoint(&self, frames: u32) -> io::Result<()> {
        self.change(|record| *record = Synced { copied: frames, synced: frames, is_whole: false, ..*record })
    }

    /// Records that the database file is whole without the WAL. SQLite empties a WAL only when the database file has all of it.
    pub(super) fn before_emptying(&self) -> io::Result<()> {
        self.change(|record| record.is_whole = true)
    }

    /// Records that the first `frames` frames of the WAL with this salt are durable, unless the writer has started another WAL since.
    pub(super) fn after_sync(&self, salt: Option<Salt>, frames: u32) {
        self.add(|record| {
            if record.salt == salt && !planted::is(Bug::RecordOnlyCopiedFrames) {
                record.synced = record.synced.max(frames);
            }
        });
    }

    /// Records that the database file durably has the first `frames` frames of the WAL with this salt.
    pub(super) fn after_whole_checkpoint(&self, salt: Option<Salt>, frames: u32) {
        self.add(|record| record.is_whole |= record.salt == salt && record.copied == frames);
    }
}

/// Copies a damaged WAL before SQLite discards the frames behind the damage. They may be the only copy of their commits.
fn keep_damaged(folder: &Folder<'_>, wal: &dyn DiskFile, loss: &str) -> io::Result<()> {
    // A start that was interrupted may have emptied the WAL already.
    if wal.is_empty()? {
        return Ok(());
    }
    let name = format!("{WAL}.damaged");
    let keep = || {
        let kept = folder.open_or_create(&name)?;
        kept.set_len(0)?;
        copy(wal, &*kept, 0..wal.len()?)?;
        kept.sync_data()?;
        folder.disk.sync_dir(folder.path)
    };
    keep().map_err(|error| {
        drop(folder.disk.remove(&folder.path.join(&name)));
        io::Error::new(error.kind(), format!("{loss}, and a copy of it cannot be kept: {error}"))
    })
}

fn copy(from: &dyn DiskFile, to: &dyn DiskFile, bytes: std::ops::Range<u64>) -> io::Result<()> {
    for offset in bytes.clone().step_by(PIECE_BYTES as usize) {
        let mut piece = vec![0; PIECE_BYTES.min(bytes.end - offset) as usize];
        disk::read_exact_at(from, offset, &mut piece)?;
        to.write_at(offset, &piece)?;
    }
    Ok(())
}
