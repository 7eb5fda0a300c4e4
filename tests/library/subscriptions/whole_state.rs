//! Subscribers that ask for the whole state first, and for records after that. If many subscribers ask for the state at the same time, they
//! share one copy.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use lovebird::{Context, Event, Node, Snapshot, StateMachine};
use lovebird_core::ports::transport::{IfPurged, SubscribeReply, SubscribeRequest};

use lovebird_tests::in_memory::{Cluster, quick, until};

/// Counts how often the state is written, and can block the writing.
#[derive(Default)]
struct WriteControl {
    writes: AtomicU64,
    held: AtomicBool,
}

#[derive(Default)]
struct SlowSnapshot {
    sum: u64,
    control: Arc<WriteControl>,
}

struct SumSnapshot {
    sum: u64,
    control: Arc<WriteControl>,
}

impl Snapshot for SumSnapshot {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        self.control.writes.fetch_add(1, Ordering::SeqCst);
        while self.control.held.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        out.write_all(&self.sum.to_le_bytes())
    }

    fn read(input: &mut dyn Read) -> io::Result<Self> {
        let mut sum = [0; 8];
        input.read_exact(&mut sum)?;
        Ok(SumSnapshot { sum: u64::from_le_bytes(sum), control: Arc::default() })
    }
}

impl StateMachine for SlowSnapshot {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = SumSnapshot;

    fn apply(&mut self, _: &Context, add: u64) {
        self.sum += add;
    }

    fn query(&self, _: &Context, _: ()) {}

    fn snapshot(&self) -> SumSnapshot {
        SumSnapshot { sum: self.sum, control: self.control.clone() }
    }

    fn restore(&mut self, captured: SumSnapshot) {
        self.sum = captured.sum;
    }
}

/// Blocks the writing of the state. The writing continues when this value is dropped, even if the test fails.
struct Held(Arc<WriteControl>);

impl Held {
    fn up(control: &Arc<WriteControl>) -> Held {
        control.held.store(true, Ordering::SeqCst);
        Held(control.clone())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.0.held.store(false, Ordering::SeqCst);
    }
}

async fn slow_node() -> (Cluster<SlowSnapshot>, Arc<WriteControl>) {
    let control = Arc::new(WriteControl::default());
    let shared = control.clone();
    let cluster =
        Cluster::start_with(1, quick(), move |_| SlowSnapshot { sum: 0, control: shared.clone() }).await;
    cluster.client_at("writer", &[1]).propose(7).await.unwrap();
    (cluster, control)
}

async fn ask_for_state<S: lovebird::Service>(
    node: &Node<S>,
) -> lovebird_core::ports::transport::Replies<SubscribeReply> {
    let request = SubscribeRequest {
        cluster: Default::default(),
        group: 0,
        from: 0,
        if_purged: IfPurged::SendState,
        incarnation: 0,
    };
    node.endpoint().subscribe(request).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_gets_heartbeats_while_the_state_is_written() {
    let (mut cluster, control) = slow_node().await;
    let held = Held::up(&control);
    let mut replies = ask_for_state(cluster.node(1)).await;
    // Writing the state may take a long time. Meanwhile, the node must send heartbeats, so the test waits for two of them.
    for _ in 0..2 {
        let sign = tokio::time::timeout(Duration::from_secs(4), replies.next()).await;
        assert_eq!(sign.expect("the node sends no heartbeat"), Some(Ok(SubscribeReply::Idle)));
    }
    drop(held);
    let state = replies.next().await.unwrap().unwrap();
    let SubscribeReply::State { index: 1, bytes, .. } = state else { panic!("{state:?}") };
    assert_eq!(&bytes[..], 7_u64.to_le_bytes(), "the reply must hold the state without the sessions");
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_that_ask_for_the_state_together_share_one_copy() {
    let (mut cluster, control) = slow_node().await;
    let held = Held::up(&control);
    let client = cluster.client_at("reader", &[1]);
    let asking: Vec<_> = (0..30)
        .map(|_| {
            let mut subscription = client.subscribe_with_state();
            tokio::spawn(async move { subscription.next().await.unwrap() })
        })
        .collect();
    until("the state is being written", || (control.writes.load(Ordering::SeqCst) > 0).then_some(())).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    drop(held);
    for asked in asking {
        let event = asked.await.unwrap();
        assert!(matches!(&event, Event::State { index: 1, snapshot } if snapshot.sum == 7), "{event:?}");
    }
    assert_eq!(control.writes.load(Ordering::SeqCst), 1);
    cluster.kill_all().await;
}
