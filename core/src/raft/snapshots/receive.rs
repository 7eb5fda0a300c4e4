//! Receives a snapshot from the leader.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::images::STREAMED;
use super::provenance::Provenance;
use crate::monitoring::troubles::Trouble;
use crate::peers::shortage::REFUSAL_LIFETIME;
use crate::ports::log_store::Vote;
use crate::ports::runtime::{self, Worker};
use crate::ports::snapshot_store::{SnapshotFile, SnapshotReceiver, SnapshotStore};
use crate::ports::transport::{
    Replies, SnapshotChunk, SnapshotOffer, SnapshotReply, TransportError, TransportResult,
};
use crate::raft::Consensus;
use crate::service::on_disk::live::LiveStore;
use crate::service::on_disk::pace::Slice;
use crate::service::on_disk::pipe;
use crate::service::panics::contain;

/// While a follower verifies and restores a snapshot, it tells the leader at this interval that the work continues.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

const INCOMPLETE: &str = "the transfer ended before the snapshot was complete";
const SUPERSEDED: &str = "a later transfer has begun";
const NO_ROOM: &str = "the disk has no room for the leader's snapshot";

type ReplySender = mpsc::Sender<TransportResult<SnapshotReply>>;

/// The reason why a transfer has ended early.
enum Failure {
    /// This node cannot store the snapshot.
    Storage(io::Error),
    Transfer(TransportError),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Storage(error)
    }
}

impl From<TransportError> for Failure {
    fn from(error: TransportError) -> Failure {
        Failure::Transfer(error)
    }
}

impl Failure {
    fn refused(reason: &str) -> Failure {
        Failure::Transfer(TransportError::refusal(reason))
    }

    fn is_lack_of_room(&self) -> bool {
        matches!(self, Failure::Storage(error) if error.kind() == io::ErrorKind::StorageFull)
    }

    /// What the leader is told.
    fn into_reply(self) -> TransportError {
        let lacks_room = self.is_lack_of_room();
        match self {
            Failure::Storage(error) if lacks_room => TransportError::no_room(NO_ROOM, &error),
            Failure::Storage(error) => TransportError::refused("the snapshot cannot be stored", &error),
            Failure::Transfer(error) => error,
        }
    }
}

/// Receives snapshots from a leader, one at a time. A new transfer cancels the current one.
pub(crate) struct SnapshotInstaller {
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    pub(crate) provenance: Provenance,
    pub(crate) transfers: AtomicU64,
}

impl SnapshotInstaller {
    /// Receives one transfer. Sends replies while the transfer is in progress.
    pub(crate) fn receive(
        self: &Arc<Self>,
        consensus: Consensus,
        offer: SnapshotOffer,
        chunks: BoxStream<'static, SnapshotChunk>,
    ) -> Replies<SnapshotReply> {
        let (replies, outgoing) = mpsc::channel(4);
        let this = self.clone();
        runtime::spawn(async move {
            let result = this.take(&consensus, offer, chunks, &replies).await;
            this.note_room(&result);
            if let Err(error) = result.map_err(Failure::into_reply) {
                crate::throttled!(warn, snapshot = %offer.id.last, %error, "could not receive a snapshot");
                let _ = replies.send(Err(error)).await;
            }
        });
        ReceiverStream::new(outgoing).boxed()
    }

    /// A disk may have room for commands, and still none for a large snapshot. The node would then seem only to be behind.
    fn note_room(&self, result: &Result<(), Failure>) {
        let telemetry = self.provenance.replica.telemetry();
        match result {
            Ok(()) => telemetry.end_alarm(NO_ROOM),
            Err(failure) if failure.is_lack_of_room() => {
                // The outdated store may be what takes the room.
                if let Some(store) = self.provenance.replica.store() {
                    store.wake_healer();
                }
                let text = format!("{NO_ROOM}, so this node cannot catch up: free some space");
                // The program's subscriber may panic. The monitor reports that.
                let _ =
                    contain(|| telemetry.raise(Trouble::NoRoomForSnapshot, NO_ROOM, text, REFUSAL_LIFETIME));
            }
            Err(_) => {}
        }
    }

