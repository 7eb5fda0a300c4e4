//! Implements openraft's state machine with a [`Replica`] and a [`SnapshotStore`].

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use futures_util::{Stream, StreamExt};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};

use super::log::LogAdapter;
use super::snapshots::closed;
use super::snapshots::images::Images;
use super::types::{Types, to_log_id, to_raft_meta, to_stored_membership};
use crate::format::entry::EntryId;
use crate::history::History;
use crate::planted::{self, Bug};
use crate::ports::log_store::LogStore;
use crate::ports::medium::ADVICE;
use crate::ports::past::Past;
use crate::ports::runtime;
use crate::ports::runtime::lock;
use crate::ports::snapshot_store::{SnapshotFile, SnapshotId, SnapshotMeta, SnapshotStore};
use crate::replica::{CommittedEntry, Replica};

/// Maximum number of entries that the adapter passes to the replica at a time.
const ENTRIES_AT_A_TIME: usize = 64;

/// A finished snapshot, in the form that openraft handles. The handle only refers to the snapshot file, so openraft never has the bytes in
/// memory.
pub(crate) type SnapshotHandle = Arc<dyn SnapshotFile>;

/// Gives the replica the interface that openraft expects. Clones share the same replica.
#[derive(Clone)]
pub(crate) struct MachineAdapter {
    pub(super) replica: Arc<Replica>,
    snapshots: Arc<dyn SnapshotStore>,
    log: Arc<dyn LogStore>,
    pub(super) reader: LogAdapter,
    /// Locked while a snapshot is checked. So if several callers report the same damaged snapshot, the node replaces this snapshot only
    /// once.
    checking: Arc<tokio::sync::Mutex<()>>,
    /// A snapshot that this node has written or fetched, but has not reported to openraft yet.
    written: Arc<Mutex<Option<SnapshotHandle>>>,
    /// Set after the start. Until then, openraft asks for the snapshot that it will restore. Afterwards, it asks for one to send.
    pub(super) history: Arc<OnceLock<Arc<History>>>,
    /// A held snapshot that has turned out to be damaged.
    damaged: Arc<Mutex<Option<EntryId>>>,
    pub(super) images: Arc<Images>,
}

impl MachineAdapter {
    pub(crate) fn new(replica: Arc<Replica>, snapshots: Arc<dyn SnapshotStore>, reader: LogAdapter) -> Self {
        let (checking, written, history, damaged, images) = Default::default();
        let log = reader.log.clone();
        MachineAdapter { replica, snapshots, log, reader, checking, written, history, damaged, images }
    }

    /// The snapshots of the history, oldest first. A follower gets the first one that opens, and the log after it.
    /// Otherwise their records would be lost once all disks had been replaced, or all replicas had moved.
    fn held(&self) -> Vec<EntryId> {
        let Some(history) = self.history.get() else { return Vec::new() };
        let Some(oldest) = history.keeper.promised().and_then(|base| base.last) else { return Vec::new() };
        // The image of a store must have all outputs after its checkpoint.
        let (all, first, damaged) =
            (self.snapshots.list(), history.past.outputs_after(), *lock(&self.damaged));
        all.iter()
            .filter(|base| base.index >= first)
            .filter_map(|base| base.last)
            .filter(|last| *last >= oldest && Some(*last) > damaged)
            .collect()
    }

    /// Opens a snapshot that openraft has chosen for a follower.
    pub(super) async fn reopen(&self, id: SnapshotId) -> io::Result<SnapshotHandle> {
        if let Some(kept) = self.images.checkpoint().filter(|kept| kept.id() == id) {
            return Ok(kept);
        }
        let snapshots = self.snapshots.clone();
        runtime::blocking(move || closed::reopen(&*snapshots, id)).await
    }

