//! Counts the hand-overs of a lone write and a lone read, on three nodes in memory. Unlike timings, counts are reliable on a busy machine.
//!
//! The counts cover the whole process. So this file has only one test.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};

use lovebird::{Options, Read};
use lovebird_core::ports::runtime::trace;

use lovebird_tests::in_memory::{Cluster, Sum, without_timers};
use lovebird_tests::network::faulty_network;

static MESSAGES: AtomicU64 = AtomicU64::new(0);

/// Counts how often the threads of this process have gone to sleep. Other programs cause only involuntary switches.
fn switches() -> u64 {
    let statuses = fs::read_dir("/proc/self/task")
        .unwrap()
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok());
    let count = |status: String| {
        status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    };
    statuses.filter_map(count).sum()
}

/// Checks the messages, polls and context switches of one call. Work in the background adds to the counts, so one of several rounds must
/// keep the limits.
async fn assert_at_most(what: &str, limits: [u64; 3], call: impl AsyncFn()) {
    const CALLS: u64 = 50;
    for _ in 0..20 {
        let before = switches();
        MESSAGES.store(0, Ordering::Relaxed);
        trace::start();
        for _ in 0..CALLS {
            call().await;
        }
        let totals = [MESSAGES.load(Ordering::Relaxed), trace::stop().1, switches().abs_diff(before)];
        let counts = totals.map(|total| (total + CALLS / 2) / CALLS);
        println!("{what}: messages, polls and context switches are {counts:?}");
        if counts[1] > 0 && counts.iter().zip(limits).all(|(count, limit)| *count <= limit) {
            return;
        }
    }
    panic!("{what} takes more messages, polls or context switches than {limits:?}");
}

#[tokio::test]
async fn a_lone_call_takes_few_messages_polls_and_context_switches() {
    let network = faulty_network(|_| {
        MESSAGES.fetch_add(1, Ordering::Relaxed);
        None
    });
    let options = Options { applies_in_place: true, ..without_timers() };
    let cluster = Cluster::start_on(network, 3, options, |_| Sum::default()).await;
    let [leader, follower] = [1, 2].map(|node| cluster.client_at("client", &[node]));
    leader.propose(1).await.unwrap();
    assert_at_most("a write", [6, 45, 9], async || _ = leader.propose(1).await.unwrap()).await;
    for (what, client) in [("a read at the leader", leader), ("a read at a follower", follower)] {
        assert_at_most(what, [4, 18, 0], async || _ = client.query((), Read::Linearizable).await.unwrap())
            .await;
    }
}
