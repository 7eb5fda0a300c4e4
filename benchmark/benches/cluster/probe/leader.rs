//! The leader: collects writes into batches, sends them to the followers, writes and syncs them, and replies.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::task::Waker;
use std::thread;

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::poll_fn;
use lovebird_benchmark::lock;
use tokio::sync::mpsc as tasks;
use tonic::Streaming;

use super::wire::{BATCH_HEADER, Outbox, READS, next_write, put_reply, seal};
use super::{Failures, RingFile, raw_grpc};
use crate::system::Outcome;

/// Size limit of a batch. When a batch has reached this size, the leader adds no further messages to it.
const BATCH_BYTES: usize = 1 << 20;

/// Some writes, and the outbox for their replies.
type Message = (Bytes, Arc<Outbox>);

/// The leader's state.
#[derive(Debug, Default)]
struct LeaderState(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The position up to which each node has synced the log. The first position is the leader's.
    synced: [u64; 3],
    /// Batches that are not committed yet. Each element contains the batch's end position in the log, and the batch's messages.
    waiting: VecDeque<(u64, Vec<Message>)>,
    values: HashMap<u32, Vec<u8>>,
}

/// Runs the leader. It serves clients and sends their writes to `followers`.
pub(super) async fn lead(port: u16, ring: RingFile, followers: &[u16], failures: Failures) -> Outcome<()> {
    let leader_state = Arc::new(LeaderState::default());
    let mut sending = Vec::new();
    for (place, follower) in followers.iter().enumerate() {
        let (send, mut batches) = tasks::unbounded_channel();
        let channel = raw_grpc::connect(*follower).await?;
        let acknowledged =
            raw_grpc::stream(&channel, poll_fn(move |context| batches.poll_recv(context))).await?;
        tokio::spawn(count(leader_state.clone(), place + 1, acknowledged, failures.clone()));
        sending.push(send);
    }
    let (send, waiting) = mpsc::channel();
    let log = Log { ring, followers: sending, leader_state: leader_state.clone() };
    thread::Builder::new().name("log".to_owned()).spawn(move || {
        let written = log.write(&waiting);
        // If nobody receives this message, the process is ending already, so the error does not matter.
        let _ = failures.send(format!("the leader's log ended: {written:?}"));
    })?;
    raw_grpc::serve(port, move |messages| {
        let outbox = Arc::new(Outbox::default());
        tokio::spawn(receive(messages, outbox.clone(), send.clone(), leader_state.clone()));
        outbox.messages().boxed()
    })
    .await
}

/// Passes writes to the log thread and answers reads.
async fn receive(
    mut messages: Streaming<Bytes>,
    outbox: Arc<Outbox>,
    log: mpsc::Sender<Message>,
    leader_state: Arc<LeaderState>,
) {
    while let Ok(Some(mut message)) = messages.message().await {
        if message.try_get_u8() == Ok(READS) {
            leader_state.read(&message, &outbox).into_iter().for_each(Waker::wake);
        } else if log.send((message, outbox.clone())).is_err() {
            return;
        }
    }
}

/// Receives a follower's acknowledgements. Stores the position up to which the follower has synced the log.
async fn count(leader_state: Arc<LeaderState>, node: usize, mut ends: Streaming<Bytes>, failures: Failures) {
    let ended = loop {
        match ends.message().await {
            // One message may hold several positions. The last one is the highest.
            Ok(Some(message)) => match message.last_chunk() {
                Some(end) => leader_state.synced(node, u64::from_le_bytes(*end)),
                None => break "it acknowledged nothing".to_owned(),
            },
            Ok(None) => break "it closed the stream".to_owned(),
            Err(status) => break status.to_string(),
        }
    };
    let _ = failures.send(format!("follower {node} is lost: {ended}"));
}

/// State of the log thread.
struct Log {
    ring: RingFile,
    followers: Vec<tasks::UnboundedSender<Bytes>>,
    leader_state: Arc<LeaderState>,
}

impl Log {
    /// Collects waiting messages into batches and writes the batches. Returns after the server has stopped and all client streams have
    /// ended.
    fn write(mut self, waiting: &mpsc::Receiver<Message>) -> io::Result<()> {
        let (mut end, mut last_bytes) = (0, 0);
        while let Ok(first) = waiting.recv() {
            // Reserves as much space as the last batch needed, because the next batch will probably have a similar size.
            let mut batch = Vec::with_capacity(last_bytes);
            batch.extend_from_slice(&BATCH_HEADER);
            let mut messages = Vec::new();
            let mut next = Some(first);
            while let Some((writes, outbox)) = next {
                batch.extend_from_slice(&writes);
                messages.push((writes, outbox));
                next = if batch.len() < BATCH_BYTES { waiting.try_recv().ok() } else { None };
            }
            last_bytes = batch.len();
            end += last_bytes as u64;
            seal(&mut batch, end);
            let batch = Bytes::from(batch);
            self.leader_state.lock().waiting.push_back((end, messages));
            for follower in &self.followers {
                // If the follower is lost, the task that receives its acknowledgements reports the loss. So the error does not matter here.
                let _ = follower.send(batch.clone());
            }
            self.ring.append(&batch)?;
            self.ring.sync()?;
            self.leader_state.synced(0, end);
        }
        Ok(())
    }
}

impl LeaderState {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// Called when a node has synced the log up to the position `end`. Applies and acknowledges all writes that two of three nodes have
    /// synced.
    fn synced(&self, node: usize, end: u64) {
        let mut senders = Vec::new();
        let mut state = self.lock();
        state.synced[node] = end;
        let mut synced = state.synced;
        synced.sort_unstable();
        let State { waiting, values, .. } = &mut *state;
        while let Some((_, messages)) = waiting.pop_front_if(|(end, _)| *end <= synced[1]) {
            for (writes, outbox) in messages {
                senders.extend(outbox.add(|replies| {
                    let mut writes = &writes[..];
                    while let Some((slot, key, value)) = next_write(&mut writes) {
                        let data = values.entry(key).or_default();
                        data.clear();
                        data.extend_from_slice(value);
                        put_reply(replies, slot, None);
                    }
                }));
            }
        }
        drop(state);
        senders.into_iter().for_each(Waker::wake);
    }

    fn read(&self, mut reads: &[u8], outbox: &Outbox) -> Option<Waker> {
        let state = self.lock();
        outbox.add(|replies| {
            while let (Ok(slot), Ok(key)) = (reads.try_get_u32_le(), reads.try_get_u32_le()) {
                put_reply(replies, slot, state.values.get(&key).map(Vec::as_slice));
            }
        })
    }
}
