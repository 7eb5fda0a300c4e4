//! Both ends of every call, generated from the [table of calls](lovebird_core::ports::transport::calls).
//!
//! [`Proxy`] turns a call of an [`Endpoint`] into messages, and [`serve`] turns them back into the same call on the node. Between the two, a
//! [`Carrier`] moves the messages without knowing their types. So a transport has no code for any particular call.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use lovebird_core::format::directory::Arrangement;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::transport::calls::Method;
use lovebird_core::ports::transport::*;

use crate::limits::check_size;
use crate::stream::{ErrorSlot, SenderHandles, end_with_error, incoming, outgoing};
use crate::wire::{Frame, Message, Wire};

/// Carries calls to one node, and there passes them to [`serve`]. Keeps the contract of a proxy.
#[async_trait]
pub(crate) trait Carrier: Debug + Send + Sync + 'static {
    /// The address of the node.
    fn address(&self) -> &str;

    /// Sends the requests, and waits until the node has accepted the call. Returns the replies. A side of `method` that is not a stream has
    /// exactly one message.
    async fn carry(
        &self,
        method: Method,
        requests: BoxStream<'static, Message>,
    ) -> TransportResult<Replies<Bytes>>;
}

/// The endpoint of a remote node.
#[derive(Debug)]
pub(crate) struct Proxy(pub(crate) Box<dyn Carrier>);

/// A call that the node has accepted.
struct Accepted {
    address: String,
    replies: Replies<Bytes>,
    /// The stream of requests, if the call has one.
    requests: Option<SenderHandles>,
}

impl Proxy {
    /// Makes a call with a single request.
    async fn send(&self, path: &str, request: impl Wire) -> TransportResult<Accepted> {
        let method = method_at(path);
        let method = Method { traffic: request.traffic().unwrap_or(method.traffic), ..method };
        let request = request.into_message();
        check_size(&request)?;
        self.carry(method, once(request), None).await
    }

    /// Makes a call with a stream of requests.
    async fn open<O: Send + 'static, M: Send + 'static>(
        &self,
        path: &str,
        open: O,
        requests: BoxStream<'static, M>,
    ) -> TransportResult<Accepted>
    where
        Frame<O, M>: Wire,
    {
        let (frames, handles) = outgoing(open, requests);
        self.carry(method_at(path), frames, Some(handles)).await
    }

    async fn carry(
        &self,
        method: Method,
        messages: BoxStream<'static, Message>,
        requests: Option<SenderHandles>,
    ) -> TransportResult<Accepted> {
        let replies = self.0.carry(method, messages).await?;
        Ok(Accepted { address: self.0.address().to_owned(), replies, requests })
    }
}

impl Accepted {
    /// Returns the only reply.
    async fn reply<R: Wire>(mut self) -> TransportResult<R> {
        read_reply(&self.address, only(&mut self.replies).await?)
    }

    /// Passes the replies on as they arrive. If the requests ended with an error, this error becomes the last reply. The requests end when
    /// the replies end or are dropped.
    fn replies<R: Wire>(self) -> Replies<R> {
        let Accepted { address, replies, requests } = self;
        let (error_slot, cancel) = requests.map(|handles| (handles.error_slot, handles.cancel)).unzip();
        let replies = replies.map(move |reply| read_reply(&address, reply?));
        end_with_error(error_slot.unwrap_or_default(), cancel, replies)
    }
}

/// Decodes a reply. If the reply cannot be decoded, the error is `Broken`, because the node has already handled the request.
fn read_reply<R: Wire>(address: &str, reply: Bytes) -> TransportResult<R> {
    R::from_bytes(reply).map_err(|error| TransportError::Broken {
        address: address.to_owned(),
        reason: format!("cannot decode its reply: {error}"),
    })
}

/// Checks the size of a reply. If the reply is too large, returns the error as text. The node has already handled the request at this
/// point. So the caller of this function must not turn the error into a refusal.
pub(crate) fn check_reply(reply: Message) -> Result<Message, String> {
    check_size(&reply).map_err(|error| format!("cannot send the reply: {error}"))?;
    Ok(reply)
}

fn method_at(path: &str) -> Method {
    Method::at(path).expect("the path is from the table")
}

/// A side of a call that is not a stream.
pub(crate) fn once<T: Send + 'static>(message: T) -> BoxStream<'static, T> {
    stream::iter([message]).boxed()
}

/// Takes the message out of the result of [`once`].
pub(crate) async fn only<T>(messages: &mut BoxStream<'static, T>) -> T {
    messages.next().await.expect("each side of a call has a first message")
}

/// Converts a node's replies. If the requests ended with an error, this error becomes the last reply.
fn write_replies<R: Wire>(error_slot: ErrorSlot, replies: Replies<R>) -> Replies<Message> {
    end_with_error(error_slot, (), replies.map(|reply| reply.map(Wire::into_message)))
}

type Reply<T> = T;

/// The body of a method of [`Proxy`], for each shape.
macro_rules! make_call {
    ($proxy:ident, $path:literal, $first:tt -> Reply) => {
        $proxy.send($path, $first).await?.reply().await
    };
    ($proxy:ident, $path:literal, $first:tt -> Replies) => {
        Ok($proxy.send($path, $first).await?.replies())
    };
    ($proxy:ident, $path:literal, $first:tt $requests:ident -> Replies) => {
        Ok($proxy.open($path, $first, $requests).await?.replies())
    };
}

/// An arm of [`serve`], for each shape.
macro_rules! answer_call {
    ($messages:ident, $first:tt -> Reply, $call:expr) => {{
        let $first = Wire::from_bytes(only(&mut $messages).await?)?;
        once(Ok($call.await?.into_message()))
    }};
    ($messages:ident, $first:tt -> Replies, $call:expr) => {{
        let $first = Wire::from_bytes(only(&mut $messages).await?)?;
        write_replies(ErrorSlot::default(), $call.await?)
    }};
    ($messages:ident, $first:tt $requests:ident -> Replies, $call:expr) => {{
        let ($first, $requests, error_slot) = incoming($messages).await?;
        write_replies(error_slot, $call.await?)
    }};
}

macro_rules! both_ends {
    (
        methods { $(
            $method:ident($($argument:ident: $type:ty),+) $([$requests:ident: $item:ty])? -> $shape:ident<$reply:ty>,
            $path:literal, $action:ident, $repeatable:ident, $kind:literal $({ $($names:tt)* })?;
        )* }
        named $named:tt
    ) => {
        #[allow(unused_parens, reason = "a single argument is no tuple")]
        #[async_trait]
        impl Endpoint for Proxy {
            $(async fn $method(
                &self,
                $($argument: $type,)+
                $($requests: BoxStream<'static, $item>,)?
            ) -> TransportResult<$shape<$reply>> {
                make_call!(self, $path, ($($argument),+) $($requests)? -> $shape)
            })*
        }

        /// Decodes a call, passes it to the node, and waits until the node has accepted it. Returns the replies. If the caller gives up,
        /// the carrier drops this future or the replies, and the node stops handling the call.
        #[allow(unused_parens, reason = "a single argument is no tuple")]
        pub(crate) async fn serve(
            node: Arc<dyn Endpoint>,
            method: Method,
            mut messages: Replies<Bytes>,
        ) -> TransportResult<Replies<Message>> {
            Ok(match method.path {
                $($path => answer_call!(
                    messages, ($($argument),+) $($requests)? -> $shape, node.$method($($argument,)+ $($requests)?)
                ),)*
                path => unreachable!("the table has no method {path}"),
            })
        }
    };
}

lovebird_core::table_of_calls!(both_ends);

#[cfg(test)]
mod tests;