    /// Checks the newest snapshot, and replaces it with a new one if the file is damaged. Called when a reader or a follower could not use
    /// the snapshot.
    pub(super) async fn replace_damaged_snapshot(&self) {
        let _checking = self.checking.lock().await;
        let newest = self.snapshots.list().last().and_then(|newest| newest.last);
        if let Some(last) = self.held().first().copied().filter(|last| Some(*last) != newest) {
            let snapshots = self.snapshots.clone();
            let check = move || io::copy(&mut snapshots.open(last)?.open()?, &mut io::sink());
            if let Err(error) = runtime::blocking(check).await {
                crate::throttled!(error, %error, "a snapshot that feeds or a retention need cannot be read: check this disk. Followers get a later one");
                *lock(&self.damaged) = Some(last);
            }
        }
        let snapshots = self.snapshots.clone();
        let check = move || match snapshots.latest()? {
            Some(newest) => io::copy(&mut newest.open()?, &mut io::sink()).map(drop),
            None => Ok(()),
        };
        let Err(damage) = runtime::blocking(check).await else { return };
        crate::sometimes!("a damaged snapshot is replaced by a new one");
        crate::throttled!(error, error = %damage, "the newest snapshot is damaged: check this disk. The node takes a new one");
        if let Err(error) = self.write_snapshot().await {
            crate::throttled!(error, %error, "could not take a new snapshot to replace the damaged one");
        }
    }

    /// Writes a snapshot of the current state.
    ///
    /// # Errors
    /// Fails if [`Replica::capture`], the user's code or the disk fails. The node can continue.
    pub(super) async fn write_snapshot(&self) -> io::Result<SnapshotHandle> {
        let _no_rebuild = self.replica.rebuilding.read().await;
        let began = runtime::Instant::now();
        let mut captured = self.replica.capture().await?;
        if planted::is(Bug::ApplyTwiceAfterRestart) {
            self.predate(&mut captured.meta);
        }
        let (snapshots, applied) = (self.snapshots.clone(), captured.applied);
        // Do not use `runtime::blocking` here. Writing a deeply nested state needs the large stack of a worker thread.
        let (done, written) = tokio::sync::oneshot::channel();
        let writer = runtime::Worker::try_start("lovebird-snapshot")?;
        let replica = Arc::downgrade(&self.replica);
        let reached = move || replica.upgrade().map_or(0, |replica| replica.reached());
        writer.submit(move || drop(done.send(captured.write(&*snapshots, &reached))));
        let file = written.await.map_err(io::Error::other)??;
        crate::sometimes!("a new snapshot is durable, but consensus does not know it yet");
        let index = file.meta().numbering.last_index;
        self.replica.snapshot_taken(index, applied);
        self.replica.telemetry().snapshot_written(
            index,
            file.id().length,
            began.until(runtime::Instant::now()),
        );
        Ok(file)
    }

    /// The snapshot that openraft gets the next time it asks for a new snapshot. This replica must have applied all its entries.
    /// The newest snapshot file may be a different one: a leader may have sent it, and the replica may not have restored it yet.
    pub(super) fn written(&self) -> MutexGuard<'_, Option<SnapshotHandle>> {
        lock(&self.written)
    }

    /// A planted bug: changes the snapshot's metadata, so that the snapshot seems to end one entry earlier than it does.
    fn predate(&self, meta: &mut SnapshotMeta) {
        let Some(raft_index) = meta.last.1.checked_sub(1) else { return };
        let before =
            self.log.read(raft_index..raft_index + 1, 0).ok().and_then(|held| Some(held.first()?.id()));
        if let (Some(before), Some(numbering)) = (before, self.log.numbering_at(raft_index)) {
            meta.last = (before.term, before.raft_index);
            meta.numbering = numbering;
        }
    }
}

