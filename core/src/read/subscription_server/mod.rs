//! The node's side of a subscription: reads applied records from the log and sends them.
//!
//! The node sends only records that this replica has applied, so a subscriber never sees a record that could still be lost. The node also
//! never reads past the last applied entry, because later entries may be truncated and replaced.
//!
//! While a snapshot replaces the log, the log may briefly end with entries that were never committed. These uncommitted entries may have
//! the same raft indexes as entries that the snapshot covers. So before each read, the node checks that the log and the replica agree on
//! the last applied entry. For this entry, the log and the replica each store a log index, a log time and a fence. If these values are
//! equal in both, the log and the replica also agree on all earlier entries.
//!
//! If this log has purged a record, the node gets the record from another node ([`relay`]). If no node has the record, the
//! subscriber gets the state if its request asks for the state. Otherwise, the subscriber gets the reply `Purged`. The state comes from a
//! snapshot file, which all subscribers share ([`super::state_reader`]).
//!
//! A subscriber can also get the replies and events of the records ([`outputs`]), or only their [`events`].
//!
//! Each subscriber needs memory for a few messages. The node reserves this memory on the [`Account`] of the subscriber's connection. If the
//! account has little memory left, the node sends smaller messages, or waits. If a subscriber reads nothing for the time [`STALL_TIMEOUT`],
//! the node ends the subscription. The subscriber can then subscribe again, and continue after its last record.

mod backfill;
mod events;
mod outputs;
mod relay;

use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::mpsc;

use super::event_hub::EventHub;
use super::other_logs::{Content, OtherLogs};
use super::state_reader::StateReader;
use crate::format::entry::Entry;
use crate::format::skip::with_placeholders;
use crate::history::History;
use crate::planted::{self, Bug};
use crate::ports::budget::{Account, EACH_BYTES, Reservation, held_until_sent};
use crate::ports::log_store::LogStore;
use crate::ports::runtime;
use crate::ports::transport::events::EventFilter;
use crate::ports::transport::{
    IfPurged, Replies, SubscribeReply, SubscribeRequest, TransportError, TransportResult,
};
use crate::raft::snapshots::SnapshotManagerHandle;
use crate::read::read_index::ReadRounds;
use crate::replica::Replica;
use crate::replica::stop::Stop;

/// Maximum number of messages that wait for a slow subscriber.
const AHEAD_MAX: usize = 1;

/// Maximum size of the entries in one message, in bytes.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// If the connection's account has little memory left, the entries in one message have at most this size, in bytes.
const MESSAGE_BYTES_MIN: usize = EACH_BYTES / 2;

/// Size of one piece of the state, in bytes.
const PIECE_BYTES: usize = 256 << 10;

/// Interval between heartbeats to a subscriber when there is nothing to send.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Time after which a subscriber that reads nothing is dropped.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// If the log lacks an applied record, or if the account has no memory left, the node tries again after this pause.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// While a subscriber gets no records, its node checks at this interval that it still reaches a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// If one call of the service lasts this long, a subscriber that wants the state tries another node.
const BLOCKED_MAX: Duration = Duration::from_secs(3);

/// In a sleeping group, only one of this many checks asks the leader. The others rely on the pulses.
const SLEEPING_CHECKS: u32 = 10;

/// The parts of a node that subscriptions read from.
pub(crate) struct Source {
    pub(crate) replica: Arc<Replica>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) snapshots: SnapshotManagerHandle,
    pub(crate) history: Arc<History>,
    pub(crate) others: OtherLogs,
    pub(crate) reads: Arc<ReadRounds>,
    /// Whether the group sleeps, and all its voters seem to run. A check of the leader would then only wake the group.
    pub(crate) trusts_leader: Box<dyn Fn() -> bool + Send + Sync>,
    /// `None` if the service's events have no type.
    pub(crate) hub: Option<Arc<EventHub>>,
}

