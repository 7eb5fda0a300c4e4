//! The probe's client: many callers share one stream.

use std::future::poll_fn;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BufMut, Bytes};
use futures_util::stream;
use lovebird_benchmark::lock;
use tonic::Streaming;

use super::raw_grpc;
use super::wire::{NO_VALUE, READS, SendBuffer, WRITES};
use crate::service::Put;
use crate::system::{Client, Freshness, Outcome};

/// The client. Clones share one stream. The stream stays open until the leader's process ends.
#[derive(Clone, Debug)]
pub(crate) struct Handle(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared(Mutex<State>);

/// One lock protects all fields. A caller holds the lock while it copies a command. The stream takes the lock once for each message.
#[derive(Debug, Default)]
struct State {
    writes: SendBuffer,
    reads: SendBuffer,
    calls: Vec<Call>,
    /// Unused slots in `calls`.
    free: Vec<u32>,
    /// The reason why the stream has ended.
    ended: Option<String>,
}

/// A call in flight. An abandoned call would keep its slot for ever, but no load here abandons calls.
#[derive(Debug)]
enum Call {
    Waiting(Waker),
    Answered(Option<Bytes>),
}

impl Handle {
    pub(super) async fn connect(port: u16) -> Outcome<Handle> {
        let shared = Arc::new(Shared::default());
        let sending = shared.clone();
        let messages = stream::poll_fn(move |context| sending.lock().poll_message(context).map(Some));
        let replies = raw_grpc::stream(&raw_grpc::connect(port).await?, messages).await?;
        tokio::spawn(receive(shared.clone(), replies));
        Ok(Handle(shared))
    }

    /// Writes many values in one message.
    pub(crate) async fn write_all(&self, puts: &[Put]) -> Outcome<()> {
        let mut slots = Vec::new();
        poll_fn(|context| {
            let mut state = self.0.lock();
            if slots.is_empty() {
                for Put { key, value } in puts {
                    let (slot, sender) = state.begin(*key, Some(value), context);
                    slots.push(slot);
                    sender.into_iter().for_each(Waker::wake);
                }
            }
            while let Some(slot) = slots.last() {
                std::task::ready!(state.poll_reply(*slot, context))?;
                slots.pop();
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Writes `value`, or reads the key if `value` is `None`.
    async fn call(&self, key: u32, value: Option<&[u8]>) -> Outcome<Option<Bytes>> {
        let mut slot = None;
        poll_fn(|context| {
            let mut state = self.0.lock();
            match slot {
                Some(slot) => state.poll_reply(slot, context),
                None => {
                    let (given, sender) = state.begin(key, value, context);
                    slot = Some(given);
                    drop(state);
                    sender.into_iter().for_each(Waker::wake);
                    Poll::Pending
                }
            }
        })
        .await
    }
}

impl Client for Handle {
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        self.call(key, Some(&value)).await?;
        Ok(())
    }

    /// The leader answers all reads, because its memory contains all acknowledged writes. No other node can replace this leader.
    async fn read(&self, key: u32, _: Freshness) -> Outcome<Option<Bytes>> {
        self.call(key, None).await
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

impl State {
    /// Adds a call to the next message. Returns the call's slot and the waker of the sending task. The caller must wake this task.
    fn begin(&mut self, key: u32, value: Option<&[u8]>, context: &Context<'_>) -> (u32, Option<Waker>) {
        let call = Call::Waiting(context.waker().clone());
        let slot = match self.free.pop() {
            Some(slot) => {
                self.calls[slot as usize] = call;
                slot
            }
            None => {
                self.calls.push(call);
                self.calls.len() as u32 - 1
            }
        };
        let (kind, send_buffer) = match value {
            Some(_) => (WRITES, &mut self.writes),
            None => (READS, &mut self.reads),
        };
        let bytes = &mut send_buffer.bytes;
        if bytes.is_empty() {
            bytes.put_u8(kind);
        }
        bytes.put_u32_le(slot);
        bytes.put_u32_le(key);
        if let Some(value) = value {
            bytes.put_u32_le(value.len() as u32);
            bytes.put_slice(value);
        }
        (slot, send_buffer.sender())
    }

    fn poll_reply(&mut self, slot: u32, context: &Context<'_>) -> Poll<Outcome<Option<Bytes>>> {
        match &mut self.calls[slot as usize] {
            Call::Answered(value) => {
                let value = value.take();
                self.free.push(slot);
                Poll::Ready(Ok(value))
            }
            Call::Waiting(waker) => {
                if let Some(why) = &self.ended {
                    return Poll::Ready(Err(format!("the probe's stream ended: {why}").into()));
                }
                waker.clone_from(context.waker());
                Poll::Pending
            }
        }
    }

    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Bytes> {
        match self.writes.poll(context) {
            Poll::Pending => self.reads.poll(context),
            ready => ready,
        }
    }

    /// Stores the replies of one message. Returns the wakers of the callers that now have their reply.
    fn answer(&mut self, mut replies: Bytes) -> Vec<Waker> {
        let mut wakers = Vec::with_capacity(replies.len() / 8);
        while let (Ok(slot), Ok(length)) = (replies.try_get_u32_le(), replies.try_get_u32_le()) {
            let value = (length != NO_VALUE).then(|| replies.split_to(length as usize));
            if let Some(call) = self.calls.get_mut(slot as usize)
                && let Call::Waiting(waker) = mem::replace(call, Call::Answered(value))
            {
                wakers.push(waker);
            }
        }
        wakers
    }
}

/// Wakes the callers whose replies have arrived. When the stream ends, wakes all callers.
async fn receive(shared: Arc<Shared>, mut replies: Streaming<Bytes>) {
    let ended = loop {
        match replies.message().await {
            Ok(Some(message)) => {
                let wakers = shared.lock().answer(message);
                wakers.into_iter().for_each(Waker::wake);
            }
            Ok(None) => break "the leader closed the stream".to_owned(),
            Err(status) => break status.to_string(),
        }
    };
    let mut state = shared.lock();
    state.ended = Some(ended);
    for call in &state.calls {
        if let Call::Waiting(waker) = call {
            waker.wake_by_ref();
        }
    }
}
