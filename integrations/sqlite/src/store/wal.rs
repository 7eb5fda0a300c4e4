//! Syncs the write-ahead log (WAL), and keeps it short.
//!
//! SQLite starts the WAL again only when all of it is in the database file. Beside a steady writer that never happens. So
//! [`Wal::copy_some`] copies nearly all of it while the writer runs, and [`Wal::restart`] copies the rest between two transactions.
//!
//! A view keeps the WAL from starting again. So when the WAL has outgrown its limit, the queries must end.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lovebird_core::planted::{self, Bug};
use lovebird_storage::DiskFile;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
use rusqlite::wal::CheckpointMode;
use rusqlite::{Connection, ErrorCode};

use super::guard::Database;
use super::{Lifetime, PAGE_BYTES};
use crate::failure::to_io;
use crate::limits::{Evictions, Limits};

/// A shorter WAL is only synced. A frame holds a page of 4 KiB. In the simulator, a small store must already make checkpoints.
const CHECKPOINT_FRAMES: i32 = if cfg!(madsim) { 8 } else { 1024 };
/// The writer may wait while this many frames are copied.
const REST_FRAMES: i32 = if cfg!(madsim) { 2 } else { 128 };
const MAX_ROUNDS: u32 = 4;
/// The file keeps this size for reuse.
pub(super) const KEPT_BYTES: u32 = if cfg!(madsim) { 128 << 10 } else { 16 << 20 };
/// How long a restart waits for views.
const PATIENCE: Duration = Duration::from_millis(3);
/// Slow queries that always overlap would let the WAL grow for ever. From this length on, a restart waits longer.
const URGENT_FRAMES: i32 = 65_536;
const URGENT_PATIENCE: Duration = Duration::from_secs(2);
/// The interval at which queries are asked to end, while the writer waits for them.
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// What a restart does about the views in its way.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    WaitBriefly,
    Wait,
    Evict,
}

/// The checkpoints that follow one sync.
#[derive(Clone, Copy)]
struct Copying {
    first_frames: i32,
    first_copied: i32,
    is_oversized: bool,
    rounds: u32,
}

pub(super) struct Wal {
    connection: Connection,
    /// The length of the WAL at the last look, and how much of it was in the database file.
    frames: i32,
    copied: i32,
    copying: Option<Copying>,
    /// The checkpoint that is due between two transactions.
    restart: Option<(CheckpointMode, Urgency)>,
    /// The length at which evicting the queries has not helped, because an export or the like was in the way.
    evicted_in_vain: i32,
    evictions: Evictions,
    file: Arc<dyn DiskFile>,
    database: Arc<Database>,
}

impl Wal {
    pub(super) fn open(
        database: Arc<Database>,
        file: Arc<dyn DiskFile>,
        evictions: Evictions,
    ) -> io::Result<Wal> {
        let (connection, _) = database.connect(Limits::default()).map_err(to_io)?;
        connection.busy_timeout(Duration::ZERO).map_err(to_io)?;
        Ok(Wal {
            connection,
            frames: 0,
            copied: 0,
            copying: None,
            restart: None,
            evicted_in_vain: 0,
            evictions,
            file,
            database,
        })
    }

    /// Returns false if another connection is in the way, or if the disk is full.
    fn checkpoint(&mut self, mode: CheckpointMode) -> io::Result<bool> {
        self.database.check_own()?;
        let record = &self.database.record;
        let before = record.get();
        let result = self.connection.wal_checkpoint_v2(Some("main"), mode);
        if planted::is(Bug::RecordAfterCheckpoint) && !matches!(mode, CheckpointMode::NOOP) {
            let (frames, _) = self.count()?;
            (frames > 0).then(|| record.before_checkpoint(frames.cast_unsigned())).transpose()?;
        }
        if planted::is(Bug::ForgetFailedCheckpoint) && result.is_err() {
            record.change(|record| *record = before)?;
        }
        match result {
            Ok(counts) => {
                (self.frames, self.copied) = counts;
                // Only a checkpoint that keeps the writer out is sure to sync the database file.
                if matches!(mode, CheckpointMode::RESTART | CheckpointMode::TRUNCATE) {
                    record.after_whole_checkpoint(before.salt, self.copied.cast_unsigned());
                }
                Ok(true)
            }
            Err(error) => match error.sqlite_error_code() {
                // The WAL keeps all pages, and a later checkpoint writes them again.
                Some(ErrorCode::DatabaseBusy | ErrorCode::DiskFull) => Ok(false),
                _ => Err(to_io(error)),
            },
        }
    }

    /// The length of the WAL, and how much of it is in the database file.
    fn count(&self) -> io::Result<(i32, i32)> {
        self.connection.wal_checkpoint_v2(Some("main"), CheckpointMode::NOOP).map_err(to_io)
    }

