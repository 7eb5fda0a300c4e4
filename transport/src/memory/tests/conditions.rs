//! Tests of the network conditions. Each test sets the delivery of some messages, and moves the clock.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, StreamExt, pending};
use lovebird_core::format::entry::EntryId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{
    AppendReply, AppendRequest, Change, ChangeRequest, Endpoint, ProposalKind, ProposeOpen, ProposeRequest,
    Replies, Transport, TransportError,
};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{append, assert_pending, route, run};
use crate::conformance::{Behavior, Event, Events, ScriptedNode};
use crate::memory::{Conditions, Delivery, Envelope, MemoryNetwork};

const NEVER: Option<Duration> = None;

/// Conditions with a fixed list of deliveries for each message kind, and a clock that the test moves.
struct ScriptedConditions {
    deliveries: Mutex<BTreeMap<&'static str, VecDeque<Delivery>>>,
    seen: Mutex<Vec<(&'static str, bool)>>,
    now: watch::Sender<Duration>,
}

impl ScriptedConditions {
    /// Sets the deliveries of the next messages of a kind. All others arrive at once.
    fn next(&self, kind: &'static str, deliveries: impl IntoIterator<Item = Delivery>) {
        self.deliveries.lock().unwrap().entry(kind).or_default().extend(deliveries);
    }

    fn advance_to(&self, millis: u64) {
        self.now.send_replace(Duration::from_millis(millis));
    }
}

impl Conditions for ScriptedConditions {
    fn delivery(&self, envelope: &Envelope<'_>) -> Delivery {
        self.seen.lock().unwrap().push((envelope.kind, envelope.repeatable));
        let delivery = self.deliveries.lock().unwrap().get_mut(envelope.kind).and_then(VecDeque::pop_front);
        delivery.unwrap_or(Delivery::Arrives { at: *self.now.borrow(), again: None })
    }

    fn until(&self, time: Duration) -> BoxFuture<'static, ()> {
        let mut now = self.now.subscribe();
        Box::pin(async move {
            now.wait_for(|now| *now >= time).await.unwrap();
        })
    }
}

fn at(millis: u64) -> Delivery {
    Delivery::Arrives { at: Duration::from_millis(millis), again: NEVER }
}

fn again(millis: u64) -> Delivery {
    Delivery::Arrives { at: Duration::ZERO, again: Some(Duration::from_millis(millis)) }
}

/// Creates a network with a scripted node, its conditions, and a proxy for the node.
fn network(behavior: Behavior) -> (Arc<ScriptedConditions>, MemoryNetwork, Arc<dyn Endpoint>, Events) {
    let now = watch::Sender::new(Duration::from_millis(1));
    let conditions =
        Arc::new(ScriptedConditions { deliveries: Mutex::default(), seen: Mutex::default(), now });
    let network = MemoryNetwork::with_conditions(conditions.clone());
    let (script, events) = ScriptedNode::new(behavior);
    network.register("node", script);
    let proxy = network.transport("client").endpoint("node");
    (conditions, network, proxy, events)
}

/// Creates a stream of requests, and the sender that feeds it.
fn requests() -> (mpsc::UnboundedSender<AppendRequest>, BoxStream<'static, AppendRequest>) {
    let (requests, source) = mpsc::unbounded_channel();
    let source = UnboundedReceiverStream::new(source);
    (requests, source.boxed())
}

async fn accepted(replies: &mut Replies<AppendReply>, raft_index: u64) {
    assert_eq!(replies.next().await, Some(Ok(AppendReply::Accepted(Some(EntryId::new(1, raft_index))))));
}

async fn broken(replies: &mut Replies<AppendReply>) {
    let reply = replies.next().await;
    assert!(matches!(reply, Some(Err(TransportError::Broken { .. }))), "{reply:?}");
}

/// Checks that nothing more happens on the node.
async fn assert_idle(events: &mut Events) {
    assert_pending(&mut Box::pin(events.next())).await;
}

#[test]
fn calls_overtake_one_another() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
        conditions.next("status", [at(10), at(5)]);
        conditions.next("status reply", [at(7)]);
        let (mut first, mut second) = (proxy.status(1), proxy.status(2));
        assert_pending(&mut first).await;
        assert_pending(&mut second).await;
        conditions.advance_to(5);
        assert_pending(&mut second).await;
        events.expect_request("status", &2).await;
        conditions.advance_to(7);
        second.await.unwrap();
        assert_pending(&mut first).await;
        conditions.advance_to(10);
        first.await.unwrap();
        events.expect_request("status", &1).await;
    });
}

