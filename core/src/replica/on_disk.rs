//! What a replica does beside its thread if its state is [on disk](crate::service::on_disk): images and other copies.

use std::io::{self, Read, Write};
use std::sync::Arc;

use tokio::sync::oneshot;

use super::interpreter::Interpreter;
use super::state::verdicts_in;
use super::{JobSize, Position, Replica, lock};
use crate::error::Stopped;
use crate::format::skip::{Verdicts, seal};
use crate::ports::room::Purpose;
use crate::ports::runtime::{self, Worker};
use crate::ports::snapshot_store::{
    SnapshotFile, SnapshotMeta, read_sessions, read_sessions_without_keys, write_sessions,
};
use crate::service::on_disk::deletion::OldStore;
use crate::service::on_disk::live::{LiveStore, View};
use crate::service::on_disk::pace::Yielding;
use crate::service::on_disk::streamed::{Imported, Original};

impl Replica {
    /// `None` if the state is in memory.
    pub(crate) fn store(&self) -> Option<&Arc<LiveStore>> {
        self.store.as_ref()
    }

    /// Stops applying records, so that a borrowed image cannot fall behind. Returns the raft index that it must cover.
    pub(crate) async fn pause_for_image(&self, store: &LiveStore) -> Result<u64, Stopped> {
        store.pause();
        self.run(JobSize::Large, |_, applying| {
            let applied = lock(&applying.position).last.map_or(0, |last| last.raft_index);
            applied + u64::from(lock(&applying.begun).is_some())
        })
        .await
    }

    /// Imports an image in place of the damaged store. A leader's snapshot may have replaced that meanwhile.
    pub(crate) async fn heal(&self, image: Arc<dyn SnapshotFile>) -> io::Result<()> {
        self.heal_by(move |store, index, version| {
            let verdicts = verdicts_of(&*image)?;
            store.heal(&*image, index, version).map(|()| verdicts)
        })
        .await
    }

    /// Like [`Replica::heal`], with the store of a streamed image, and the skips that it reflects.
    pub(crate) async fn heal_with_stream(&self, imported: Imported, verdicts: Verdicts) -> io::Result<()> {
        self.heal_by(move |_, index, version| imported.heal(index, version).map(|()| verdicts)).await
    }

    /// `replace` gets the replica's log index and the version of its service, and returns the skips that the new store reflects.
    async fn heal_by(
        &self,
        replace: impl FnOnce(&LiveStore, u64, u32) -> io::Result<Verdicts> + Send + 'static,
    ) -> io::Result<()> {
        let healing = self.run(JobSize::Large, move |machine, applying| {
            let Some(store) = machine.store().filter(|store| store.damage().is_some()).cloned() else {
                return Ok(());
            };
            let context = applying.context();
            let mut verdicts = replace(&store, context.index(), context.version())?;
            // The replica repeats the records that the image has beyond it, and so also their skips.
            verdicts.retain(|record, _| record.index > context.index());
            applying.gate.change_ledger(|ledger| ledger.verdicts.extend(verdicts))?;
            machine.roll_back(context.index());
            let Position { numbering, version_entry, .. } = *lock(&applying.position);
            applying.update_next_wake(&Interpreter::after(numbering, version_entry), machine.as_ref());
            Ok(())
        });
        healing.await.map_err(io::Error::other)?
    }

    /// Deletes the store of a replica that [pauses](Replica::pause_for_image). The pause then lasts until it has another store.
    pub(crate) async fn delete_store(&self, old: OldStore, needed_bytes: u64) -> io::Result<()> {
        let store = self.store().ok_or_else(in_memory)?.clone();
        self.run(JobSize::Large, move |_, _| store.delete(&old, needed_bytes))
            .await
            .map_err(io::Error::other)?
    }

    /// Ends [`Replica::pause_for_image`].
    pub(crate) fn resume(&self, store: &LiveStore) {
        store.resume();
        self.gate().changes.raise();
    }

    /// Adds an image of the store to a checkpoint. The snapshot of a state in memory is whole already.
    pub(crate) async fn complete(
        self: &Arc<Self>,
        file: Arc<dyn SnapshotFile>,
    ) -> io::Result<Arc<dyn SnapshotFile>> {
        if self.store().is_none() {
            return Ok(file);
        }
        let Original { meta, mut sessions, view } = self.original_of(file).await?;
        let index = meta.numbering.last_index;
        self.write_image(meta, move |out| {
            io::copy(&mut sessions, out)?;
            view.write_image_for(Purpose::Upkeep, index, out)
        })
        .await
    }

