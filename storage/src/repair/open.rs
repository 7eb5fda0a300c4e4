//! The files of a running node.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::identity::{GroupId, Identity};
use lovebird_core::ports::medium::{Medium, Receipt, Receipts, Scrubbed};
use lovebird_core::ports::room::Volume;

use crate::directory::identity::IDENTITY;
use crate::directory::latest_receipts::LatestReceipts;
use crate::directory::volume::DataVolume;
use crate::directory::{self, SNAPSHOTS, receipts, text_file};
use crate::disk::Disk;
use crate::log::Log;
use crate::log::scrub::Scrub;
use crate::snapshot::damage::set_aside_damaged;
use crate::sync::lock;

/// The [`Medium`] of a data directory.
pub struct OpenFiles {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    identity: Option<Identity>,
    scrub: Scrub,
    latest_receipts: LatestReceipts,
    /// Locked during each change of another file.
    is_open: Mutex<bool>,
}

impl OpenFiles {
    /// `identity` is the content of the identity file, if the directory has one.
    pub fn new(disk: Arc<dyn Disk>, path: &Path, identity: Option<Identity>, log: Log) -> Self {
        OpenFiles {
            scrub: Scrub::new(log, disk.clone()),
            latest_receipts: LatestReceipts::open(disk.clone(), path),
            disk,
            path: path.into(),
            identity,
            is_open: Mutex::new(true),
        }
    }

    fn change<T>(&self, change: impl FnOnce(&dyn Disk) -> io::Result<T>) -> io::Result<T> {
        let is_open = lock(&self.is_open);
        if *is_open { change(&*self.disk) } else { Err(io::Error::other("the node has ended")) }
    }
}

impl Medium for OpenFiles {
    fn volume(&self) -> Arc<dyn Volume> {
        Arc::new(DataVolume { disk: self.disk.clone(), path: self.path.clone() })
    }

    fn check_writable(&self) -> io::Result<()> {
        self.change(|disk| disk.check_writable(&self.path.join(IDENTITY)))
    }

    fn scrub_log(&self) -> Scrubbed {
        self.scrub.step()
    }

    fn groups(&self) -> Vec<GroupId> {
        self.scrub.log.stored_groups()
    }

    fn damaged_entries(&self, group: GroupId) -> Vec<u64> {
        self.scrub.damaged_entries(group)
    }

    fn id_at(&self, group: GroupId, raft_index: u64) -> Option<EntryId> {
        self.scrub.id_at(group, raft_index)
    }

    fn entry(&self, group: GroupId, raft_index: u64) -> Option<Entry> {
        self.scrub.entry(group, raft_index)
    }

    fn put_entry(&self, group: GroupId, entry: &Entry) -> bool {
        self.change(|_| Ok(self.scrub.put_entry(group, entry).is_some())).unwrap_or(false)
    }

    fn leave_damaged_segments(&self) -> bool {
        self.scrub.leave()
    }

    fn set_aside_damaged_snapshots(&self, group: GroupId) -> io::Result<Vec<String>> {
        self.change(|disk| set_aside_damaged(disk, &self.path.join(SNAPSHOTS), group))
    }

    fn mend_identity(&self) -> io::Result<bool> {
        let (Some(identity), file) = (&self.identity, self.path.join(IDENTITY)) else { return Ok(false) };
        self.change(|disk| match disk.exists(&file)? && !text_file::is_damaged(disk, &file)? {
            true => Ok(false),
            false => directory::write(disk, &self.path, identity).map(|()| true).map_err(io::Error::other),
        })
    }

    fn load_receipts(&self) -> Receipts {
        receipts::read(&*self.disk, &self.path).unwrap_or_default().1
    }

    fn synced_log_bytes(&self) -> u64 {
        self.scrub.synced()
    }

    fn save_receipts(&self, all: &Receipts) -> io::Result<()> {
        self.change(|disk| receipts::write(disk, &self.path, self.scrub.synced(), all))
    }

    fn latest_receipts(&self) -> Receipts {
        self.latest_receipts.all()
    }

    fn note_receipt(&self, group: GroupId, receipt: Receipt) -> io::Result<()> {
        self.latest_receipts.note(group, receipt)
    }

    fn forget_latest_receipts(&self, which: &dyn Fn(GroupId) -> bool) -> io::Result<()> {
        self.latest_receipts.forget(which)
    }

    fn close(&self) {
        self.latest_receipts.close();
        *lock(&self.is_open) = false;
    }
}

impl fmt::Debug for OpenFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenFiles").field("path", &self.path).finish_non_exhaustive()
    }
}
