//! The store of one replica. The replica's thread writes to it, and other threads read, sync and export it. Most methods wait for the disk.

use std::any::Any;
use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::Notify;

use super::healing::Extent;
use super::notes::{Checkpoint, Head, damaged, open_state};
use super::opened::Opened;
use super::pace::Yielding;
use super::postponed::Postponed;
use super::streamed::Incoming;
use super::untyped::{AnyService, AnyView, Failure};
use crate::error::Stopped;
use crate::format::identity::ClusterId;
use crate::monitoring::load::Load;
use crate::planted::{self, Bug};
use crate::ports::disk_calls::Watch;
use crate::ports::log_store::LogStore;
use crate::ports::room::{Earmark, Purpose, Reservation, Room};
use crate::ports::runtime::{self, Signal, WorkerPool, lock};
use crate::ports::snapshot_store::{SnapshotFile, SnapshotStore};
use crate::ports::store_folders::{Doubt, StoreFolders};
use crate::service::context::Context;
use crate::service::machine::Capture;
use crate::service::panics::contain;

/// At its end, a replica waits this many times [`CLOSE_INTERVAL`] for the service to return its views and its transaction.
const CLOSE_CHECKS: u32 = 2000;
const CLOSE_INTERVAL: Duration = Duration::from_millis(5);

/// What a replica gives its store.
pub(crate) struct Setting {
    pub(crate) origin: ClusterId,
    pub(crate) folders: Arc<dyn StoreFolders>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    pub(crate) room: Room,
    pub(crate) load: Arc<Load>,
    /// Whether a streamed image may exceed the node's rate for snapshots.
    pub(crate) streams_freely: bool,
    /// Whether the store gets a healer once its replica has started.
    pub(crate) gets_healer: bool,
    /// The threads for queries.
    pub(crate) readers: WorkerPool,
    pub(crate) stop: Box<dyn Fn(Stopped) + Send + Sync>,
    /// Stops the replica because of damage that its next start heals.
    pub(crate) stop_for_damage: Box<dyn Fn(String) + Send + Sync>,
    /// Makes the replica drop its state machine, which may hold a transaction. Does not wait for that.
    pub(crate) release: Box<dyn Fn() + Send + Sync>,
}

/// See the module.
pub(crate) struct LiveStore {
    pub(super) service: AnyService,
    setting: OnceLock<Setting>,
    /// The store, and its head after the last commit.
    pub(super) current: Mutex<Option<(Arc<Opened>, Head)>>,
    /// Locked while unfinished folders are removed, so that this one is spared.
    pub(super) incoming: Mutex<Option<Incoming>>,
    /// Held for reading during each change of the files, except a sync.
    changing: RwLock<()>,
    is_closed: AtomicBool,
    has_disk_failed: AtomicBool,
    has_stopped_at_damage: AtomicBool,
    /// Raised at each new damage, once the store has a healer.
    pub(super) healer: OnceLock<Arc<Signal>>,
    /// See [`LiveStore::is_paused`].
    pub(super) is_paused: AtomicBool,
    /// See [`LiveStore::take_output_bytes`].
    pub(super) output_bytes: AtomicU64,
    /// See [`LiveStore::take_lacking_bytes`].
    pub(super) lacking_bytes: AtomicU64,
    /// The last record of a store that the start has refused, if the log has that record.
    pub(super) refused_up_to: Mutex<Option<u64>>,
    /// Set from the deletion of the store until another one is published.
    pub(super) earmark: Mutex<Option<Earmark>>,
    /// The number of running exports.
    exports: AtomicU64,
    pub(crate) postponed: Postponed,
    /// Notified when the store has records that need a commit or a sync.
    pub(crate) changed: Notify,
    /// Is told of each query.
    #[cfg(madsim)]
    pub(crate) observer: OnceLock<Arc<dyn crate::service::observed::Observer>>,
}

impl LiveStore {
    pub(super) fn new(service: AnyService) -> Self {
        LiveStore {
            service,
            setting: OnceLock::new(),
            current: Mutex::default(),
            incoming: Mutex::default(),
            changing: RwLock::default(),
            is_closed: AtomicBool::new(false),
            has_disk_failed: AtomicBool::new(false),
            has_stopped_at_damage: AtomicBool::new(false),
            healer: OnceLock::new(),
            is_paused: AtomicBool::new(false),
            output_bytes: AtomicU64::new(0),
            lacking_bytes: AtomicU64::new(0),
            refused_up_to: Mutex::default(),
            earmark: Mutex::default(),
            exports: AtomicU64::new(0),
            postponed: Postponed::default(),
            changed: Notify::new(),
            #[cfg(madsim)]
            observer: OnceLock::new(),
        }
    }

