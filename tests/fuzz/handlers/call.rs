//! One hostile call: its bytes, and the behavior of its caller.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::transport::Endpoint;
use lovebird_transport::fuzzing::{self, Request, RequestBody};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::input::Input;
use super::requests::Facts;

/// The next call begins after this time, even if the replies to this call have not arrived.
const REPLY_TIMEOUT: Duration = Duration::from_millis(2);

pub(super) struct Call {
    pub(super) to: RaftId,
    method: &'static str,
    body: RequestBody,
    /// The caller stops reading after this many pieces of the response.
    reads_max: usize,
    is_cancelled: bool,
}

impl Call {
    pub(super) fn new(input: &mut Input, mut facts: Facts) -> Call {
        let (to, is_damaged) = (input.one_of(&facts.members), input.rarely());
        if is_damaged {
            // Session ids are consecutive. Damage could turn the attacker's session into the honest client's session.
            facts.sessions = [1, 2];
        }
        let request = facts.request(input, to);
        if std::env::var_os("LOVEBIRD_FUZZ_PRINT").is_some() {
            eprintln!("to {to} in term {}, damaged: {is_damaged}: {request:?}", facts.term);
        }
        // Other damage could turn these two requests into a believable forgery or a valid change of the members.
        let damages: &[Damage] = match request {
            Request::change(_) => &[Damage::Remove, Damage::Repeat],
            Request::append(..) => &[Damage::Remove, Damage::Repeat, Damage::Truncate],
            _ => &[Damage::Remove, Damage::Repeat, Damage::Truncate, Damage::Overwrite, Damage::Insert],
        };
        let (method, mut messages) = request.encode();
        if is_damaged {
            input.one_of(damages).apply(input, &mut messages);
        }
        let body = body(input, &messages);
        Call { to, method, body, reads_max: input.one_of(&[200, 1, 0]), is_cancelled: input.rarely() }
    }

    /// Starts the call, and waits briefly for replies. Unless the caller cancels the call, it stays open until `open` is dropped.
    pub(super) async fn start(self, node: Arc<dyn Endpoint>, open: &mut JoinSet<()>) {
        let (reading, has_read) = oneshot::channel::<()>();
        let task = open.spawn(async move {
            let mut response = fuzzing::call(node, self.method, self.body).await;
            response.by_ref().take(self.reads_max).count().await;
            drop(reading);
            std::future::pending().await
        });
        let _ = tokio::time::timeout(REPLY_TIMEOUT, has_read).await;
        if self.is_cancelled {
            task.abort();
        }
    }
}

/// Puts the gRPC prefix before each message, and cuts the result into two pieces. Sometimes the second piece never arrives.
fn body(input: &mut Input, messages: &[Bytes]) -> RequestBody {
    let mut bytes = BytesMut::new();
    for message in messages {
        bytes.put_u8(0);
        bytes.put_u32(message.len() as u32);
        bytes.put_slice(message);
    }
    let first = bytes.split_to(usize::from(input.byte()).min(bytes.len()));
    let pieces = [first, bytes].into_iter().take(input.mostly(2, |_| 1)).map(BytesMut::freeze).collect();
    RequestBody { pieces, stays_open: input.rarely() }
}

/// Damage to one encoded message of a call.
#[derive(Clone, Copy)]
enum Damage {
    Remove,
    Repeat,
    Truncate,
    Overwrite,
    Insert,
}

impl Damage {
    fn apply(self, input: &mut Input, messages: &mut Vec<Bytes>) {
        let index = usize::from(input.byte()) % messages.len();
        let message = messages[index].clone();
        let (before, after) = message.split_at(usize::from(input.byte()) % (message.len() + 1));
        match self {
            Damage::Remove => drop(messages.remove(index)),
            Damage::Repeat => messages.push(message),
            Damage::Truncate => messages[index].truncate(before.len()),
            Damage::Overwrite => {
                messages[index] =
                    [before, &[input.byte()], after.get(1..).unwrap_or_default()].concat().into();
            }
            Damage::Insert => messages[index] = [before, &input.bytes(), after].concat().into(),
        }
    }
}