impl Source {
    /// Waits until the replica has applied this record. Fails if this node reaches no leader, or if its service is stuck. The subscriber
    /// then tries another node.
    pub(super) async fn wait_for_record(&self, index: u64) -> TransportResult<()> {
        let failure = async {
            let (mut committed, mut checks) = (None, 0_u32);
            loop {
                checks = (checks + 1) % SLEEPING_CHECKS;
                let reached = self.replica.reached();
                runtime::sleep(LEADER_CHECK_INTERVAL).await;
                let applied = self.replica.position().last.map(|last| last.raft_index);
                if applied < committed && self.replica.reached() == reached {
                    return "this node applies no records".to_owned();
                }
                if checks > 0 && (self.trusts_leader)() {
                    committed = self.log.state().committed.map(|last| last.raft_index);
                    continue;
                }
                match self.reads.read_index(runtime::Instant::now() + LEADER_CHECK_INTERVAL).await {
                    Ok(raft_index) => committed = Some(raft_index),
                    Err(reason) => return format!("this node reaches no leader: {reason}"),
                }
            }
        };
        tokio::select! {
            biased;
            () = self.replica.wait_index(index) => Ok(()),
            reason = failure => Err(TransportError::refusal(reason)),
        }
    }
}

/// Serves one subscription until the subscriber drops the stream or the node stops.
pub(crate) fn serve(
    source: Arc<Source>,
    account: Account,
    stop: Arc<Stop>,
    request: SubscribeRequest,
) -> Replies<SubscribeReply> {
    let (replies, outgoing) = mpsc::channel(AHEAD_MAX);
    let subscriber = Subscriber { replies, account };
    let content = if request.with_outputs { Content::Outputs } else { Content::Entries };
    let is_pinned = request.incarnation != 0;
    let feed = Feed {
        source,
        content,
        events: request.events,
        next: request.from,
        entry: None,
        is_pinned,
        subscriber,
    };
    runtime::spawn(async move {
        let replies = feed.subscriber.replies.clone();
        let served = async move {
            let tap =
                request.with_outputs.then(|| feed.source.history.node.taps.open(feed.source.replica.tap()));
            let ended = match &tap {
                Some(tap) => feed.run_outputs(tap, request.if_purged).await,
                None => feed.run(request.if_purged).await,
            };
            if let Err(End::Failed(error)) = ended {
                // An error means that the subscriber has disconnected, or that it reads nothing.
                let _ = runtime::timeout(STALL_TIMEOUT, replies.send((Err(error), None))).await;
            }
            // A client may come back soon. The wait is a task of its own, so that it outlasts a suspension of the replica.
            if let Some(tap) = tap.filter(|_| !is_pinned) {
                runtime::spawn(tap.linger());
            }
        };
        tokio::select! {
            biased;
            // A stopped node applies no more entries. The subscriber must use another node.
            _ = stop.until_refusal() => crate::sometimes!("a node stops while it serves a subscriber"),
            () = served => {}
        }
    });
    held_until_sent(outgoing).boxed()
}

/// The reason why a feed ended.
#[derive(Debug)]
enum End {
    /// The subscriber has disconnected, reads nothing, or has received the last reply of the stream.
    Done,
    /// The feed failed with this error.
    Failed(TransportError),
}

impl From<TransportError> for End {
    fn from(error: TransportError) -> Self {
        End::Failed(error)
    }
}

/// The channel to a subscriber.
struct Subscriber {
    /// Each reply comes with its reserved memory. The memory is released when the reply is sent.
    replies: mpsc::Sender<(TransportResult<SubscribeReply>, Option<Reservation>)>,
    account: Account,
}

impl Subscriber {
    /// Sends a small reply, for which no memory is reserved.
    async fn send_reply(&self, reply: SubscribeReply) -> Result<(), End> {
        self.send(reply, None).await
    }

    async fn send_entries(&self, entries: Vec<Entry>) -> Result<(), End> {
        let entries: Vec<Entry> = entries.into_iter().map(crate::format::note::without_notes).collect();
        // Usually, the entries fit into the memory that was free before the node read them. But a single large entry may need more memory,
        // so this call ignores the limit of the account.
        let held = self.account.hold_unchecked(entries.iter().map(Entry::encoded_bytes).sum());
        self.send(SubscribeReply::Entries(entries), Some(held)).await
    }