    /// The size of the replies and events since the last call. The store keeps them until the log drops their records.
    pub(crate) fn take_output_bytes(&self) -> u64 {
        self.output_bytes.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn is_exporting(&self) -> bool {
        self.exports.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn attach(&self, setting: Setting) {
        self.setting.get_or_init(|| setting);
    }

    pub(crate) fn setting(&self) -> &Setting {
        self.setting.get().expect("only a replica uses a store")
    }

    /// Lets the node notice if a write or a sync of this thread hangs.
    pub(super) fn watch_disk(&self) -> Watch {
        self.setting().load.store_calls.watch_thread()
    }

    /// The head of the last commit. Never waits.
    pub(crate) fn head(&self) -> Head {
        lock(&self.current).as_ref().map(|(_, head)| *head).unwrap_or_default()
    }

    /// The last record that a store with this head has, and that the log has dropped.
    pub(super) fn last_purged(&self, head: Head) -> u64 {
        self.setting().log.state().first_index.saturating_sub(1).min(head.last.index)
    }

    /// Whether the store has replies or events that nobody can ask for any more. Never waits.
    pub(crate) fn has_purged_outputs(&self) -> bool {
        let head = self.head();
        self.last_purged(head) > head.outputs_after
    }

    /// `false` at a start whose newest snapshot is an image, until the replica has imported that.
    pub(crate) fn is_open(&self) -> bool {
        lock(&self.current).is_some()
    }

    pub(super) fn opened(&self) -> io::Result<Arc<Opened>> {
        lock(&self.current).as_ref().map(|(opened, _)| opened.clone()).ok_or_else(closed)
    }

    pub(super) fn check_open(&self) -> io::Result<()> {
        if self.is_closed.load(Ordering::SeqCst) { Err(closed()) } else { Ok(()) }
    }

    /// Changes the files, unless the store is closed.
    pub(super) fn change<T>(&self, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _changing = self.changing.read().unwrap_or_else(PoisonError::into_inner);
        self.check_open().and_then(|()| without_panic(change))
    }

    /// Makes the next start check the whole store. If an image replaces the store, it moves aside.
    pub(crate) fn doubt(&self) {
        if self.damage().is_none() {
            self.mark(Doubt::Unchecked);
        }
    }

    pub(super) fn mark(&self, doubt: Doubt) {
        let folders = &self.setting().folders;
        if let Err(error) =
            self.change(|| folders.current()?.map_or(Ok(()), |folder| folders.set_doubt(&folder, doubt)))
        {
            tracing::debug!(%error, "cannot mark a store for a check");
        }
    }

    /// Stops the replica, because its store has failed.
    pub(super) fn fail(&self, error: &io::Error) {
        if self.check_open().is_err() {
            return;
        }
        crate::sometimes!("a store fails, and its replica stops");
        let Setting { room, stop, stop_for_damage, .. } = self.setting();
        if error.kind() == io::ErrorKind::InvalidData {
            self.mark(Doubt::Unusable);
            self.has_stopped_at_damage.store(true, Ordering::SeqCst);
            stop_for_damage(format!("the store is damaged, so the next start replaces it: {error}"));
        } else {
            self.has_disk_failed.store(true, Ordering::SeqCst);
            stop(Stopped::Storage(format!("the store has failed: {}", room.explain(error))));
        }
    }

    /// Reports the error of a read, if it means damage.
    pub(super) fn fail_if_damaged(&self, error: &io::Error) {
        if let Ok(opened) = self.opened() {
            self.report(&opened, error, Extent::Reads);
        }
    }

    /// Whether damage in the store has stopped the replica. Its next start then replaces the store.
    pub(crate) fn has_stopped_at_damage(&self) -> bool {
        self.has_stopped_at_damage.load(Ordering::SeqCst)
    }

    /// Whether the store has failed for a reason that concerns the whole node, such as a full disk.
    pub(crate) fn has_disk_failed(&self) -> bool {
        self.has_disk_failed.load(Ordering::SeqCst)
    }

    /// A sync may wait for the open transaction. So [`LiveStore::close`] waits for it only as long as for the service.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.sync_with(Opened::sync)
    }

    /// See [`Store::sync_step`](super::Store::sync_step).
    pub(crate) fn sync_step(&self, number: u32) -> io::Result<bool> {
        self.sync_with(|opened| opened.sync_step(number))
    }

    fn sync_with<T>(&self, sync: impl FnOnce(&Opened) -> io::Result<T>) -> io::Result<T> {
        let opened = self.opened().inspect_err(|error| self.fail(error))?;
        let _watch = self.watch_disk();
        sync(&opened).inspect_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => self.report(&opened, error, Extent::Writes),
            _ => self.fail(error),
        })
    }

    pub(crate) fn bytes(&self) -> io::Result<u64> {
        without_panic(|| self.opened()?.store.bytes())
    }

    pub(crate) fn unused_bytes(&self) -> io::Result<u64> {
        without_panic(|| self.opened()?.store.unused_bytes())
    }

    /// The room that a copy of the store needs, roughly.
    pub(super) fn copy_bytes(&self) -> u64 {
        self.bytes().unwrap_or(0) + self.unused_bytes().unwrap_or(0)
    }

    pub(crate) fn view(self: &Arc<Self>) -> io::Result<View> {
        let opened = self.opened()?;
        let open = || {
            let inner = opened.store.view()?;
            Ok(View { head: Head::read(&*inner)?, inner, live: self.clone(), opened: opened.clone() })
        };
        // A store whose head cannot be read is of no further use.
        without_panic(open).inspect_err(|error| self.report(&opened, error, Extent::Writes))
    }

    /// A view of exactly this state.
    pub(crate) fn view_at(self: &Arc<Self>, index: u64, version: u32) -> io::Result<View> {
        let view =
            Some(self.view()?).filter(|view| (view.head.last.index, view.head.version) == (index, version));
        view.ok_or_else(|| io::Error::other("the replica is still catching up with its store"))
    }

    /// The state of a periodic snapshot at this log index.
    pub(crate) fn checkpoint(self: &Arc<Self>, index: u64) -> Capture {
        let checkpoint =
            Checkpoint { format: self.service.format.to_owned(), index, head: self.head(), has_image: false };
        let live = self.clone();
        Box::new(move |out| {
            if !planted::is(Bug::PurgeBeyondSyncedStore) {
                live.sync()?;
            }
            live.check_folder()?;
            live.discard_overtaken(&checkpoint);
            if checkpoint.head.last.index < index {
                return Err(io::Error::other("the store has not committed the records of its checkpoint"));
            }
            checkpoint.write(out).map(|()| 0)
        })
    }

    /// A database goes on with files that somebody has deleted. The log must then not be purged.
    pub(super) fn check_folder(&self) -> io::Result<()> {
        let folder = &self.opened()?.folder;
        if self.setting().folders.format(folder)?.is_some() || *folder != self.opened()?.folder {
            return Ok(());
        }
        let text = format!(
            "the store {} was deleted. If no other node has a copy, run `lovebird export`. Then restart this node",
            folder.display()
        );
        Err(io::Error::new(io::ErrorKind::NotFound, text))
    }

    /// Reads a checkpoint, and refuses that of another kind of service.
    pub(super) fn read_checkpoint(&self, state: &mut dyn Read) -> io::Result<Checkpoint> {
        let found = match Checkpoint::read(state)? {
            Some(checkpoint) if checkpoint.format == self.service.format => return Ok(checkpoint),
            Some(checkpoint) => checkpoint.format,
            None => "memory".to_owned(),
        };
        Err(self.other_format(&found))
    }

    pub(super) fn other_format(&self, found: &str) -> io::Error {
        let way = if found == "memory" { ", and move the data with a reshape" } else { "" };
        let text = format!(
            "the data belongs to a service with its state in {found}, but this one uses {}: start the right program{way}",
            self.service.format
        );
        io::Error::new(io::ErrorKind::Unsupported, text)
    }

    /// Replaces the store by an image, or by an empty one that `fill` prepares. Queries use the old store meanwhile.
    pub(super) fn replace(
        &self,
        image: Option<&mut dyn Read>,
        fill: impl FnOnce(&Opened) -> io::Result<()>,
    ) -> io::Result<()> {
        let folders = &self.setting().folders;
        let build = || {
            let unfinished = folders.begin()?;
            let mut image = image.map(|image| Yielding::new(UntilClosed(image, self), &self.setting().load));
            let new = Opened::new(
                &self.service,
                folders.clone(),
                unfinished.clone(),
                image.as_mut().map(|image| image as _),
            )?;
            fill(&new)?;
            new.sync()?;
            drop(new);
            self.publish(&unfinished)
        };
        self.change(|| build().and(self.tidy()))
    }

    /// Continues with the synced store in an unfinished folder.
    pub(super) fn publish(&self, unfinished: &Path) -> io::Result<()> {
        let folders = &self.setting().folders;
        let opened = Opened::new(
            &self.service,
            folders.clone(),
            folders.publish(unfinished, self.service.format)?,
            None,
        )?;
        let head = Head::read(&*opened.store.view()?)?;
        let old = lock(&self.current).replace((Arc::new(opened), head));
        *lock(&self.earmark) = None;
        self.postponed.end();
        self.resume();
        drop(old);
        Ok(())
    }

    /// Replaces the store by an image that must have this head.
    pub(super) fn replace_by_image(&self, image: &mut dyn Read, head: Head) -> io::Result<()> {
        self.replace(Some(image), |new| match Head::read(&*new.store.view()?)? == head {
            true => Ok(()),
            false => Err(damaged("the image does not match its checkpoint")),
        })
    }

    /// Keeps other jobs from taking the room for the import of the newest snapshot. The import must begin in any case.
    pub(super) fn reserve_for_import(&self) -> Option<Reservation> {
        let Setting { snapshots, room, .. } = self.setting();
        room.reserve_for(Purpose::Upkeep, snapshots.latest().ok()??.content_bytes()).ok()
    }

    /// Called when the replica has restored `file`. If that is an image, writes its bare checkpoint in its place.
    pub(crate) fn drop_image(&self, file: &dyn SnapshotFile) -> io::Result<()> {
        let mut sessions = Vec::new();
        let checkpoint = self.read_checkpoint(&mut open_state(file, &mut sessions)?)?;
        if checkpoint.has_image {
            let mut writer = self.setting().snapshots.create(file.meta())?;
            writer.write_all(&sessions)?;
            Checkpoint { has_image: false, ..checkpoint }.write(&mut writer)?;
            writer.finish()?;
        }
        Ok(())
    }

    /// Closes the store. A service that is stuck keeps it open, but can no longer commit.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        drop(self.changing.write());
        *lock(&self.earmark) = None;
        let Some((opened, _)) = lock(&self.current).take() else { return };
        (self.setting().release)();
        (0..CLOSE_CHECKS)
            .take_while(|_| Arc::strong_count(&opened) > 1)
            .for_each(|_| runtime::rest(CLOSE_INTERVAL));
        if Arc::strong_count(&opened) > 1 {
            crate::sometimes!("a service keeps a closed store open");
            opened.store.let_go();
        }
        if let Err(panic) = contain(|| drop(opened)) {
            tracing::warn!(panic, "a store has panicked while it was closed");
        }
    }
}

