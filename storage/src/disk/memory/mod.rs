//! A disk in memory for tests. The disk can record calls, simulate errors, and lose unsynced data in a simulated crash.
//!
//! The disk makes no random choices. The test decides which data survives a crash, which calls fail, and which data gets damaged.

mod names;
mod sectors;
mod fault;
mod damage;
mod size;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Disk, DiskFile, DiskLock, LOST_AND_FOUND};
use fault::FaultPlan;
use names::{NameChange, Names};
use sectors::File;

pub use damage::LostSector;
pub use fault::{Fault, Space};

/// A recorded call of the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// A file was created.
    Create(PathBuf),
    /// Bytes were written.
    Write {
        /// The name under which the file was opened.
        path: PathBuf,
        /// Offset in the file.
        offset: u64,
        /// Number of bytes.
        bytes: usize,
    },
    /// A file was synced.
    Sync(PathBuf),
    /// The length of a file was set.
    SetLen(PathBuf, u64),
    /// A file was renamed.
    Rename(PathBuf, PathBuf),
    /// A file was removed.
    Remove(PathBuf),
    /// A directory was synced.
    SyncDir(PathBuf),
    /// A note that the test has added with [`MemoryDisk::note`]. This is not a call of the disk. For example, a test can note each
    /// acknowledgement. The test can then check whether a sync came before the acknowledgement.
    Note(String),
}

/// A disk in memory. Clones share the same disk.
///
/// A test can stop a node with a simulated crash. To do this, the test gives the node a handle from [`MemoryDisk::mount`]. Such a handle
/// stops working at the next crash. The test itself uses the original handle, which also works after a crash.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    shared: Arc<Mutex<State>>,
    /// The disk's generation in which this handle works. Each crash or kill begins a new generation. `None` if the handle works in all
    /// generations.
    mounted: Option<u64>,
}

/// A function that the disk runs before each recorded call.
type CallHook = Arc<dyn Fn(&Call) + Send + Sync>;

#[derive(Default)]
struct State {
    files: BTreeMap<u64, File>,
    next_file: u64,
    names: Names,
    locks: BTreeSet<PathBuf>,
    /// Number of crashes and kills so far. Handles from earlier generations no longer work.
    generation: u64,
    /// Number of power losses so far.
    boots: u64,
    calls: Option<Vec<Call>>,
    hook: Option<CallHook>,
    plan: FaultPlan,
    space: Space,
    size: Option<u64>,
    /// The room that other programs have taken.
    foreign_bytes: u64,
}

impl State {
    fn note(&mut self, call: Call) {
        if let Some(calls) = &mut self.calls {
            calls.push(call);
        }
    }

    fn file(&mut self, number: u64) -> &mut File {
        self.files.get_mut(&number).expect("files live as long as their generation")
    }

    fn handle(&self, disk: &MemoryDisk, path: &Path, file: u64) -> Arc<dyn DiskFile> {
        Arc::new(MemoryFile { disk: disk.clone(), path: path.into(), file, generation: self.generation })
    }

    fn crash(&mut self, keep: &mut dyn FnMut() -> bool) {
        self.boots += 1;
        self.names.crash(keep);
        let named: BTreeSet<u64> = self.names.iter().map(|(_, file)| file).collect();
        self.files.retain(|number, _| named.contains(number));
        for file in self.files.values_mut() {
            file.crash(keep);
        }
        self.next_generation();
    }

    fn next_generation(&mut self) {
        self.locks.clear();
        self.plan.clear();
        self.generation += 1;
    }
}

impl fmt::Debug for MemoryDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryDisk").field("mounted", &self.mounted).finish_non_exhaustive()
    }
}

