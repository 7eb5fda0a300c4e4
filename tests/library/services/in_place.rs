//! `apply` on the async runtime. In these tests, the runtime has only the test's own thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lovebird::settings::Config;
use lovebird::status::Stopped;
use lovebird::{Client, Read};

use lovebird_tests::in_memory::{Cluster, HookedSum, LONG, ServiceCall, steady, stop_reason};

const QUICK: u64 = 1;
const SLOW: u64 = 2;
const PANICS_IN_PLACE: u64 = 3;

struct OneNode {
    cluster: Cluster<HookedSum>,
    client: Client<HookedSum>,
    was_in_place: Arc<AtomicBool>,
}

impl OneNode {
    async fn start(applies_in_place: bool) -> OneNode {
        let (was_in_place, runtime) = (Arc::new(AtomicBool::new(false)), thread::current().id());
        let flag = was_in_place.clone();
        let factory = HookedSum::factory(move |_, call| {
            let is_in_place = thread::current().id() == runtime;
            flag.store(is_in_place, Ordering::SeqCst);
            match call {
                ServiceCall::Apply(SLOW) => thread::sleep(Duration::from_millis(500)),
                ServiceCall::Apply(PANICS_IN_PLACE) if is_in_place => {
                    std::panic::resume_unwind(Box::new("out of luck"))
                }
                _ => {}
            }
        });
        let cluster =
            Cluster::start_with(1, Config { applies_in_place, failed_records: None, ..steady() }, factory)
                .await;
        OneNode { client: cluster.node(1).client().with_timeout(LONG), cluster, was_in_place }
    }

    async fn runs_in_place(&self, command: u64) -> bool {
        assert!(self.client.propose(command).await.is_ok() || command == PANICS_IN_PLACE);
        self.was_in_place.load(Ordering::SeqCst)
    }

    /// On a busy machine, even a quick command may seem slow. So this repeats the command.
    async fn run_in_place(&self, command: u64) {
        let begun = Instant::now();
        while !self.runs_in_place(command).await {
            assert!(begun.elapsed() < LONG, "no command runs in place");
        }
    }
}

#[tokio::test]
async fn nothing_runs_in_place_by_default() {
    let node = OneNode::start(false).await;
    for _ in 0..20 {
        assert!(!node.runs_in_place(QUICK).await);
    }
}

#[tokio::test]
async fn after_a_slow_command_the_replicas_thread_takes_over() {
    let node = OneNode::start(true).await;
    node.run_in_place(QUICK).await;
    node.runs_in_place(SLOW).await;
    assert!(!node.runs_in_place(QUICK).await);
}

#[tokio::test]
async fn a_panic_in_place_stops_the_node_and_hides_its_state() {
    let node = OneNode::start(true).await;
    node.run_in_place(PANICS_IN_PLACE).await;
    assert!(matches!(stop_reason(node.cluster.node(1)).await, Stopped::StateMachine { .. }));
    node.client.query((), Read::Stale).await.unwrap_err();
}
