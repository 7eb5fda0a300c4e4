//! Carries the calls of one caller to one node of the network.

use std::fmt;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::{AbortHandle, AbortRegistration, BoxFuture};
use futures_util::stream::{BoxStream, StreamExt};
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::transport::calls::{Method, Traffic};
use lovebird_core::ports::transport::{Replies, TransportResult};
use tokio::sync::oneshot;

use super::channel::{broken, channel, connection_closed, error_for_caller};
use super::tasks::{CallTask, RequestSender, spawn_on};
use super::window::{Credit, Window};
use super::{Delivery, Link, MemoryNetwork, NodeHandle};
use crate::calls::{Carrier, Proxy, check_reply, once, only, serve};
use crate::lanes::Lanes;
use crate::wire::Message;

/// A node, with the links from the caller to the node and back.
pub(super) struct MemoryCarrier {
    outbound: Link,
    inbound: Link,
    /// The node that the caller expects; `None` for any node.
    expected: Option<NodeId>,
    lanes: Arc<Lanes<Window>>,
}

impl fmt::Debug for MemoryCarrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.outbound.from, self.outbound.to)
    }
}

#[async_trait]
impl Carrier for MemoryCarrier {
    fn address(&self) -> &str {
        &self.outbound.to
    }

    async fn carry(
        &self,
        method: Method,
        mut requests: BoxStream<'static, Message>,
    ) -> TransportResult<Replies<Bytes>> {
        // The first message finds the node, which checks the permission.
        let first = only(&mut requests).await.to_bytes();
        let Arrival { node, at, again } = self.send_first(method, first.len()).await?;
        let (endpoint, outbound) = (node.endpoint.clone(), self.outbound.clone());
        let (reset, registration) = AbortHandle::new_pair();

        // A stream of requests gets a channel, which a task of the caller fills.
        if method.streams_requests {
            let (mut to_node, at_node) = channel(outbound, method.traffic.request, reset.clone());
            if let Some(again) = again {
                lovebird_core::sometimes!("the beginning of a stream arrives twice");
                let prefix = to_node.record_prefix();
                self.repeat(method, &node, again, move || prefix.messages());
            }
            to_node.begin(at, first);
            let sender = RequestSender::spawn(node.removal.clone(), to_node.pump(requests.map(Ok).boxed()));
            let accept = Box::pin(serve(endpoint, method, at_node.messages()));
            return self.replies(method, &node, (reset, registration), accept, Some(sender)).await;
        }

        // A single request waits on the node until its arrival time.
        if let Some(again) = again {
            lovebird_core::sometimes!("a call arrives twice");
            let copy = first.clone();
            self.repeat(method, &node, again, move || once(Ok(copy)));
        }
        let accept = Box::pin(async move {
            outbound.until(at).await;
            serve(endpoint, method, once(Ok(first))).await
        });
        if method.streams_replies {
            self.replies(method, &node, (reset, registration), accept, None).await
        } else {
            Ok(once(Ok(self.reply(method, &node, accept).await?)))
        }
    }
}

impl MemoryCarrier {
    pub(super) fn proxy(
        network: MemoryNetwork,
        own_address: Arc<str>,
        address: Arc<str>,
        expected: Option<NodeId>,
        lanes: Arc<Lanes<Window>>,
    ) -> Proxy {
        let outbound = Link { network: network.clone(), from: own_address.clone(), to: address.clone() };
        let inbound = Link { network, from: address, to: own_address };
        Proxy(Box::new(MemoryCarrier { outbound, inbound, expected, lanes }))
    }

    fn credit(&self, method: Method) -> Credit {
        let divisor = self.inbound.network.0.conditions.as_ref().map_or(1, |it| it.window_divisor());
        Credit::new(self.lanes.choose(&method, usize::MAX, |windows| Window::new(windows, divisor)))
    }

    /// Sends the first message of a call. It does not have to wait for earlier messages. If it is lost, this function never returns.
    async fn send_first(&self, method: Method, bytes: usize) -> TransportResult<Arrival> {
        let Traffic { opening, repeatable, .. } = *method.traffic;
        match self.outbound.delivery(opening, bytes, Duration::ZERO, repeatable) {
            Delivery::Arrives { at, again } => {
                match self.outbound.network.connect(&self.outbound, self.expected, method.action) {
                    Ok(node) => {
                        let again = again.filter(|_| repeatable).map(|again| again.max(at));
                        Ok(Arrival { node, at, again })
                    }
                    Err(error) => {
                        // The caller gets this error only at the time when the message would have arrived.
                        self.outbound.until(at).await;
                        Err(error)
                    }
                }
            }
            Delivery::Lost => std::future::pending().await,
            Delivery::Reset => {
                lovebird_core::sometimes!("a connection is reset before a call arrives");
                Err(broken(self.address(), "the connection was reset".to_owned()))
            }
        }
    }