impl MemoryDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        crate::sync::lock(&self.shared)
    }

    /// Returns a handle that stops working after the next simulated crash or kill.
    pub fn mount(&self) -> MemoryDisk {
        let generation = self.state().generation;
        MemoryDisk { shared: self.shared.clone(), mounted: Some(generation) }
    }

    /// Calls `hook` with each recorded call before the disk executes it. If `hook` blocks, it delays only this call. Other calls continue.
    pub fn on_call(&self, hook: impl Fn(&Call) + Send + Sync + 'static) {
        self.state().hook = Some(Arc::new(hook));
    }

    /// Runs the function from [`MemoryDisk::on_call`] for a new call.
    fn run_hook(&self, call: &Call) {
        let hook = self.state().hook.clone();
        if let Some(hook) = hook {
            hook(call);
        }
    }

    /// Records a call. Fails if this handle has stopped working after a crash or a kill.
    fn begin(&self, call: Call) -> io::Result<MutexGuard<'_, State>> {
        self.run_hook(&call);
        let mut state = self.live_state()?;
        state.note(call);
        Ok(state)
    }

    /// Creates a second disk with a copy of all files, like a backup.
    pub fn copy(&self) -> MemoryDisk {
        let State { files, next_file, names, boots, .. } = &*self.state();
        let state = State {
            files: files.clone(),
            next_file: *next_file,
            names: names.clone(),
            boots: *boots,
            ..State::default()
        };
        MemoryDisk { shared: Arc::new(Mutex::new(state)), mounted: None }
    }

    /// Fails if this handle has stopped working. Handles from [`MemoryDisk::mount`] stop working at a crash or a kill.
    fn live_state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state();
        if self.mounted.is_some_and(|generation| generation != state.generation) {
            return Err(io::Error::other(STALE_HANDLE));
        }
        Ok(state)
    }

    /// Starts to record calls.
    pub fn start_recording(&self) {
        self.state().calls = Some(Vec::new());
    }

    /// Returns the recorded calls and clears the list.
    pub fn take_calls(&self) -> Vec<Call> {
        self.state().calls.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Adds a note to the recorded calls.
    pub fn note(&self, text: impl Into<String>) {
        self.state().note(Call::Note(text.into()));
    }

    /// Simulates a power loss. All unsynced data is lost, and open handles stop working.
    pub fn crash(&self) {
        self.crash_keeping(&mut || false);
    }

    /// Like [`MemoryDisk::crash`], but some unsynced changes can survive. Calls `keep` once for each unsynced change of a sector, of a
    /// file's length or of a name. The change survives if `keep` returns `true`. As in a journalling file system, name changes in one
    /// directory survive in order: if one change is lost, all later changes in this directory are lost, too.
    pub fn crash_keeping(&self, keep: &mut dyn FnMut() -> bool) {
        self.state().crash(keep);
    }

    /// Simulates a killed process on a machine that continues to run. Open handles stop working and locks are released. The files do not
    /// change. Unsynced data is still unsynced, so a later crash may destroy it.
    pub fn kill(&self) {
        self.state().next_generation();
    }

    /// Executes `action`, which changes something on the disk. If a power loss is planned for this call, simulates the power loss after
    /// `action`. The change is not synced at this time, so the power loss may undo it.
    fn change<T>(
        &self,
        mut state: MutexGuard<'_, State>,
        (kind, path): (Fault, &Path),
        action: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        match state.plan.power_loss(path) {
            None => {
                state.plan.fault(kind, path)?;
                action(&mut state)
            }
            Some(loss) => {
                // Ignore this error. The caller gets the error of the power loss, not the result of `action`.
                let _ = action(&mut state);
                Err(loss.trigger(state))
            }
        }
    }
}

