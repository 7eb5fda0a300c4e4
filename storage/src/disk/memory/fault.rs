//! Planned faults of a memory disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;

use super::{MemoryDisk, State, error_at};
#[cfg(doc)]
use crate::disk::{Disk, DiskFile};

/// Kinds of disk calls. For each kind, a test can plan a call that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Any call that changes something. To find the call that must fail, the disk counts calls of all kinds together.
    Any,
    /// [`DiskFile::write_at`].
    Write,
    /// [`DiskFile::write_at`]. The failing call writes exactly the first half of the bytes.
    ShortWrite,
    /// [`DiskFile::sync_data`]. After the failure, the written data may be missing on the disk. Later syncs do not write this data either.
    Sync,
    /// [`Disk::rename`].
    Rename,
    /// [`Disk::create`].
    Create,
    /// [`Disk::sync_dir`].
    SyncDir,
    /// [`Disk::remove`] and [`Disk::remove_dir`].
    Remove,
    /// [`DiskFile::set_len`] and [`DiskFile::allocate`].
    SetLen,
}

/// Free space of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Space {
    /// Unlimited.
    #[default]
    Free,
    /// No free space. A write succeeds only if it does not extend the file.
    Full,
}

/// All planned faults that have not happened yet.
#[derive(Default)]
pub(super) struct FaultPlan {
    failures: Vec<Failure>,
    power_loss: Option<PowerLoss>,
    is_read_only: bool,
    pub(super) while_reading: Option<Box<dyn FnOnce() + Send>>,
}

/// A call that will fail.
struct Failure {
    kind: Fault,
    /// Only calls on this path, and on paths inside it, are counted.
    within: PathBuf,
    /// Number of calls until the failure, including the failing one.
    left: u64,
    error: io::ErrorKind,
}

/// A planned power loss during a later call.
pub(super) struct PowerLoss {
    /// Only calls on this path, and on paths inside it, are counted.
    within: PathBuf,
    left: u64,
    pub(super) keep: Box<dyn FnMut() -> bool + Send>,
    then: Box<dyn FnOnce() + Send>,
}

impl FaultPlan {
    pub(super) fn check_writable(&self, path: &Path) -> io::Result<()> {
        if self.is_read_only { Err(error_at(path, io::ErrorKind::ReadOnlyFilesystem)) } else { Ok(()) }
    }

    /// Counts the call. Returns an error if a failure is planned for this call.
    pub(super) fn fault(&mut self, kind: Fault, path: &Path) -> io::Result<()> {
        // A read-only disk takes no half of a write either.
        if kind != Fault::ShortWrite {
            self.check_writable(path)?;
        }
        for at in 0..self.failures.len() {
            let failure = &mut self.failures[at];
            // For each write, the disk calls this function twice: with `Fault::Write` and with `Fault::ShortWrite`. A failure of the kind
            // `Any` ignores the second call, so that it counts each write only once.
            let any = failure.kind == Fault::Any && kind != Fault::ShortWrite;
            if (any || failure.kind == kind) && path.starts_with(&failure.within) {
                failure.left -= 1;
                if failure.left == 0 {
                    let error = self.failures.remove(at).error;
                    return Err(io::Error::new(error, format!("{kind:?} was told to fail")));
                }
            }
        }
        Ok(())
    }

    /// Counts the call. Returns the power loss if one is planned for this call.
    pub(super) fn power_loss(&mut self, path: &Path) -> Option<PowerLoss> {
        if let Some(loss) = self.power_loss.as_mut().filter(|loss| path.starts_with(&loss.within)) {
            loss.left -= 1;
        }
        self.power_loss.take_if(|loss| loss.left == 0)
    }

    /// Cancels all planned faults. The disk calls this function at a crash or a kill, so that no old fault happens after the restart.
    pub(super) fn clear(&mut self) {
        self.failures.clear();
        self.power_loss = None;
        self.is_read_only = false;
    }
}