/// Some databases panic on a damaged page.
pub(super) fn without_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    contain(work).unwrap_or_else(|panic| Err(damaged(format!("its database has panicked: {panic}"))))
}

fn closed() -> io::Error {
    io::Error::other("the store is closed")
}

/// The store after one commit.
pub(crate) struct View {
    pub(super) inner: Box<dyn AnyView>,
    pub(crate) head: Head,
    live: Arc<LiveStore>,
    opened: Arc<Opened>,
}

/// The reason why a query has no answer.
pub(crate) enum Unanswered {
    /// The service has failed. The text may contain user data.
    Failed(String),
    /// The query has exceeded a limit, or a read has failed.
    Aborted(io::Error),
    /// Nobody waits for the answer any more.
    Interrupted,
    /// This replica's store is damaged, so another replica must answer.
    Damage,
}

impl View {
    /// Like [`Machine::query`](crate::service::machine::Machine::query).
    pub(crate) fn query(
        &mut self,
        context: &Context,
        query: &[u8],
        answers: &mut BytesMut,
    ) -> Result<(), Unanswered> {
        #[cfg(madsim)]
        if let Some(observer) = self.live.observer.get() {
            observer.on_query(context, query);
        }
        let start = answers.len();
        self.guarded(context, |view| view.query(context, query, answers))
            .inspect_err(|_| answers.truncate(start))
    }

