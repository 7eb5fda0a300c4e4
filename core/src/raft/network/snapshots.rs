//! Sends a snapshot to a follower.
//!
//! The image of a store is [streamed](crate::service::on_disk::streamed) if the follower can take that. If the stream fails
//! for any reason, the follower gets a file. A file keeps no view open for a slow follower, and its transfer can resume.
//! And this node checks its own store while it writes the file, so it finds the damage that a follower has refused.
//!
//! But a file needs room on both nodes. So a lack of room leads back to a stream, which then waits even for a slow follower.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use openraft::RPCTypes;
use openraft::alias::VoteOf;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::SnapshotResponse;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{CONGESTED_BYTES_PER_SECOND, Connection};
use crate::peers::shortage::Shortage;
use crate::ports::log_store::Vote;
use crate::ports::past::Base;
use crate::ports::room::SMALL_JOB_BYTES_MAX;
use crate::ports::runtime::{self, Instant};
use crate::ports::snapshot_store::SnapshotId;
use crate::ports::transport::{
    Hello, Route, SnapshotChunk, SnapshotOffer, SnapshotProgress, SnapshotReply, TransportError, calls,
};
use crate::raft::machine::SnapshotHandle;
use crate::raft::snapshots::images::{Image, STREAMED};
use crate::raft::types::{Types, from_raft_vote, to_raft_vote};
use crate::service::on_disk::live::LiveStore;
use crate::service::on_disk::streamed::Outgoing;

/// Maximum number of bytes of a snapshot file in one message. The simulator uses small messages, so that even a small state needs several
/// messages.
const CHUNK_BYTES: usize = if cfg!(madsim) { 1 << 10 } else { 1 << 20 };

/// A transfer begins with chunks of this size. Later, a chunk has what the link has carried in a second. So even a narrow link shows progress.
const CHUNK_BYTES_MIN: usize = if cfg!(madsim) { CHUNK_BYTES } else { 16 << 10 };

/// Other transfers may take most of the link at any moment. So a chunk gets up to this time beyond the usual timeout.
const CHUNK_GRACE_MAX: Duration = Duration::from_secs(15);

/// Maximum number of chunks in flight. With this maximum, a transfer needs only a few megabytes of memory, even if the snapshot is large.
const CHUNKS_AHEAD: usize = 4;

/// The receiver reports five times a second while it restores a snapshot. After this many reports, the transfer gives up its turn. So a
/// service that is stuck cannot stop the transfers of other groups.
const RESTORE_REPORTS_MAX: u32 = 10;

/// If an image cannot be made or is refused, the next attempt waits this many times as long as a stream may stall.
const REFUSAL_STALLS: u32 = 5;

fn grace(bytes: usize) -> Duration {
    CHUNK_GRACE_MAX.min(Duration::from_secs((bytes / CONGESTED_BYTES_PER_SECOND) as u64))
}

/// Where the bytes of a transfer come from.
enum Source {
    File(SnapshotHandle),
    Export(Outgoing),
}

impl Source {
    fn ends_at(&self, sent: u64) -> bool {
        match self {
            Source::File(file) => sent >= file.id().length,
            Source::Export(export) => export.has_ended(),
        }
    }

    fn progress(&self, received: u64) -> SnapshotProgress {
        match self {
            Source::File(file) => SnapshotProgress { sent: received, length: file.id().length },
            Source::Export(export) => export.progress(),
        }
    }
}

/// The turn of a transfer among those to the same node.
type Turn = [OwnedSemaphorePermit; 2];

impl Connection {
    /// Reads the chunk that begins at `offset`.
    async fn read_chunk(
        &self,
        source: &mut Source,
        offset: u64,
        bytes: usize,
    ) -> Result<SnapshotChunk, RPCError<Types>> {
        let file = match source {
            Source::File(file) => file,
            Source::Export(export) => {
                let bytes = export.next(bytes).await.map_err(|error| NetworkError::new(&error))?;
                return Ok(SnapshotChunk { offset, bytes });
            }
        };
        let reader = file.clone();
        match runtime::blocking(move || reader.read_raw(offset, bytes)).await {
            Ok(bytes) if bytes.is_empty() => {
                let text = format!("the snapshot file ends at byte {offset} of {}", file.id().length);
                Err(RPCError::Network(NetworkError::from_string(text)))
            }
            Ok(bytes) => Ok(SnapshotChunk { offset, bytes }),
            Err(error) => {
                self.distrust_file().await;
                Err(RPCError::Network(NetworkError::new(&error)))
            }
        }
    }