    /// Waits until the channel has room, and reserves `bytes` bytes on the account. If the node has too little spare memory for that,
    /// reserves enough for a small message. If the account has too little memory even for a small message, waits.
    async fn reserve(&self, bytes: usize) -> Result<Reservation, End> {
        if self.replies.capacity() == 0 {
            runtime::timeout(STALL_TIMEOUT, self.replies.reserve())
                .await
                .ok()
                .and_then(Result::ok)
                .ok_or(End::Done)?;
        }
        let room = async {
            loop {
                let held = self.account.hold_spare(bytes).or_else(|| self.account.hold(MESSAGE_BYTES_MIN));
                match held {
                    Some(held) => return held,
                    None => runtime::sleep(RETRY_INTERVAL).await,
                }
            }
        };
        self.wait(room).await
    }

    async fn send(&self, reply: SubscribeReply, held: Option<Reservation>) -> Result<(), End> {
        match runtime::timeout(STALL_TIMEOUT, self.replies.send((Ok(reply), held))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(End::Done),
            Err(_) => {
                tracing::debug!("dropped a subscriber that read nothing for {STALL_TIMEOUT:?}");
                Err(End::Done)
            }
        }
    }

    /// Waits for `work`, and sends heartbeats to the subscriber meanwhile.
    async fn wait<T>(&self, work: impl Future<Output = T>) -> Result<T, End> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                () = self.replies.closed() => return Err(End::Done),
                () = runtime::sleep(HEARTBEAT_INTERVAL) => self.send_reply(SubscribeReply::Idle).await?,
            }
        }
    }
}

struct Feed {
    source: Arc<Source>,
    content: Content,
    /// Set if the subscriber of the outputs wants only events.
    events: Option<EventFilter>,
    /// The next log index to send.
    next: u64,
    /// The raft index of the next entry to read. `None` if this raft index is not known. The node then searches the log for the record
    /// `next`.
    entry: Option<u64>,
    /// Whether the subscriber has asked for this replica, and so would go to no other node. The node then need not check that it reaches
    /// a leader, and a sleeping group sleeps on.
    is_pinned: bool,
    subscriber: Subscriber,
}

impl Feed {
    /// Waits until the replica has applied the next record.
    async fn wait_for_record(&self) -> Result<(), End> {
        if self.is_pinned {
            return self.subscriber.wait(self.source.replica.wait_index(self.next)).await;
        }
        Ok(self.subscriber.wait(self.source.wait_for_record(self.next)).await??)
    }