    /// Delivers a call a second time. The caller gets only the replies to the first delivery, so these replies are discarded.
    fn repeat(
        &self,
        method: Method,
        node: &NodeHandle,
        at: Duration,
        requests: impl FnOnce() -> Replies<Bytes> + Send + 'static,
    ) {
        let (outbound, endpoint) = (self.outbound.clone(), node.endpoint.clone());
        spawn_on(node, async move {
            outbound.until(at).await;
            if let Ok(replies) = serve(endpoint, method, requests()).await {
                replies.for_each(|_| ready(())).await;
            }
        });
    }

    /// Runs the handler of a call with a single reply in a task of the node, and waits for the reply.
    async fn reply(
        &self,
        method: Method,
        node: &NodeHandle,
        accept: BoxFuture<'static, TransportResult<Replies<Message>>>,
    ) -> TransportResult<Bytes> {
        let (answer, answered) = oneshot::channel();
        let (inbound, traffic, credit) = (self.inbound.clone(), method.traffic, self.credit(method));
        let _task = CallTask::spawn_on(node, async move {
            let reply = async { only(&mut accept.await?).await }.await;
            let reply = for_caller(&inbound.from, reply).map(|reply| reply.to_bytes());
            // The caller waits for this reply, so it is read at once.
            drop(credit.take(1).await);
            reply_to(&inbound, traffic.reply, reply.as_ref().map_or(0, Bytes::len), |at| {
                // Sending fails only if the caller has just given up.
                let _ = answer.send((at, reply));
            })
            .await;
        });
        let (at, reply) = answered.await.map_err(|_| connection_closed(self.address()))?;
        self.inbound.until(at).await;
        reply
    }

    /// Runs the handler of a stream in a task of the node, and waits until the node accepts the stream. Returns the replies as they arrive.
    /// Dropping them ends the handler and `sender`.
    async fn replies(
        &self,
        method: Method,
        node: &NodeHandle,
        reset: (AbortHandle, AbortRegistration),
        accept: BoxFuture<'static, TransportResult<Replies<Message>>>,
        sender: Option<RequestSender>,
    ) -> TransportResult<Replies<Bytes>> {
        let (traffic, credit) = (method.traffic, self.credit(method));
        let (to_caller, at_caller) = channel(self.inbound.clone(), traffic.reply, reset.0.clone());
        let (answer, answered) = oneshot::channel();
        let (address, inbound) = (self.outbound.to.clone(), self.inbound.clone());
        let task = CallTask::abortable(node, reset, async move {
            let (replies, answered) = match accept.await {
                Ok(replies) => (Some(replies), Ok(())),
                Err(error) => (None, Err(error_for_caller(&address, error))),
            };
            let mut last = None;
            reply_to(&inbound, traffic.accepted, 0, |at| {
                // Sending fails only if the caller has just given up.
                last = answer.send((at, answered)).is_ok().then_some(at);
            })
            .await;
            if let (Some(replies), Some(last)) = (replies, last) {
                to_caller
                    .after(last)
                    .within(credit)
                    .pump(replies.map(move |reply| for_caller(&address, reply)).boxed())
                    .await;
            }
        });
        let (at, accepted) = answered.await.map_err(|_| connection_closed(self.address()))?;
        self.inbound.until(at).await;
        accepted?;
        let guards = (sender, task);
        Ok(at_caller.messages().map(move |reply| (&guards, reply).1).boxed())
    }
}

/// Where and when the first message of a call arrives.
struct Arrival {
    node: NodeHandle,
    at: Duration,
    /// Arrival time of the second delivery.
    again: Option<Duration>,
}

/// Sends a reply that does not have to wait for earlier replies. Calls `send` with the arrival time of the reply. If the connection breaks,
/// `send` is not called. If the reply is lost, this function never returns.
async fn reply_to(inbound: &Link, kind: &'static str, bytes: usize, send: impl FnOnce(Duration)) {
    match inbound.delivery(kind, bytes, Duration::ZERO, false) {
        Delivery::Arrives { at, .. } => send(at),
        Delivery::Lost => std::future::pending().await,
        Delivery::Reset => {}
    }
}

/// Converts a reply of the node at `address` to what the caller gets.
fn for_caller(address: &str, reply: TransportResult<Message>) -> TransportResult<Message> {
    let reply = reply.map_err(|error| error_for_caller(address, error))?;
    check_reply(reply).map_err(|reason| broken(address, reason))
}