    async fn distrust_file(&self) {
        self.machine.images.forget();
        self.machine.replace_damaged_snapshot().await;
    }

    /// Makes the image for a checkpoint, or finds the one of an earlier attempt.
    async fn image_of(
        &self,
        checkpoint: SnapshotHandle,
    ) -> Result<(SnapshotHandle, Option<Arc<Image>>), RPCError<Types>> {
        let replica = &self.machine.replica;
        let Some(store) = replica.store() else { return Ok((checkpoint, None)) };
        // A follower that is down or replaced must not cost one image after the other.
        let (endpoint, Route { cluster, cluster_key, group, from, to }) =
            (self.endpoint(), self.peers.route(self.target));
        let hello = Hello { cluster, cluster_key, from, group, model: replica.model(), ..Hello::default() };
        if self.call(RPCTypes::InstallSnapshot, self.stall, endpoint.hello(hello)).await?.id != to {
            return Err(self.error(TransportError::refusal("another incarnation answers")));
        }
        let index = checkpoint.meta().numbering.last_index;
        let image = self.machine.images.of(replica.clone(), checkpoint);
        let error = match image.file().await {
            Ok(file) => return Ok((file, Some(image))),
            Err(error) => error,
        };
        if store.head().outputs_after > index {
            // A purge was under way. The next attempt gets a newer checkpoint.
            self.machine.images.forget();
            return Err(RPCError::Network(NetworkError::new(&error)));
        }
        crate::throttled!(error, %error, "cannot copy the store");
        let reason = if error.kind() == io::ErrorKind::StorageFull {
            self.machine.images.note_lack_of_room(self.target);
            "free space for two copies, or make another node the leader"
        } else {
            "this node's log says why"
        };
        self.raise_alarm(format!("cannot copy a store for node {}: {reason}", self.target.node));
        self.distrust_file().await;
        runtime::sleep(self.stall * REFUSAL_STALLS).await;
        Err(RPCError::Network(NetworkError::new(&error)))
    }

    fn raise_alarm(&self, text: String) {
        self.machine.replica.telemetry().raise_alarm(&self.alarm(), text, self.stall * REFUSAL_STALLS * 2);
    }

    fn alarm(&self) -> String {
        format!("image for {}", self.target.node)
    }

    /// A peer usually refuses an image for lack of room. A new image would help only if this one is damaged.
    async fn pause_after_refusal(&self, image: SnapshotHandle, error: &TransportError) {
        let (node, mib) = (self.target.node, (image.id().length + image.content_bytes()).div_ceil(1 << 20));
        let text = format!(
            "node {node} refuses the copy of a store, for which it needs about {mib} MiB of room: {error}"
        );
        self.raise_alarm(text);
        if runtime::blocking(move || io::copy(&mut image.open()?, &mut io::sink())).await.is_err() {
            self.machine.images.forget();
        }
        runtime::sleep(self.stall * REFUSAL_STALLS).await;
    }