impl PowerLoss {
    /// Simulates the power loss, and then calls the test's function `then`. This function can use the disk again.
    pub(super) fn trigger(mut self, mut state: MutexGuard<'_, State>) -> io::Error {
        state.crash(&mut *self.keep);
        drop(state);
        (self.then)();
        io::Error::other("the machine lost power in the middle of this call")
    }
}

impl MemoryDisk {
    /// Makes a later call of this kind fail with `error`. `nth` selects the call: 1 is the next call of this kind.
    ///
    /// # Panics
    /// Panics if `nth` is 0.
    pub fn fail(&self, kind: Fault, nth: u64, error: io::ErrorKind) {
        self.fail_within(Path::new(""), kind, nth, error);
    }

    /// Like [`MemoryDisk::fail`], but counts only calls on `dir` and paths inside it.
    ///
    /// # Panics
    /// Panics if `nth` is 0.
    pub fn fail_within(&self, dir: &Path, kind: Fault, nth: u64, error: io::ErrorKind) {
        assert!(nth > 0, "the next call is number 1");
        self.state().plan.failures.push(Failure { kind, within: dir.into(), left: nth, error });
    }

    /// Number of planned failures that have not happened yet. A crash or a kill cancels all planned failures.
    pub fn pending_failures(&self) -> usize {
        self.state().plan.failures.len()
    }

    /// Makes the machine lose power during a later call that changes something. `nth` selects the call: 1 is the next such call. Calls of
    /// all kinds are counted together, as for [`Fault::Any`]. The call with the power loss fails. All later calls through old handles fail,
    /// too.
    ///
    /// `keep` decides which unsynced changes survive, as in [`MemoryDisk::crash_keeping`]. If the call is a write, the power loss
    /// interrupts this write. In this case, the disk first calls `keep` for each sector of the write. The disk writes a sector only if
    /// `keep` returns `true`. After the power loss, the failing call runs `then`. This function may use the disk, and it may end the
    /// process.
    ///
    /// Only one power loss can be planned at a time. If a crash or a kill happens earlier, it cancels the planned power loss, and `then` is
    /// not called.
    ///
    /// # Panics
    /// Panics if `nth` is 0.
    pub fn crash_at(
        &self,
        nth: u64,
        keep: impl FnMut() -> bool + Send + 'static,
        then: impl FnOnce() + Send + 'static,
    ) {
        self.crash_within(Path::new(""), nth, keep, then);
    }

    /// Like [`MemoryDisk::crash_at`], but counts only calls on `path` and paths inside it.
    ///
    /// # Panics
    /// Panics if `nth` is 0.
    pub fn crash_within(
        &self,
        path: &Path,
        nth: u64,
        keep: impl FnMut() -> bool + Send + 'static,
        then: impl FnOnce() + Send + 'static,
    ) {
        assert!(nth > 0, "the next call is number 1");
        let loss = PowerLoss { within: path.into(), left: nth, keep: Box::new(keep), then: Box::new(then) };
        self.state().plan.power_loss = Some(loss);
    }

    /// Until the next crash or kill, no file can be opened or changed, as on a file system that has turned read-only. Open files can
    /// still be read.
    pub fn turn_read_only(&self) {
        self.state().plan.is_read_only = true;
    }

    /// Sets the free space.
    ///
    /// On a full disk, creating a file or a directory fails with `StorageFull`. [`DiskFile::write_at`], [`DiskFile::set_len`] and
    /// [`DiskFile::allocate`] also fail if they would extend a file. But a failed write still overwrites the bytes before the old end of
    /// the file. A crash does not change the free space.
    pub fn set_space(&self, space: Space) {
        self.state().space = space;
    }

    /// Calls `action` once, during the next read. At this time, the read has already copied the bytes from the disk, but has not returned
    /// them yet.
    pub fn while_reading(&self, action: impl FnOnce() + Send + 'static) {
        self.state().plan.while_reading = Some(Box::new(action));
    }
}