#[test]
fn a_stream_stays_in_order_despite_delays() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
        // The arrival times must be in a mixed order. Their exact values do not matter.
        let shuffled = |factor: u64| (0..100).map(move |raft_index| at(raft_index * factor % 97));
        conditions.next("append", shuffled(31));
        conditions.next("append reply", shuffled(57));
        let (requests, source) = requests();
        let mut replies = proxy.append(route(), source).await.unwrap();
        (0..100).for_each(|raft_index| requests.send(append(raft_index)).unwrap());
        let clock = runtime::spawn(async move {
            for millis in 2..100 {
                conditions.advance_to(millis);
                runtime::yield_now().await;
            }
        });
        events.expect_request("append", &route()).await;
        for raft_index in 0..100 {
            accepted(&mut replies, raft_index).await;
            events.expect_request("append", &append(raft_index)).await;
        }
        clock.ended().await;
    });
}

#[test]
fn a_message_does_not_arrive_before_its_time() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
        conditions.next("append opening", [at(3)]);
        conditions.next("append", [at(9), at(2)]);
        let (requests, source) = requests();
        let mut opening = proxy.append(route(), source);
        (1..=2).for_each(|raft_index| requests.send(append(raft_index)).unwrap());
        assert_pending(&mut opening).await;
        conditions.advance_to(3);
        let mut replies = opening.await.unwrap();
        events.expect_request("append", &route()).await;
        conditions.advance_to(8);
        assert_pending(&mut replies.next()).await;
        conditions.advance_to(9);
        accepted(&mut replies, 1).await;
        accepted(&mut replies, 2).await;
    });
}

#[test]
fn a_lost_request_stops_its_direction_alone() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
        conditions.next("append", [at(1), Delivery::Lost]);
        conditions.next("append reply", [at(20)]);
        let (requests, source) = requests();
        let mut replies = proxy.append(route(), source).await.unwrap();
        (1..=3).for_each(|raft_index| requests.send(append(raft_index)).unwrap());
        assert_pending(&mut replies.next()).await;
        conditions.advance_to(20);
        accepted(&mut replies, 1).await;
        conditions.advance_to(10_000);
        assert_pending(&mut replies.next()).await;
        drop(replies);
        events.expect_request("append", &route()).await;
        events.expect_request("append", &append(1)).await;
        assert!(matches!(events.next().await, Event::EndOfRequests | Event::Dropped));
    });
}

#[test]
fn a_request_is_handled_even_if_its_reply_is_lost() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
        conditions.next("append reply", [at(1), Delivery::Lost]);
        conditions.next("status reply", [Delivery::Lost]);
        let (requests, source) = requests();
        let mut replies = proxy.append(route(), source).await.unwrap();
        (1..=3).for_each(|raft_index| requests.send(append(raft_index)).unwrap());
        accepted(&mut replies, 1).await;
        assert_pending(&mut replies.next()).await;
        events.expect_request("append", &route()).await;
        events.expect_request("append", &append(1)).await;
        events.expect_request("append", &append(2)).await;

        let mut call = proxy.status(1);
        assert_pending(&mut call).await;
        events.expect_request("status", &1).await;
    });
}

#[test]
fn a_reset_is_seen_at_both_ends() {
    for reset in ["append", "append reply"] {
        run(async move {
            // The script never ends this stream. So if the stream ends, the reset was the cause.
            let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
            conditions.next(reset, [at(1), Delivery::Reset]);
            let (requests, source) = requests();
            let mut replies = proxy.append(route(), source).await.unwrap();
            requests.send(append(1)).unwrap();
            accepted(&mut replies, 1).await;
            requests.send(append(2)).unwrap();
            broken(&mut replies).await;
            events.expect_drop().await;
        });
    }
}

#[test]
fn an_unread_stream_can_be_reset() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Ignore);
        conditions.next("append", [Delivery::Reset]);
        let (requests, source) = requests();
        let mut replies = proxy.append(route(), source).await.unwrap();
        assert_pending(&mut replies.next()).await;
        requests.send(append(1)).unwrap();
        broken(&mut replies).await;
        events.expect_drop().await;
    });
}

#[test]
fn a_reset_call_may_have_been_handled() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
        conditions.next("status", [Delivery::Reset]);
        conditions.next("status reply", [Delivery::Reset]);
        for group in 1..=2 {
            let reply = proxy.status(group).await;
            assert!(matches!(reply, Err(TransportError::Broken { .. })), "{reply:?}");
        }
        events.expect_request("status", &2).await;
        assert_idle(&mut events).await;
    });
}