    async fn run(mut self, if_purged: IfPurged) -> Result<(), End> {
        loop {
            let first = self.first();
            if self.next < first {
                self.fill_gap(first, if_purged).await?;
                continue;
            }
            self.wait_for_record().await?;
            let room = self.subscriber.reserve(MESSAGE_BYTES_MAX).await?;
            let entries = self.read(room.bytes()).await?;
            drop(room);
            if !entries.is_empty() {
                self.subscriber.send_entries(entries).await?;
            } else if self.entry.is_none() {
                // The replica has applied the next record, but the log does not have it. Either the log has just purged the record, or a
                // snapshot is just replacing the log.
                runtime::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// The first record that this node can send on its own.
    fn first(&self) -> u64 {
        match self.content {
            Content::Entries => self.source.log.state().first_index,
            Content::Outputs => self.source.history.first() + 1,
        }
    }

    /// Reads the next entries, about `bytes` bytes at most, and moves the cursor to their end.
    async fn read(&mut self, bytes: usize) -> Result<Vec<Entry>, End> {
        let Source { replica, log, .. } = &*self.source;
        let position = replica.position();
        let Some(last) = position.last else { return Ok(Vec::new()) };
        if log.numbering_at(last.raft_index) != Some(position.numbering) {
            crate::sometimes!("a subscriber waits while the log goes over to a snapshot");
            self.entry = None;
            return Ok(Vec::new());
        }
        let Some(start) = self.entry.or_else(|| log.find(self.next)) else { return Ok(Vec::new()) };
        let raft_indexes = start..if planted::is(Bug::FeedAhead) { u64::MAX } else { last.raft_index + 1 };
        let entries = match log.read_cached(raft_indexes.clone(), bytes) {
            Some(entries) => entries,
            None => {
                let log = log.clone();
                let read = runtime::blocking(move || log.read(raft_indexes, bytes)).await;
                read.map_err(|error| TransportError::refused("the log cannot be read", &error))?
            }
        };
        self.entry = None;
        if entries.first().is_none_or(|first| first.header.raft_index != start) {
            crate::sometimes!("the log is purged while a subscriber reads it");
            return Ok(Vec::new());
        }
        self.entry = entries.last().map(|last| last.header.raft_index + 1);
        let mut shown = Vec::with_capacity(entries.len());
        for entry in entries.into_iter().filter(has_valid_records) {
            let skipped = replica.gate().skipped_in(&entry.header);
            if replica.gate().has_forgotten(entry.header.first_index) {
                self.entry = None;
                return Ok(Vec::new());
            }
            with_placeholders(entry, &skipped, &mut shown);
        }
        self.advance(&shown);
        Ok(shown)
    }

    fn advance(&mut self, entries: &[Entry]) {
        if let Some(Entry { header, .. }) = entries.last() {
            self.next = header.first_index + u64::from(header.record_count);
        }
    }

    /// Sends the state from a snapshot that covers the next record. Then continues with the first record after the snapshot.
    async fn send_state(&mut self) -> Result<(), End> {
        // Only the present state needs the service. The snapshot itself has no time limit, because a large one is slow on every node.
        if self.next == 0
            && !self.is_pinned
            && self.subscriber.wait(self.source.replica.is_blocked(BLOCKED_MAX)).await?
        {
            return Err(TransportError::refusal("this node's service is blocked").into());
        }
        let file = self.subscriber.wait(self.source.snapshots.snapshot_with(self.next)).await??;
        let (index, version) = (file.meta().numbering.last_index, file.meta().service_version());
        let mut state = match self.subscriber.wait(StateReader::open(file)).await? {
            Ok(state) => state,
            Err(error) => return Err(self.unreadable(error).await),
        };
        loop {
            let room = self.subscriber.reserve(PIECE_BYTES).await?;
            let (bytes, rest) = match self.subscriber.wait(state.next(room.bytes())).await? {
                Ok(read) => read,
                Err(error) => return Err(self.unreadable(error).await),
            };
            state = rest;
            let last = bytes.is_empty();
            self.subscriber.send(SubscribeReply::State { index, version, bytes, last }, Some(room)).await?;
            if last {
                break;
            }
        }
        self.next = index + 1;
        Ok(())
    }

    /// Handles an unreadable snapshot file. When the subscriber asks again, it gets the state from another file.
    async fn unreadable(&self, error: io::Error) -> End {
        self.source.snapshots.replace_damaged_snapshot().await;
        TransportError::refused("the snapshot cannot be read", &error).into()
    }
}

/// Whether an entry has valid records. [`crate::format::fence`] explains when the records of an entry are valid.
fn has_valid_records(entry: &Entry) -> bool {
    entry.header.kind.holds_records() && entry.header.first_index > 0
}

#[cfg(all(test, madsim))]
mod tests {
    use super::*;
    use crate::ports::budget::Budget;
    use crate::ports::runtime::{Instant, Simulation};

    #[test]
    fn a_subscriber_that_reads_nothing_is_dropped() {
        Simulation::new(1).block_on(async {
            let (replies, _unread) = mpsc::channel(AHEAD_MAX);
            let subscriber = Subscriber { replies, account: Budget::new(0).account() };
            let began = Instant::now();
            let end = subscriber.wait(std::future::pending::<()>()).await;
            assert!(matches!(end, Err(End::Done)), "{end:?}");
            let waited = began.until(Instant::now());
            assert!((STALL_TIMEOUT..STALL_TIMEOUT + 3 * HEARTBEAT_INTERVAL).contains(&waited), "{waited:?}");
        });
    }
}