    /// This replica's newest file, if it makes the offered image needless. That happens when a connection breaks during an import.
    async fn in_place_of(&self, offer: SnapshotOffer) -> Option<Arc<dyn SnapshotFile>> {
        let (replica, snapshots) = (&self.provenance.replica, self.snapshots.clone());
        replica.store()?;
        let own = runtime::blocking(move || snapshots.latest()).await.ok()??;
        let (last, offered) = (own.id().last, offer.id.last);
        (last == offered || Some(last.max(offered)) <= replica.position().last).then_some(own)
    }

    async fn take(
        self: &Arc<Self>,
        consensus: &Consensus,
        offer: SnapshotOffer,
        mut chunks: BoxStream<'static, SnapshotChunk>,
        replies: &ReplySender,
    ) -> Result<(), Failure> {
        // Consensus checks the vote only after the file is stored. That is too late: the node would use the file at its next start.
        if let Some(own) = consensus.overruling_vote(offer.vote) {
            return send_done(replies, own).await;
        }
        // A store that has arrived during a change of the leader would take the room that this offer needs.
        if let Some(store) = self.provenance.replica.store().cloned()
            && let Some(earlier) = runtime::blocking(move || store.uninstalled_checkpoint()).await
        {
            consensus.install(offer.vote, earlier).await.map_err(TransportError::refusal)?;
        }
        if let Some(own) = self.in_place_of(offer).await {
            let vote = consensus.install(offer.vote, own).await.map_err(TransportError::refusal)?;
            return send_done(replies, vote).await;
        }
        if let Some(store) = self.provenance.replica.store().filter(|_| offer.id.length == STREAMED) {
            return self.take_streamed(store.clone(), consensus, offer, chunks, replies).await;
        }
        let turn = self.transfers.fetch_add(1, Ordering::SeqCst) + 1;
        let snapshots = self.snapshots.clone();
        let mut receiver = runtime::blocking(move || snapshots.receive(offer.id)).await?;
        send_reply(replies, SnapshotReply::Received(receiver.offset())).await?;
        while receiver.offset() < offer.id.length {
            let Some(chunk) = chunks.next().await else {
                crate::sometimes!("a snapshot transfer ends before the snapshot does");
                return Err(Failure::refused(INCOMPLETE));
            };
            if self.transfers.load(Ordering::SeqCst) != turn {
                crate::sometimes!("a snapshot transfer is superseded by a later one");
                return Err(Failure::refused(SUPERSEDED));
            }
            let slice = Slice::begin(&self.provenance.replica.telemetry().load);
            receiver = write(receiver, chunk).await?;
            if let Some(rest) = slice.due_rest() {
                runtime::sleep(rest).await;
            }
            send_reply(replies, SnapshotReply::Received(receiver.offset())).await?;
        }
        let finishing = async {
            let verify =
                move || receiver.read_back().map(|file| (receiver, file.meta().numbering.last_index));
            let (receiver, index) = runtime::blocking(verify).await?;
            // The note comes first, because a visible file is used at the next start.
            self.provenance.note_received(index).await?;
            let file = runtime::blocking(move || receiver.finish()).await?;
            install(consensus, offer.vote, file).await
        };
        let vote = with_reports(finishing, offer.id.length, replies).await??;
        send_done(replies, vote).await
    }