impl RaftStateMachine<Types> for MachineAdapter {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>), io::Error> {
        let position = self.replica.position();
        let membership = to_stored_membership(position.membership_at, &position.membership);
        Ok((position.last.map(to_log_id), membership))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(ENTRIES_AT_A_TIME);
        while let Some(chunk) = chunks.next().await {
            let (mut waiting, responders): (Vec<_>, Vec<_>) = chunk.into_iter().collect::<io::Result<_>>()?;
            if let Some((unsynced, last)) = self.reader.unsynced.as_ref().zip(waiting.last()) {
                unsynced.wait_for(last.index()).await;
                self.log.failure().map_or(Ok(()), |failure| Err(io::Error::other(failure)))?;
            }
            let mut responders = VecDeque::from(responders);
            while !waiting.is_empty() {
                let whole = self.reader.take_whole(&mut waiting).await?.into_iter().zip(&responders);
                let entries: Vec<_> = whole
                    .map(|(entry, responder)| CommittedEntry {
                        entry: entry.into_entry(),
                        is_awaited: responder.is_some(),
                    })
                    .collect();
                let mut responders = responders.drain(..entries.len());
                let tell = |applied| {
                    // Without a result, the caller hears that the outcome is unknown, and asks again.
                    if let (Some(Some(responder)), Some(applied)) = (responders.next(), applied) {
                        responder.send(applied);
                    }
                };
                self.replica.apply(entries, tell).await.map_err(io::Error::other)?;
            }
        }
        Ok(())
    }

    /// [`Consensus::register_snapshot`](super::Consensus::register_snapshot) makes openraft call this function with `force` set to `false`.
    /// In this case, openraft gets the snapshot that this node has already written.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        match force {
            true => Some(self.get_snapshot_builder().await),
            false => self.written().take().map(|file| SnapshotBuilder(Some(Ok(file)))),
        }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder(Some(self.write_snapshot().await))
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<Types>,
        snapshot: SnapshotHandle,
    ) -> Result<(), io::Error> {
        let meta = snapshot.meta();
        // After this call, openraft tells the log to purge the entries that the snapshot covers. Before this purge, the log must get the
        // snapshot's numbering: the log index, log time and fence at the end of the snapshot.
        self.log.install(meta.last_entry(), meta.numbering)?;
        let Err(error) = self.replica.install(snapshot.clone()).await else {
            if self.replica.store().is_some() {
                // The image has lost its name, so closing it frees its room. That takes time.
                runtime::blocking(|| drop(snapshot)).await;
            }
            return Ok(());
        };
        // A file that matches its checksums needs another build, not a repair.
        let error = match runtime::blocking(move || io::copy(&mut snapshot.open()?, &mut io::sink())).await {
            Ok(_) => io::Error::other(format!("the state machine cannot read its snapshot: {error}")),
            Err(damage) => io::Error::new(io::ErrorKind::InvalidData, format!("{damage}. {ADVICE}")),
        };
        self.reader.failed_reads.note(&error);
        Err(error)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, SnapshotHandle>>, io::Error> {
        if let Some(kept) =
            self.images.checkpoint().filter(|kept| Some(kept.id().last) >= self.log.state().purged)
        {
            return Ok(Some(to_raft_snapshot(kept)));
        }
        let (snapshots, held, is_for_sending) =
            (self.snapshots.clone(), self.held(), self.history.get().is_some());
        let open = move || {
            let file = match held.into_iter().find_map(|last| snapshots.open(last).ok()) {
                None => snapshots.latest()?,
                held => held,
            };
            io::Result::Ok(
                file.map(|file| if is_for_sending { closed::close(snapshots, &*file) } else { file }),
            )
        };
        let mut file = runtime::blocking(open).await;
        if file.is_err() && is_for_sending {
            file = self.write_snapshot().await.map(Some);
        }
        Ok(file.inspect_err(|error| self.reader.failed_reads.note(error))?.map(to_raft_snapshot))
    }
}

pub(crate) fn to_raft_snapshot(snapshot: SnapshotHandle) -> SnapshotOf<Types, SnapshotHandle> {
    SnapshotOf::<Types, SnapshotHandle> { meta: to_raft_meta(snapshot.meta()), snapshot }
}

/// A snapshot that is already written. openraft only registers it.
pub(crate) struct SnapshotBuilder(Option<io::Result<SnapshotHandle>>);

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, SnapshotHandle>, io::Error> {
        let written =
            self.0.take().unwrap_or_else(|| Err(io::Error::other("the snapshot was already built")));
        written.map(to_raft_snapshot)
    }
}