impl Disk for MemoryDisk {
    fn boot_id(&self) -> Option<u64> {
        Some(self.state().boots)
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn free_bytes(&self, _dir: &Path) -> Option<u64> {
        self.state().free_bytes()
    }

    fn size_bytes(&self, _dir: &Path) -> Option<u64> {
        self.state().size
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.begin(Call::Create(path.into()))?;
        self.change(state, (Fault::Create, path), |state| {
            if state.names.get(path).is_some() {
                return Err(error_at(path, io::ErrorKind::AlreadyExists));
            }
            if !path.parent().is_none_or(|dir| state.names.is_dir(dir)) {
                return Err(error_at(path, io::ErrorKind::NotFound));
            }
            state.has_space(path, 0)?;
            let file = state.next_file;
            state.next_file += 1;
            state.files.insert(file, File::default());
            state.names.change(NameChange::Link(path.into(), file));
            Ok(state.handle(self, path, file))
        })
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.live_state()?;
        let file = state.names.get(path).ok_or_else(|| error_at(path, io::ErrorKind::NotFound))?;
        state.plan.check_writable(path)?;
        Ok(state.handle(self, path, file))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.live_state()?;
        Ok(state.names.get(path).is_some() || state.names.is_dir(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.live_state()?;
        if !state.names.is_dir(dir) {
            return Err(error_at(dir, io::ErrorKind::NotFound));
        }
        let mut names = state.names.list(dir);
        names.retain(|name| name != LOST_AND_FOUND);
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let state = self.begin(Call::Rename(from.into(), to.into()))?;
        self.change(state, (Fault::Rename, from), |state| {
            if state.names.get(from).is_none() {
                return Err(error_at(from, io::ErrorKind::NotFound));
            }
            state.names.change(NameChange::Rename(from.into(), to.into()));
            Ok(())
        })
    }

    fn relocate(&self, from: &Path, to: &Path) -> io::Result<()> {
        let state = self.begin(Call::Rename(from.into(), to.into()))?;
        self.change(state, (Fault::Rename, from), |state| {
            if state.names.get(from).is_none() && !state.names.is_dir(from) {
                return Err(error_at(from, io::ErrorKind::NotFound));
            }
            state.names.relocate(from, to);
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let state = self.begin(Call::Remove(path.into()))?;
        self.change(state, (Fault::Remove, path), |state| {
            if state.names.get(path).is_none() {
                return Err(error_at(path, io::ErrorKind::NotFound));
            }
            state.names.change(NameChange::Unlink(path.into()));
            Ok(())
        })
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let state = self.live_state()?;
        self.change(state, (Fault::Remove, dir), |state| {
            state.names.remove_dir(dir);
            Ok(())
        })
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.live_state()?;
        if !state.names.is_dir(dir) {
            state.has_space(dir, 0)?;
            state.names.create_dir(dir);
        }
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.begin(Call::SyncDir(dir.into()))?;
        if let Some(loss) = state.plan.power_loss(dir) {
            return Err(loss.trigger(state));
        }
        state.plan.fault(Fault::SyncDir, dir)?;
        state.names.sync(dir);
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        if !self.exists(path)? {
            self.create(path)?;
        }
        let mut state = self.live_state()?;
        if !state.locks.insert(path.into()) {
            return Err(error_at(path, io::ErrorKind::WouldBlock));
        }
        let generation = state.generation;
        Ok(DiskLock::new(MemoryLock { disk: self.clone(), path: path.into(), generation }))
    }
}

struct MemoryLock {
    disk: MemoryDisk,
    path: PathBuf,
    generation: u64,
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        // After a crash, do not release the lock. The crash has already released it, and the lock may have a new owner.
        if state.generation == self.generation {
            state.locks.remove(&self.path);
        }
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    path: PathBuf,
    file: u64,
    generation: u64,
}

impl MemoryFile {
    fn live_state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state();
        if state.generation != self.generation {
            return Err(io::Error::other(format!("{}: {STALE_HANDLE}", self.path.display())));
        }
        Ok(state)
    }

    /// Records a call. Fails if this handle has stopped working after a crash or a kill.
    fn begin(&self, call: Call) -> io::Result<MutexGuard<'_, State>> {
        self.disk.run_hook(&call);
        let mut state = self.live_state()?;
        state.note(call);
        Ok(state)
    }
}

impl DiskFile for MemoryFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.begin(Call::Write { path: self.path.clone(), offset, bytes: bytes.len() })?;
        if let Some(mut loss) = state.plan.power_loss(&self.path) {
            state.file(self.file).write_some(offset, bytes, &mut *loss.keep);
            return Err(loss.trigger(state));
        }
        if let Err(e) = state.plan.fault(Fault::ShortWrite, &self.path) {
            state.file(self.file).write(offset, &bytes[..bytes.len() / 2]);
            return Err(e);
        }
        state.plan.fault(Fault::Write, &self.path)?;
        let growth = offset.saturating_add(bytes.len() as u64).saturating_sub(state.file(self.file).len());
        let space = state.has_space(&self.path, growth);
        let file = state.file(self.file);
        let fits = file.len().saturating_sub(offset).min(bytes.len() as u64) as usize;
        if fits < bytes.len() && space.is_err() {
            file.write(offset, &bytes[..fits]);
            return space;
        }
        file.write(offset, bytes);
        Ok(())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.live_state()?;
        let read = state.file(self.file).read(offset, buffer).map_err(|at| {
            let path = self.path.display();
            io::Error::other(format!("{path}: cannot read at byte {at}: a test made it unreadable"))
        })?;
        let action = state.plan.while_reading.take();
        drop(state);
        if let Some(action) = action {
            action();
        }
        Ok(read)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.begin(Call::Sync(self.path.clone()))?;
        if let Some(loss) = state.plan.power_loss(&self.path) {
            return Err(loss.trigger(state));
        }
        if let Err(e) = state.plan.fault(Fault::Sync, &self.path) {
            // Behave like Linux. After a failed sync, Linux treats all pages as clean, even if they did not reach the disk.
            state.file(self.file).fail_sync();
            return Err(e);
        }
        state.file(self.file).sync();
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let state = self.begin(Call::SetLen(self.path.clone(), bytes))?;
        self.disk.change(state, (Fault::SetLen, &self.path), |state| {
            if let growth @ 1.. = bytes.saturating_sub(state.file(self.file).len()) {
                state.has_space(&self.path, growth)?;
            }
            state.file(self.file).set_len(bytes);
            Ok(())
        })
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        if bytes > self.len()? { self.set_len(bytes) } else { Ok(()) }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.live_state()?.file(self.file).len())
    }
}

const STALE_HANDLE: &str = "the machine has lost power, or the process was killed";

fn error_at(path: &Path, kind: io::ErrorKind) -> io::Error {
    io::Error::new(kind, format!("{}: {kind}", path.display()))
}