    /// Checks the peer's vote at the end of a snapshot transfer, and converts it for openraft.
    fn to_snapshot_response(
        &self,
        own: Vote,
        vote: Vote,
    ) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        // openraft would treat this rejection as a success, because the vote is not higher than its own.
        if vote.term == own.term && vote.node != own.node {
            return Err(self.error(TransportError::refusal("it follows another leader")));
        }
        Ok(SnapshotResponse::new(to_raft_vote(self.check_term(own.term, vote)?)))
    }

    pub(super) async fn send_snapshot(
        &self,
        vote: VoteOf<Types>,
        file: SnapshotHandle,
    ) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        // A follower that is down must not keep the log from being purged.
        self.greet_if_suspect().await?;
        // Nor must one with a full disk cost this node one large copy after the other.
        let state_bytes = self.machine.history.get().map_or(0, |history| history.past.state_bytes());
        let is_full = self.peers.shortages.of(self.target.node) == Shortage::Full;
        // A stream needs no copy. And the follower may be full only because it keeps its room for this very store.
        let has_store = self.machine.replica.store().is_some();
        if is_full && state_bytes > SMALL_JOB_BYTES_MAX && !(has_store && self.takes_streamed_image().await?)
        {
            runtime::sleep(self.stall).await;
            return Err(RPCError::Network(NetworkError::from_string(
                "the follower has no room for a snapshot",
            )));
        }
        self.peers.begin_catch_up(self.target, file.meta().last.1);
        if self.machine.replica.is_suspended() {
            runtime::sleep(self.stall).await;
            return Err(RPCError::Network(NetworkError::from_string("this replica's state may be wrong")));
        }
        let log_time = self.clock.now(from_raft_vote(&vote).term);
        if let (Some(history), base) = (self.machine.history.get(), Base::of(&*file))
            && !history
                .shortfalls
                .permits(self.target, base.index, history.keeper.better_than(base, log_time))
                .await
        {
            return Err(self.error(TransportError::refusal("the snapshot falls short")));
        }
        let turn = self.peers.shares().transfer_turn(self.target.node).await;
        // If newer snapshots have replaced the file meanwhile, consensus tries again with the newest.
        let file = self.machine.reopen(file.id()).await.map_err(|error| NetworkError::new(&error))?;
        let own = from_raft_vote(&vote);
        let reached = (own.term, self.follower.acknowledged(own.term));
        let images = &self.machine.images;
        let lacks_room = images.take_lack_of_room(self.target) || is_full;
        let prefers_stream = lacks_room || !images.needs_file(self.target, reached);
        let vote = match self.machine.replica.store() {
            Some(store) if prefers_stream && self.takes_streamed_image().await? => {
                self.stream_image(store, own, file, turn, lacks_room).await.inspect_err(|error| {
                    crate::sometimes!("a streamed image fails, so its follower gets a file");
                    tracing::info!(%error, "cannot stream the store to node {}, so it gets a file if that fits", self.target.node);
                    images.note_failed_stream(self.target, reached);
                })?
            }
            _ => {
                let (file, _kept) = self.image_of(file).await?;
                let offer = SnapshotOffer { vote: own, id: file.id() };
                self.transfer(offer, Source::File(file), turn).await.inspect(|_| images.forget())?
            }
        };
        self.machine.replica.telemetry().end_alarm(&self.alarm());
        self.to_snapshot_response(own, vote)
    }

    /// Fails while the follower is down or takes no part yet. A stream would fail then, and cost the follower a file.
    async fn takes_streamed_image(&self) -> Result<bool, RPCError<Types>> {
        let endpoint = self.endpoint();
        let asking = calls::takes_streamed_image(&*endpoint, self.peers.route(self.target));
        self.call(RPCTypes::InstallSnapshot, self.stall, asking).await
    }

    async fn stream_image(
        &self,
        store: &Arc<LiveStore>,
        vote: Vote,
        checkpoint: SnapshotHandle,
        turn: Turn,
        is_patient: bool,
    ) -> Result<Vote, RPCError<Types>> {
        let id = SnapshotId { last: checkpoint.id().last, length: STREAMED, checksum: 0 };
        let original = self.machine.replica.original_of(checkpoint).await;
        let original = original.map_err(|error| NetworkError::new(&error))?;
        let export =
            store.export_stream(original, is_patient).await.map_err(|error| NetworkError::new(&error))?;
        self.transfer(SnapshotOffer { vote, id }, Source::Export(export), turn).await
    }

    /// Draws the conclusions from an error with which the peer has ended a transfer.
    async fn note_failure(&self, source: Source, sent: u64, error: &TransportError) {
        if self.machine.replica.store().is_some() && error.is_lack_of_room() {
            self.machine.images.note_lack_of_room(self.target);
        }
        let file = match source {
            Source::File(file) => file,
            Source::Export(export) => {
                drop(export);
                if error.is_lack_of_room() {
                    self.raise_alarm(format!(
                        "node {} refuses the copy of a store: {error}",
                        self.target.node
                    ));
                    runtime::sleep(self.stall * REFUSAL_STALLS).await;
                }
                return;
            }
        };
        if sent >= file.id().length {
            // The peer has received the whole file, but cannot use it.
            self.machine.replace_damaged_snapshot().await;
        }
        if self.machine.replica.store().is_some() && matches!(error, TransportError::Refused(_)) {
            self.pause_after_refusal(file, error).await;
        }
    }

    /// Returns the peer's vote at the end of the transfer.
    async fn transfer(
        &self,
        offer: SnapshotOffer,
        mut source: Source,
        turn: Turn,
    ) -> Result<Vote, RPCError<Types>> {
        let mut turn = Some(turn);
        let mut reports = 0;
        let is_unlimited = matches!(source, Source::Export(_))
            && self.machine.replica.store().is_some_and(|store| store.setting().streams_freely);
        // The bytes in flight are limited below.
        let (chunks, outgoing) = mpsc::unbounded_channel::<SnapshotChunk>();
        let outgoing = UnboundedReceiverStream::new(outgoing);
        let route = self.peers.route(self.target);
        let action = RPCTypes::InstallSnapshot;
        let endpoint = self.endpoint();
        // The offer may wait behind entries that still fill the link. So it gets the time of a chunk.
        let offering = endpoint.snapshot(route, offer, outgoing.boxed());
        let accepted = self.call(action, self.stall + grace(CHUNK_BYTES_MIN), offering).await;
        let mut replies = accepted.inspect_err(|_| self.follower.suspect(true))?;
        let mut chunks = Some(chunks);
        let mut sent = 0;
        let (mut begun, mut awaited_bytes) = (None, CHUNK_BYTES_MIN);
        loop {
            let reply = match runtime::timeout(grace(awaited_bytes), replies.next()).await {
                Err(_) => self.reply_to(awaited_bytes, replies.next()).await,
                reply => reply,
            };
            let received = match reply.map_err(|_| self.timeout(action, self.stall))? {
                None => return Err(NetworkError::from_string("the snapshot stream ended early").into()),
                Some(Err(error)) => {
                    drop(turn);
                    self.note_failure(source, sent, &error).await;
                    return Err(self.error(error));
                }
                Some(Ok(SnapshotReply::Done(vote))) => return Ok(vote),
                Some(Ok(SnapshotReply::Received(offset))) => offset,
            };
            reports += u32::from(received == sent && source.ends_at(sent));
            turn.take_if(|_| reports > RESTORE_REPORTS_MAX);
            self.peers.set_snapshot_progress(self.target, Some(source.progress(received)));
            if begun.is_none() {
                sent = received;
                crate::sometimes!(
                    received > 0,
                    "a leader goes on with a snapshot where the transfer had broken off"
                );
            }
            let (since, first) = *begun.get_or_insert((Instant::now(), received));
            let bytes_per_second =
                received.saturating_sub(first) as f64 / since.until(Instant::now()).as_secs_f64().max(0.5);
            let chunk_bytes = (bytes_per_second as usize).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES);
            while !source.ends_at(sent) && sent.saturating_sub(received) < (CHUNKS_AHEAD * chunk_bytes) as u64
            {
                let chunk = self.read_chunk(&mut source, sent, chunk_bytes).await?;
                if !is_unlimited {
                    self.peers.shares().wait_to_send(chunk.bytes.len()).await;
                }
                let next = sent + chunk.bytes.len() as u64;
                if let Some(chunks) = &chunks
                    && chunks.send(chunk).is_err()
                {
                    // The peer has ended the transfer. The last reply from the peer contains the reason.
                    break;
                }
                sent = next;
            }
            awaited_bytes = chunk_bytes.min(sent.saturating_sub(received) as usize);
            if source.ends_at(sent) {
                // The end of the stream tells the receiver that the file is complete.
                chunks = None;
            }
        }
    }
}
