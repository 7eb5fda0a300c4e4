//! The ledgers and the marks of all replicas of a node. Most methods wait for the disk.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};

use super::last_attempts::LastAttempts;
use super::marks::{Mark, Marks};
use crate::format::identity::GroupId;
use crate::format::skip::{KeptRecord, Ledger, Ledgers, seal};
use crate::ports::runtime::lock;
use crate::ports::skip_files::SkipFiles;

/// The default has no files, and forgets everything with its node.
#[derive(Default)]
pub(crate) struct Book {
    /// The ledgers as they were saved last. Nobody holds this lock while waiting for the disk.
    ledgers: Mutex<Ledgers>,
    saving: Mutex<()>,
    /// Whether the last save has failed. The file may then be intact, and newer than the memory.
    has_failed_save: AtomicBool,
    /// Held for reading during each write.
    disk: RwLock<OnDisk>,
    pub(super) last_attempts: LastAttempts,
}

#[derive(Default)]
struct OnDisk {
    files: Option<Box<dyn SkipFiles>>,
    marks: Option<Marks>,
    is_closed: bool,
}

impl Book {
    pub(crate) fn load(&self, files: Box<dyn SkipFiles>) -> io::Result<()> {
        *lock(&self.ledgers) = files.load()?;
        self.disk.write().unwrap_or_else(PoisonError::into_inner).files = Some(files);
        Ok(())
    }

    /// Call this before the metadata lists the new run.
    pub(crate) fn open_marks(&self, previous_run: Option<u64>, run: u64) -> io::Result<()> {
        let mut disk = self.disk.write().unwrap_or_else(PoisonError::into_inner);
        let files = disk
            .files
            .as_deref()
            .ok_or_else(|| io::Error::other("this storage cannot keep progress marks"))?;
        disk.marks = Some(Marks::open(files, previous_run, run)?);
        Ok(())
    }

    fn on_disk<T>(&self, work: impl FnOnce(&OnDisk) -> io::Result<T>) -> io::Result<T> {
        let disk = self.disk.read().unwrap_or_else(PoisonError::into_inner);
        if disk.is_closed { Err(io::Error::other("the node has ended")) } else { work(&disk) }
    }

    /// Of an earlier replica of the group, only the verdicts remain.
    pub(super) fn ledger(&self, group: GroupId, incarnation: u64) -> Ledger {
        let ledger = lock(&self.ledgers).get(&group).cloned().unwrap_or_default();
        if ledger.incarnation == incarnation {
            return ledger;
        }
        ledger.handed_to(incarnation)
    }

    /// Makes a ledger durable.
    pub(super) fn save(&self, group: GroupId, ledger: Ledger) -> io::Result<()> {
        let _saving = lock(&self.saving);
        if ledger == self.ledger(group, ledger.incarnation) {
            return Ok(());
        }
        let mut ledgers = lock(&self.ledgers).clone();
        ledgers.insert(group, ledger);
        let saved = self.on_disk(|disk| disk.files.iter().try_for_each(|files| files.save(&ledgers)));
        self.has_failed_save.store(saved.is_err(), Ordering::Relaxed);
        saved?;
        *lock(&self.ledgers) = ledgers;
        Ok(())
    }

    /// Saves the ledgers again if their file no longer has them. Returns whether the cause was damage.
    pub(crate) fn mend(&self) -> io::Result<bool> {
        let _saving = lock(&self.saving);
        let ledgers = lock(&self.ledgers).clone();
        let disk = self.disk.read().unwrap_or_else(PoisonError::into_inner);
        let Some(files) = &disk.files else { return Ok(false) };
        let stored = files.load().ok();
        let differs = stored.as_ref() != Some(&ledgers);
        if differs {
            files.save(&ledgers)?;
        }
        let is_explained = self.has_failed_save.swap(false, Ordering::Relaxed) && stored.is_some();
        Ok(differs && !is_explained)
    }

    pub(super) fn mark(&self, group: GroupId) -> Option<Mark> {
        self.disk.read().unwrap_or_else(PoisonError::into_inner).marks.as_ref()?.get(group)
    }

    pub(super) fn set_mark(&self, group: GroupId, mark: Mark) -> io::Result<()> {
        self.on_disk(|disk| disk.marks.iter().try_for_each(|marks| marks.set(group, mark)))
    }

    pub(super) fn keep_record(&self, group: GroupId, record: &KeptRecord) -> io::Result<()> {
        let bytes = seal(record);
        self.on_disk(|disk| {
            disk.files.iter().try_for_each(|files| files.keep_record(group, record.id.index, &bytes))
        })
    }

    /// Waits for the writes in progress, and refuses all later ones.
    pub(crate) fn close(&self) {
        let mut disk = self.disk.write().unwrap_or_else(PoisonError::into_inner);
        disk.is_closed = true;
        disk.files = None;
        if let Some(Err(error)) = disk.marks.take().map(Marks::close) {
            tracing::debug!(%error, "cannot sync the progress marks");
        }
    }
}