    /// Makes all commits durable. Returns whether [`Wal::copy_some`] has work. If the disk is tight, the file keeps no
    /// room for reuse.
    pub(super) fn sync(&mut self, is_disk_tight: bool) -> io::Result<bool> {
        let salt = self.database.record.get().salt;
        let synced_frames = if self.checkpoint(CheckpointMode::NOOP)? { self.frames } else { 0 };
        // A checkpoint is not enough: it syncs nothing while an old view holds it back.
        self.file.sync_data()?;
        self.database.record.after_sync(salt, synced_frames.cast_unsigned());
        self.checkpoint(CheckpointMode::NOOP)?;
        if self.frames < self.evicted_in_vain {
            self.evicted_in_vain = 0;
        }
        let kept_bytes = if is_disk_tight { 0 } else { u64::from(KEPT_BYTES) };
        let is_oversized = self.file.len()? > kept_bytes;
        let copying =
            Copying { first_frames: self.frames, first_copied: self.copied, is_oversized, rounds: 0 };
        self.copying = (self.frames >= CHECKPOINT_FRAMES || is_oversized).then_some(copying);
        if planted::is(Bug::RecordAfterCheckpoint) && self.copying.is_some() && synced_frames > 0 {
            self.database.record.before_checkpoint(synced_frames.cast_unsigned())?;
        }
        Ok(self.copying.is_some())
    }

    /// Copies the committed frames while the writer runs. Returns whether another round should follow.
    pub(super) fn copy_some(&mut self) -> io::Result<bool> {
        let Some(copying) = self.copying.take() else { return Ok(false) };
        let salt = self.database.record.get().salt;
        let has_copied_all = self.checkpoint(CheckpointMode::PASSIVE)? && self.frames == self.copied;
        // SQLite would leave this sync to the last checkpoint, for which the writer waits.
        self.database.file.sync_data()?;
        self.database.checksums.sync()?;
        if has_copied_all {
            self.database.record.after_whole_checkpoint(salt, self.copied.cast_unsigned());
        }
        self.checkpoint(CheckpointMode::NOOP)?;
        let rounds = copying.rounds + 1;
        if self.frames - self.copied > REST_FRAMES && rounds < MAX_ROUNDS {
            self.copying = Some(Copying { rounds, ..copying });
            return Ok(true);
        }
        self.plan_restart(copying).map(|()| false)
    }

    fn plan_restart(&mut self, copying: Copying) -> io::Result<()> {
        let Copying { first_frames, first_copied, is_oversized, .. } = copying;
        let has_caught_up = self.copied >= first_frames.min(self.frames) - REST_FRAMES;
        // Without progress, one long view is in the way, such as that of an export. No writer waits for that.
        let is_urgent = self.frames >= URGENT_FRAMES && self.copied > first_copied;
        let is_quiet = self.frames == first_frames;
        let mode = if is_oversized && is_quiet { CheckpointMode::TRUNCATE } else { CheckpointMode::RESTART };
        let pages = self.database.file.len()? / u64::from(PAGE_BYTES);
        let is_over_limit = self.frames - self.evicted_in_vain >= URGENT_FRAMES && self.frames as u64 > pages;
        self.restart = match (has_caught_up, is_urgent) {
            _ if is_over_limit => Some((mode, Urgency::Evict)),
            (true, false) => Some((mode, Urgency::WaitBriefly)),
            (_, true) => Some((mode, Urgency::Wait)),
            (false, false) => None,
        };
        Ok(())
    }

    pub(super) fn is_restart_due(&self) -> bool {
        self.restart.is_some()
    }

    /// Finishes the work of the last sync, if there is any. No transaction may be open.
    pub(super) fn restart(&mut self) -> io::Result<()> {
        let Some((mode, urgency)) = self.restart.take() else { return Ok(()) };
        let patience = if urgency == Urgency::WaitBriefly { PATIENCE } else { URGENT_PATIENCE };
        let start = Instant::now();
        let mut next_eviction = start;
        while !self.checkpoint(mode)? {
            if urgency == Urgency::Evict && Instant::now() >= next_eviction {
                self.evictions.ask();
                self.evicted_in_vain = self.frames;
                next_eviction += EVICTION_INTERVAL;
            }
            // In the simulator, the views share this thread, and no time passes while it waits.
            if cfg!(madsim) || start.elapsed() >= patience {
                return Ok(());
            }
            std::thread::sleep(Duration::from_micros(500));
        }
        self.evicted_in_vain = 0;
        Ok(())
    }

    /// Makes a last checkpoint, unless that would meet a damaged frame. SQLite then removes the empty WAL at the close.
    fn finish(&mut self) -> io::Result<()> {
        self.database.check_own()?;
        let (frames, copied) = self.count()?;
        if planted::is(Bug::CloseWithoutRecord) {
            let before = self.database.record.get();
            if self.checkpoint(CheckpointMode::TRUNCATE).is_err() {
                return self.database.record.change(|record| *record = before);
            }
        } else if copied < frames {
            self.database.checksums.verify_newest_frames(&*self.file, copied as u64..frames as u64)?;
        }
        if !self.checkpoint(CheckpointMode::TRUNCATE)? {
            return Ok(());
        }
        self.connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false).map(drop).map_err(to_io)
    }
}

/// Without the last checkpoint, the files stay as a kill would leave them.
impl Drop for Wal {
    fn drop(&mut self) {
        if self.database.lifetime == Lifetime::Lasting {
            drop(self.finish());
        }
    }
}