#[test]
fn a_duplicate_call_is_handled_twice_and_answered_once() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
        conditions.next("status", [again(50)]);
        proxy.status(1).await.unwrap();
        events.expect_request("status", &1).await;
        assert_idle(&mut events).await;
        conditions.advance_to(50);
        events.expect_request("status", &1).await;
        assert_idle(&mut events).await;
        let replies =
            conditions.seen.lock().unwrap().iter().filter(|(kind, _)| *kind == "status reply").count();
        assert_eq!(replies, 1);
    });
}

#[test]
fn a_duplicate_append_stream_repeats_its_first_requests() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
        conditions.next("append opening", [again(50)]);
        let (requests, source) = requests();
        let mut replies = proxy.append(route(), source).await.unwrap();
        events.expect_request("append", &route()).await;
        for raft_index in 1..=6 {
            requests.send(append(raft_index)).unwrap();
            accepted(&mut replies, raft_index).await;
            events.expect_request("append", &append(raft_index)).await;
        }
        conditions.advance_to(50);
        events.expect_request("append", &route()).await;
        for raft_index in 1..=4 {
            events.expect_request("append", &append(raft_index)).await;
        }
        assert_eq!(events.next().await, Event::EndOfRequests);
        events.expect_drop().await;
        // The first stream continues as before.
        requests.send(append(7)).unwrap();
        accepted(&mut replies, 7).await;
    });
}

#[test]
fn duplicates_do_not_reach_a_restarted_node() {
    run(async {
        let (conditions, network, proxy, _events) = network(Behavior::Answer);
        conditions.next("status", [again(50)]);
        conditions.next("append opening", [again(50)]);
        proxy.status(1).await.unwrap();
        let replies = proxy.append(route(), pending().boxed()).await.unwrap();
        drop(replies);
        let (successor, mut events) = ScriptedNode::new(Behavior::Answer);
        network.register("node", successor);
        conditions.advance_to(50);
        assert_idle(&mut events).await;
    });
}

#[test]
fn commands_and_snapshots_never_arrive_again() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Answer);
        conditions.next("propose opening", [again(50)]);
        let open = ProposeOpen { group: 1, ..ProposeOpen::default() };
        let run = vec![0; 3].into();
        let kind = ProposalKind::Commands;
        let request = ProposeRequest {
            id: 1,
            is_divisible: false,
            kind,
            timeout_ms: 1,
            codec: 1,
            count: 1,
            batch: run,
        };
        let requests = futures_util::stream::iter([request.clone()]).boxed();
        let mut replies = proxy.propose(open, requests).await.unwrap();
        replies.next().await.unwrap().unwrap();
        events.expect_request("propose", &open).await;
        events.expect_request("propose", &request).await;
        drop(replies);
        while !matches!(events.next().await, Event::Dropped) {}
        conditions.advance_to(50);
        assert_idle(&mut events).await;
        let seen = conditions.seen.lock().unwrap();
        assert!(seen.iter().any(|(kind, _)| *kind == "propose"));
        assert!(seen.iter().all(|(_, repeatable)| !repeatable), "{seen:?}");
    });
}

#[test]
fn changes_and_exports_never_arrive_again() {
    run(async {
        let (conditions, _network, proxy, mut events) = network(Behavior::Ignore);
        conditions.next("change", [again(50)]);
        conditions.next("export", [again(50)]);
        let change = Change::Promote { node: 4 };
        let request = ChangeRequest { group: 1, change, expected: None, forwarded: false, incarnation: 0 };
        drop(proxy.change(request.clone()).await.unwrap());
        events.expect_request("change", &request).await;
        assert_eq!(events.next().await, Event::Dropped);
        drop(proxy.export(1).await.unwrap());
        events.expect_request("export", &1).await;
        assert_eq!(events.next().await, Event::Dropped);
        conditions.advance_to(50);
        assert_idle(&mut events).await;
        let seen = conditions.seen.lock().unwrap();
        let kinds = ["change", "change taken", "export", "export taken"];
        assert_eq!(*seen, kinds.map(|kind| (kind, false)));
    });
}

#[test]
fn unreachable_is_reported_after_the_link_delay() {
    run(async {
        let (conditions, network, proxy, _events) = network(Behavior::Answer);
        network.unregister("node");
        conditions.next("status", [at(5), Delivery::Lost]);
        let (mut call, mut lost) = (proxy.status(1), proxy.status(2));
        assert_pending(&mut call).await;
        assert_pending(&mut lost).await;
        conditions.advance_to(5);
        let reply = call.await;
        assert!(matches!(reply, Err(TransportError::Unreachable { .. })), "{reply:?}");
        assert_pending(&mut lost).await;
    });
}