    /// Calls `look` with the [`Store::View`](super::Store::View), under the same limits as a query.
    pub(crate) fn look(&mut self, context: &Context, look: impl FnOnce(&dyn Any)) -> Result<(), Unanswered> {
        self.guarded(context, |view| {
            view.begin_query(context)?;
            let looked = catch_unwind(AssertUnwindSafe(|| look(view.typed())));
            // The store knows of damage even if `look` has ignored it.
            view.end_query()?;
            looked.unwrap_or_else(|panic| resume_unwind(panic));
            Ok(())
        })
    }

    /// Runs the user's code on the view, and tells its failures from those of the store.
    fn guarded(
        &mut self,
        context: &Context,
        read: impl FnOnce(&mut dyn AnyView) -> Result<(), Failure>,
    ) -> Result<(), Unanswered> {
        let is_interrupted = || context.allowance().is_some_and(|allowance| allowance.is_interrupted());
        if is_interrupted() {
            return Err(Unanswered::Interrupted);
        }
        let reason = match contain(|| read(&mut *self.inner)) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(Failure::Undecodable(error))) => Unanswered::Failed(error.to_string()),
            Ok(Err(Failure::Service(text))) => Unanswered::Failed(text),
            Ok(Err(Failure::Store(error))) if error.kind() == io::ErrorKind::InvalidData => {
                self.live.report(&self.opened, &error, Extent::Reads);
                Unanswered::Damage
            }
            Ok(Err(Failure::Store(_))) if is_interrupted() => Unanswered::Interrupted,
            // A query changes nothing. If the disk has really failed, the next write will show that.
            Ok(Err(Failure::Store(error))) => Unanswered::Aborted(error),
            Err(panic) => {
                self.live.doubt();
                Unanswered::Failed(panic)
            }
        };
        Err(reason)
    }

    pub(crate) fn describe(self, out: &mut dyn Write) -> io::Result<()> {
        without_panic(|| self.inner.describe(&mut UntilClosed(out, &self.live)))
            .inspect_err(|error| self.live.report(&self.opened, error, Extent::Reads))
    }

    pub(crate) fn export(self, out: &mut dyn Write) -> io::Result<()> {
        let copy_bytes = self.live.copy_bytes();
        self.export_for(Purpose::Copy, copy_bytes, out, |view, out| view.export(out))
    }

    /// `copy_bytes` is the room that the export takes on this node's disk.
    fn export_for(
        self,
        purpose: Purpose,
        copy_bytes: u64,
        out: &mut dyn Write,
        export: fn(Box<dyn AnyView>, &mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let out = self.live.setting().room.reserve_for(purpose, copy_bytes)?.meter(out);
        self.live.exports.fetch_add(1, Ordering::Relaxed);
        let exported = without_panic(|| export(self.inner, &mut UntilClosed(out, &self.live)));
        self.live.exports.fetch_sub(1, Ordering::Relaxed);
        exported.inspect_err(|error| self.live.report(&self.opened, error, Extent::Reads))
    }

    /// Writes the state of an image whose checkpoint has this log index.
    pub(crate) fn write_image(self, index: u64, out: &mut dyn Write) -> io::Result<()> {
        self.write_image_for(Purpose::Copy, index, out)
    }

    /// Like [`View::write_image`]. An image that another replica needs may take more of the disk than a backup.
    pub(crate) fn write_image_for(self, purpose: Purpose, index: u64, out: &mut dyn Write) -> io::Result<()> {
        self.write_checkpoint(index, out)?;
        let copy_bytes = self.live.copy_bytes();
        self.export_for(purpose, copy_bytes, out, |view, out| view.export_to_disk(out))
    }

    /// Like [`View::write_image`], for a receiver that checks its import.
    pub(super) fn write_unchecked_image(self, index: u64, out: &mut dyn Write) -> io::Result<()> {
        self.write_checkpoint(index, out)?;
        // A stream writes no file here. But the store grows behind its view, so it must end before that costs a command.
        self.export_for(Purpose::Copy, 0, out, |view, out| view.export_unchecked(out))
    }

    fn write_checkpoint(&self, index: u64, out: &mut dyn Write) -> io::Result<()> {
        if !(self.head.outputs_after..=self.head.last.index).contains(&index) {
            return Err(io::Error::other(format!(
                "the store does not continue the checkpoint at log index {index}"
            )));
        }
        Checkpoint { format: self.live.service.format.to_owned(), index, head: self.head, has_image: true }
            .write(out)
    }
}

/// Ends a long copy when the store closes.
struct UntilClosed<'a, T>(T, &'a LiveStore);

impl<T: Read> Read for UntilClosed<'_, T> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.1.check_open().and_then(|()| self.0.read(bytes))
    }
}

impl<T: Write> Write for UntilClosed<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // An error of the destination must not look like damage in the store.
        let own = |error: io::Error| {
            if error.kind() == io::ErrorKind::InvalidData { io::Error::other(error) } else { error }
        };
        self.1.check_open().and_then(|()| self.0.write(bytes).map_err(own))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
