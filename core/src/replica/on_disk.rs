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
use crate::service::on_disk::live::{LiveStore, View};
use crate::service::on_disk::pace::Yielding;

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
        let healing = self.run(JobSize::Large, move |machine, applying| {
            let Some(store) = machine.store().filter(|store| store.damage().is_some()).cloned() else {
                return Ok(());
            };
            let context = applying.context();
            let mut verdicts = verdicts_of(&*image)?;
            store.heal(&*image, context.index(), context.version())?;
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
        let Some(store) = self.store().cloned() else { return Ok(file) };
        let (view, verdicts) = self.view_with_verdicts(store).await?;
        let source = file.clone();
        let sessions = runtime::blocking(move || sessions_with(&*source, &verdicts)).await?;
        let meta = match &sessions {
            Some(changed) => SnapshotMeta { sessions_bytes: changed.len() as u64, ..file.meta().clone() },
            None => file.meta().clone(),
        };
        self.write_image(meta, move |out| {
            match sessions {
                Some(changed) => out.write_all(&changed)?,
                None => _ = io::copy(&mut file.open()?.take(file.meta().sessions_bytes), out)?,
            }
            view.write_image_for(Purpose::Upkeep, file.meta().numbering.last_index, out)
        })
        .await
    }

    /// A view of the store, and the skips that it reflects.
    async fn view_with_verdicts(&self, store: Arc<LiveStore>) -> io::Result<(View, Verdicts)> {
        loop {
            let verdicts = self.gate().verdicts();
            let store = store.clone();
            let view = runtime::blocking(move || store.view()).await?;
            if self.gate().skip_count() == verdicts.len() {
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

/// Encodes the sessions of a checkpoint with these verdicts. `None` if it has them already, which is the usual case.
fn sessions_with(checkpoint: &dyn SnapshotFile, verdicts: &Verdicts) -> io::Result<Option<Vec<u8>>> {
    if verdicts.is_empty() || verdicts_of(checkpoint)? == *verdicts {
        return Ok(None);
    }
    let mut sessions = read_sessions(checkpoint.meta(), &mut *checkpoint.open()?)?;
    sessions.skips = seal(verdicts);
    let mut encoded = Vec::new();
    write_sessions(checkpoint.meta(), &sessions, &mut encoded)?;
    Ok(Some(encoded))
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