    /// Passes the chunks to an import on another thread. The replica keeps its old store until consensus installs the new one,
    /// unless that has had to make room.
    async fn take_streamed(
        self: &Arc<Self>,
        store: Arc<LiveStore>,
        consensus: &Consensus,
        offer: SnapshotOffer,
        chunks: BoxStream<'static, SnapshotChunk>,
        replies: &ReplySender,
    ) -> Result<(), Failure> {
        let turn = self.transfers.fetch_add(1, Ordering::SeqCst) + 1;
        let (queue, queued) = pipe::queue();
        let (done, imported) = oneshot::channel();
        let this = self.clone();
        let import = move || {
            let is_wanted = || match this.transfers.load(Ordering::SeqCst) == turn && !done.is_closed() {
                true => Ok(()),
                false => Err(io::Error::other(SUPERSEDED)),
            };
            let result = store.import_stream(offer.id.last, None, queued, &is_wanted);
            drop(done.send(result));
        };
        let worker = Worker::try_start("lovebird-snapshot")?;
        let received = if runtime::jobs_run_beside_tasks() {
            worker.submit(import);
            forward(chunks, queue, replies).await?
        } else {
            forward(chunks, queue, replies).await.inspect(|_| worker.submit(import))?
        };
        let imported = with_reports(imported, received, replies).await?;
        let imported = imported.map_err(io::Error::other).flatten().map_err(|error| match error.kind() {
            io::ErrorKind::ConnectionAborted => Failure::refused(INCOMPLETE),
            _ => Failure::Storage(error),
        })?;
        tracing::info!(snapshot = %offer.id.last, bytes = received, "has received a store as a stream");
        if let Some(own) = consensus.overruling_vote(offer.vote) {
            runtime::blocking(|| drop(imported)).await;
            return send_done(replies, own).await;
        }

        let mut finishing = pin!(async {
            // The note comes first, because a visible checkpoint is used at the next start.
            let noted = self.provenance.note_received(imported.index()).await;
            let publish = move || noted.and_then(|()| imported.publish_checkpoint());
            let file = runtime::blocking(publish).await?;
            install(consensus, offer.vote, file).await
        });
        let vote = match with_reports(&mut finishing, received, replies).await {
            Ok(vote) => vote?,
            // The leader no longer listens, but all the work is done.
            Err(_) => finishing.await?,
        };
        send_done(replies, vote).await
    }
}

async fn install(consensus: &Consensus, vote: Vote, file: Arc<dyn SnapshotFile>) -> Result<Vote, Failure> {
    crate::sometimes!("a received snapshot is durable, but not installed yet");
    let own = consensus.install(vote, file).await.map_err(TransportError::refusal)?;
    crate::sometimes!("a snapshot is installed from a leader");
    Ok(own)
}

/// Fills the queue until the chunks or the import end. Returns the number of received bytes.
async fn forward(
    chunks: BoxStream<'static, SnapshotChunk>,
    queue: mpsc::Sender<Bytes>,
    replies: &ReplySender,
) -> TransportResult<u64> {
    let mut chunks = pin!(chunks.take_until(queue.closed()));
    let mut received = 0;
    loop {
        send_reply(replies, SnapshotReply::Received(received)).await?;
        let Some(chunk) = chunks.next().await else { return Ok(received) };
        check_offset(&chunk, received)?;
        let bytes = chunk.bytes.len() as u64;
        // If the import has ended, its result says why.
        drop(with_reports(queue.send(chunk.bytes), received, replies).await?);
        received += bytes;
    }
}

/// Repeats the last reply during `work`, so that the leader does not time out. Fails if the leader no longer listens.
async fn with_reports<T>(
    work: impl Future<Output = T>,
    received: u64,
    replies: &ReplySender,
) -> TransportResult<T> {
    let mut work = pin!(work);
    loop {
        match runtime::timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(result) => return Ok(result),
            Err(_) => send_reply(replies, SnapshotReply::Received(received)).await?,
        }
    }
}

fn check_offset(chunk: &SnapshotChunk, expected: u64) -> TransportResult<()> {
    if chunk.offset == expected {
        return Ok(());
    }
    let text = format!("expected the chunk at byte {expected}, received the one at byte {}", chunk.offset);
    Err(TransportError::Malformed(text))
}

async fn send_reply(replies: &ReplySender, reply: SnapshotReply) -> TransportResult<()> {
    let gone = |_| TransportError::refusal("the sender has closed the stream");
    replies.send(Ok(reply)).await.map_err(gone)
}

async fn send_done(replies: &ReplySender, vote: Vote) -> Result<(), Failure> {
    Ok(send_reply(replies, SnapshotReply::Done(vote)).await?)
}

async fn write(
    mut receiver: Box<dyn SnapshotReceiver>,
    chunk: SnapshotChunk,
) -> Result<Box<dyn SnapshotReceiver>, Failure> {
    check_offset(&chunk, receiver.offset())?;
    Ok(runtime::blocking(move || receiver.write(&chunk.bytes).map(|()| receiver)).await?)
}
