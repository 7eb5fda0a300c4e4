//! What a replica does beside its thread if its state is [on disk](crate::service::on_disk): syncs and images.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;

use super::pace::Paced;
use super::{JobSize, Replica};
use crate::monitoring::metrics;
use crate::ports::room::Purpose;
use crate::ports::runtime::{self, Worker};
use crate::ports::snapshot_store::{SnapshotFile, SnapshotMeta, write_sessions};
use crate::service::on_disk::healing::Wanted;
use crate::service::on_disk::live::{LiveStore, View};

/// A store is synced this long after a commit. A restart applies again what was not synced.
const SYNC_DELAY: Duration = Duration::from_secs(1);

/// The same during an export. Its view keeps the store from reusing pages, so far more of them wait for each sync.
const SYNC_DELAY_IN_EXPORT: Duration = Duration::from_millis(100);

/// Under load, an image rests this many times as long as it works. That is less than a snapshot does, because a store grows while a view
/// is open.
const IMAGE_REST_FACTOR: u32 = 1;

impl Replica {
    /// `None` if the state is in memory.
    pub(crate) fn store(&self) -> Option<&Arc<LiveStore>> {
        self.store.as_ref()
    }

    /// Makes the replica's thread ask for an image in place of its damaged store, and wait for it.
    pub(crate) async fn plead_for_image(&self) {
        let _whole = self.whole_entries.lock().await;
        let pleading = self.run(JobSize::Large, |machine, applying| {
            let context = applying.context();
            let index = context.index();
            if let Some(store) = machine.store().filter(|store| store.damage().is_some()) {
                store.plead(Wanted {
                    applied: index,
                    index,
                    version: context.version(),
                    is_within_entry: false,
                });
            }
        });
        drop(pleading.await);
    }

    /// Syncs and measures the store after its commits, until that stops the replica.
    pub(crate) async fn keep_syncing(self: Arc<Self>, store: Arc<LiveStore>) {
        let size = StoreSize(&self, &store);
        loop {
            let (measured, synced) = (store.clone(), store.clone());
            if let (Ok(bytes), Ok(unused)) =
                runtime::blocking(move || (measured.bytes(), measured.unused_bytes())).await
            {
                size.set(bytes, unused);
            }
            store.committed.notified().await;
            runtime::sleep(if store.is_exporting() { SYNC_DELAY_IN_EXPORT } else { SYNC_DELAY }).await;
            if runtime::blocking(move || synced.sync()).await.is_err() && self.has_stopped() {
                return;
            }
        }
    }

    /// Adds an image of the store to a checkpoint. The snapshot of a state in memory is whole already.
    pub(crate) async fn complete(
        self: &Arc<Self>,
        file: Arc<dyn SnapshotFile>,
    ) -> io::Result<Arc<dyn SnapshotFile>> {
        let Some(store) = self.store().cloned() else { return Ok(file) };
        self.write_image(file.meta().clone(), move |out| {
            io::copy(&mut file.open()?.take(file.meta().sessions_bytes), out)?;
            store.view()?.write_image_for(Purpose::Upkeep, file.meta().numbering.last_index, out)
        })
        .await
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
        let view = runtime::blocking(move || store.view()).await?;
        Ok((view.head.last.index, self.copy_slowly(out, move |out| copy(view, out)).await?))
    }

    /// Fills `out` on a thread of its own, which gives way to the commands. The copy ends if the future is dropped.
    async fn copy_slowly<W: Write + Send + 'static>(
        self: &Arc<Self>,
        mut out: W,
        copy: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> io::Result<W> {
        let ((done, copied), replica) = (oneshot::channel(), Arc::downgrade(self));
        let worker = Worker::try_start("lovebird-snapshot")?;
        worker.submit(move || {
            let reached = || replica.upgrade().map_or(0, |replica| replica.reached());
            let result =
                copy(&mut Paced::new(WhileAwaited(&mut out, &done), &reached).resting(IMAGE_REST_FACTOR));
            drop(done.send(result.and_then(|()| out.flush()).map(|()| out)));
        });
        copied.await.map_err(io::Error::other)?
    }
}

/// A group's part in the size of all stores of its node.
struct StoreSize<'a>(&'a Replica, &'a LiveStore);

impl StoreSize<'_> {
    fn set(&self, bytes: u64, unused_bytes: u64) {
        self.1.setting().room.set_reusable_bytes(self.0.group, unused_bytes);
        let before = self.0.telemetry().store_bytes.swap(bytes, Ordering::Relaxed);
        self.0.telemetry().labels.gauge(metrics::STORE_BYTES).increment(bytes as f64 - before as f64);
    }
}

impl Drop for StoreSize<'_> {
    fn drop(&mut self) {
        self.set(0, 0);
    }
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
