//! Receives a snapshot from the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::provenance::Provenance;
use crate::ports::runtime;
use crate::ports::snapshot_store::{SnapshotFile, SnapshotReceiver, SnapshotStore};
use crate::ports::transport::{
    Replies, SnapshotChunk, SnapshotOffer, SnapshotReply, TransportError, TransportResult,
};
use crate::raft::Consensus;

/// While a follower verifies and restores a snapshot, it tells the leader at this interval that the work continues.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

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
            if let Err(error) = result {
                crate::throttled!(warn, snapshot = %offer.id.last, %error, "could not receive a snapshot");
                let _ = replies.send(Err(error)).await;
            }
        });
        ReceiverStream::new(outgoing).boxed()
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
        &self,
        consensus: &Consensus,
        offer: SnapshotOffer,
        mut chunks: BoxStream<'static, SnapshotChunk>,
        replies: &mpsc::Sender<TransportResult<SnapshotReply>>,
    ) -> TransportResult<()> {
        // Consensus checks the vote only after the file is stored. That is too late: the node would use the file at its next start.
        if let Some(own) = consensus.overruling_vote(offer.vote) {
            return send_reply(replies, SnapshotReply::Done(own)).await;
        }
        if let Some(own) = self.in_place_of(offer).await {
            let vote = consensus.install(offer.vote, own).await.map_err(TransportError::Refused)?;
            return send_reply(replies, SnapshotReply::Done(vote)).await;
        }
        let turn = self.transfers.fetch_add(1, Ordering::SeqCst) + 1;
        let snapshots = self.snapshots.clone();
        let mut receiver = runtime::blocking(move || snapshots.receive(offer.id)).await.map_err(storage)?;
        send_reply(replies, SnapshotReply::Received(receiver.offset())).await?;
        while receiver.offset() < offer.id.length {
            let Some(chunk) = chunks.next().await else {
                crate::sometimes!("a snapshot transfer ends before the snapshot does");
                return Err(TransportError::Refused(
                    "the transfer ended before the snapshot was complete".to_owned(),
                ));
            };
            if self.transfers.load(Ordering::SeqCst) != turn {
                crate::sometimes!("a snapshot transfer is superseded by a later one");
                return Err(TransportError::Refused("a later transfer has begun".to_owned()));
            }
            receiver = write(receiver, chunk).await?;
            send_reply(replies, SnapshotReply::Received(receiver.offset())).await?;
        }
        let finishing = async {
            let verify =
                move || receiver.read_back().map(|file| (receiver, file.meta().numbering.last_index));
            let (receiver, index) = runtime::blocking(verify).await.map_err(storage)?;
            // The note comes first, because a visible file is used at the next start.
            self.provenance.note_received(index).await.map_err(storage)?;
            let file = runtime::blocking(move || receiver.finish()).await.map_err(storage)?;
            crate::sometimes!("a received snapshot is durable, but not installed yet");
            consensus.install(offer.vote, file).await.map_err(TransportError::Refused)
        };
        let mut finishing = std::pin::pin!(finishing);
        let vote = loop {
            match runtime::timeout(PROGRESS_INTERVAL, &mut finishing).await {
                Ok(vote) => break vote?,
                // The snapshot is not installed yet. This reply only prevents a timeout at the leader.
                Err(_) => send_reply(replies, SnapshotReply::Received(offer.id.length)).await?,
            }
        };
        crate::sometimes!("a snapshot is installed from a leader");
        send_reply(replies, SnapshotReply::Done(vote)).await
    }
}

async fn send_reply(
    replies: &mpsc::Sender<TransportResult<SnapshotReply>>,
    reply: SnapshotReply,
) -> TransportResult<()> {
    let gone = |_| TransportError::Refused("the sender has closed the stream".to_owned());
    replies.send(Ok(reply)).await.map_err(gone)
}

async fn write(
    mut receiver: Box<dyn SnapshotReceiver>,
    chunk: SnapshotChunk,
) -> TransportResult<Box<dyn SnapshotReceiver>> {
    if chunk.offset != receiver.offset() {
        return Err(TransportError::Malformed(format!(
            "expected the chunk at byte {}, received the one at byte {}",
            receiver.offset(),
            chunk.offset
        )));
    }
    runtime::blocking(move || receiver.write(&chunk.bytes).map(|()| receiver)).await.map_err(storage)
}

fn storage(error: std::io::Error) -> TransportError {
    TransportError::refused("the snapshot cannot be stored", &error)
}