    /// What another replica gets for one of this replica's checkpoints. The store has gone on since the checkpoint, so
    /// its image carries the later skips, too.
    pub(crate) async fn original_of(&self, checkpoint: Arc<dyn SnapshotFile>) -> io::Result<Original> {
        let (view, verdicts) = self.view_with_verdicts().await?;
        runtime::blocking(move || {
            let mut meta = checkpoint.meta().clone();
            let mut content = checkpoint.open()?;
            if verdicts.is_empty() || verdicts_of(&*checkpoint)? == verdicts {
                let sessions = Box::new(content.take(meta.sessions_bytes));
                return Ok(Original { meta, sessions, view });
            }
            crate::sometimes!("an image carries a later skip than its checkpoint");
            let mut sessions = read_sessions(&meta, &mut *content)?;
            sessions.skips = seal(&verdicts);
            let mut encoded = Vec::new();
            meta.sessions_bytes = write_sessions(&meta, &sessions, &mut encoded)?;
            Ok(Original { meta, sessions: Box::new(io::Cursor::new(encoded)), view })
        })
        .await
    }

    /// A view of the store, and the skips that it reflects.
    async fn view_with_verdicts(&self) -> io::Result<(View, Verdicts)> {
        loop {
            let count = self.gate().skip_count();
            let verdicts = self.gate().shared_verdicts();
            let store = self.store().ok_or_else(in_memory)?.clone();
            let view = runtime::blocking(move || store.view()).await?;
            if self.gate().skip_count() == count {
                return Ok((view, verdicts));
            }
        }
    }

    /// An image whose store ends exactly at its checkpoint. A backup needs that, because it has no log.
    pub(crate) async fn exact_image(self: &Arc<Self>) -> io::Result<Arc<dyn SnapshotFile>> {
        let captured = self.capture_with(true).await?;
        let sessions = captured.sessions.only_for_writing();
        let state = captured.state;
        let meta = captured.meta;
        let (meta, sessions) = runtime::blocking(move || {
            let sessions_bytes = write_sessions(&meta, &sessions, &mut io::sink())?;
            io::Result::Ok((SnapshotMeta { sessions_bytes, ..meta }, sessions))
        })
        .await?;
        self.write_image(meta.clone(), move |out| {
            write_sessions(&meta, &sessions, out)?;
            drop(sessions);
            state(out).map(drop)
        })
        .await
    }

    async fn write_image(
        self: &Arc<Self>,
        meta: SnapshotMeta,
        content: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Arc<dyn SnapshotFile>> {
        let snapshots = self.store().ok_or_else(in_memory)?.setting().snapshots.clone();
        let writer = runtime::blocking(move || snapshots.create(&meta)).await?;
        let writer = self.copy_slowly(writer, content).await?;
        runtime::blocking(|| writer.finish_unlisted()).await
    }

    /// Writes a view of the store to `out`. Returns its log index.
    pub(crate) async fn copy_view<W: Write + Send + 'static>(
        self: &Arc<Self>,
        out: W,
        copy: fn(View, &mut dyn Write) -> io::Result<()>,
    ) -> io::Result<(u64, W)> {
        let store = self.store().ok_or_else(in_memory)?.clone();
        self.committed_context(&store, 0).await.map_err(io::Error::other)?;
        let view = runtime::blocking(move || store.view()).await?;
        Ok((view.head.last.index, self.copy_slowly(out, move |out| copy(view, out)).await?))
    }

    /// Fills `out` on a thread of its own, which gives way to the commands. The copy ends if the future is dropped.
    async fn copy_slowly<W: Write + Send + 'static>(
        self: &Arc<Self>,
        mut out: W,
        copy: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> io::Result<W> {
        let (done, copied) = oneshot::channel();
        let load = self.telemetry().load.clone();
        let worker = Worker::try_start("lovebird-snapshot")?;
        worker.submit(move || {
            let result = copy(&mut Yielding::new(WhileAwaited(&mut out, &done), &load));
            drop(done.send(result.and_then(|()| out.flush()).map(|()| out)));
        });
        copied.await.map_err(io::Error::other)?
    }
}

fn verdicts_of(file: &dyn SnapshotFile) -> io::Result<Verdicts> {
    verdicts_in(&read_sessions_without_keys(file.meta(), &mut *file.open()?)?.skips)
}

fn in_memory() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "this group has its state in memory")
}

/// A writer that fails once nobody waits for the result.
struct WhileAwaited<'a, W, T>(W, &'a oneshot::Sender<T>);

impl<W: Write, T> Write for WhileAwaited<'_, W, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.1.is_closed() {
            Err(io::Error::other("nobody waits for the copy"))
        } else if bytes.is_empty() {
            Ok(0)
        } else {
            self.0.write(bytes)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
