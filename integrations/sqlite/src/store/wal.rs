//! Syncs the write-ahead log (WAL), and keeps it short.
//!
//! SQLite starts the WAL again only when all of it is in the database file. Beside a steady writer that never happens. So
//! [`Wal::sync`] copies nearly all of it while the writer runs, and [`Wal::restart`] copies the rest between two transactions.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::wal::CheckpointMode;
use rusqlite::{Connection, ErrorCode};

use super::{DATABASE, connect};
use crate::failure::to_io;

/// A shorter WAL is only synced. A frame holds a page of 4 KiB.
const CHECKPOINT_FRAMES: i32 = 1024;
/// The writer may wait while this many frames are copied.
const REST_FRAMES: i32 = 128;
const MAX_ROUNDS: usize = 4;
/// The file keeps this size for reuse.
pub(super) const KEPT_BYTES: u32 = 16 << 20;
/// How long a restart waits for views.
const PATIENCE: Duration = Duration::from_millis(3);
/// Slow queries that always overlap would let the WAL grow for ever. From this length on, a restart waits longer.
const URGENT_FRAMES: i32 = 65_536;
const URGENT_PATIENCE: Duration = Duration::from_secs(2);

pub(super) struct Wal {
    connection: Connection,
    /// The length of the WAL at the last sync, and how much of it was in the database file.
    frames: i32,
    copied: i32,
    /// The checkpoint that is due between two transactions, and how long it waits for views.
    restart: Option<(CheckpointMode, Duration)>,
    file: File,
    /// Closing this drops the POSIX locks of all connections. So it must outlive them.
    database: File,
}

impl Wal {
    pub(super) fn open(folder: &Path) -> io::Result<Wal> {
        let connection = connect(&folder.join(DATABASE)).map_err(to_io)?;
        connection.busy_timeout(Duration::ZERO).map_err(to_io)?;
        let open = |name: &str| File::options().write(true).open(folder.join(name));
        let (file, database) = (open(&format!("{DATABASE}-wal"))?, open(DATABASE)?);
        Ok(Wal { connection, frames: 0, copied: 0, restart: None, file, database })
    }

    /// Returns false if another connection is in the way.
    fn checkpoint(&mut self, mode: CheckpointMode) -> io::Result<bool> {
        match self.connection.wal_checkpoint_v2(Some("main"), mode) {
            Ok(counts) => (self.frames, self.copied) = counts,
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => return Ok(false),
            Err(error) => return Err(to_io(error)),
        }
        Ok(true)
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        // A checkpoint is not enough: it syncs nothing while an old view holds it back.
        self.file.sync_data()?;
        self.checkpoint(CheckpointMode::NOOP)?;
        let is_oversized = self.file.metadata()?.len() > KEPT_BYTES.into();
        if self.frames < CHECKPOINT_FRAMES && !is_oversized {
            return Ok(());
        }
        let (first_frames, first_copied) = (self.frames, self.copied);
        for _ in 0..MAX_ROUNDS {
            self.checkpoint(CheckpointMode::PASSIVE)?;
            // SQLite would leave this sync to the last checkpoint, for which the writer waits.
            self.database.sync_data()?;
            self.checkpoint(CheckpointMode::NOOP)?;
            if self.frames - self.copied <= REST_FRAMES {
                break;
            }
        }
        let has_caught_up = self.copied >= first_frames.min(self.frames) - REST_FRAMES;
        // Without progress, one long view is in the way, such as that of an export. No writer waits for that.
        let is_urgent = self.frames >= URGENT_FRAMES && self.copied > first_copied;
        let is_quiet = self.frames == first_frames;
        let mode = if is_oversized && is_quiet { CheckpointMode::TRUNCATE } else { CheckpointMode::RESTART };
        self.restart = match (has_caught_up, is_urgent) {
            (true, false) => Some((mode, PATIENCE)),
            (_, true) => Some((mode, URGENT_PATIENCE)),
            (false, false) => None,
        };
        Ok(())
    }

    /// Finishes the work of the last sync, if there is any. No transaction may be open.
    pub(super) fn restart(&mut self) -> io::Result<()> {
        if let Some((mode, patience)) = self.restart.take() {
            let start = Instant::now();
            while !self.checkpoint(mode)? && start.elapsed() < patience {
                std::thread::sleep(Duration::from_micros(500));
            }
        }
        Ok(())
    }
}
