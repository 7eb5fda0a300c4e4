//! Committed commands that a replica has not applied yet wait on its disk, and not in its memory.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::{Context, Read, StateMachine};
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{Cluster, LONG, steady};
use lovebird_tests::own_process::alone;

use crate::snapshot_memory::memory;

const COMMAND_BYTES: usize = 512 << 10;

/// The node that applies nothing for now.
static STUCK: AtomicU64 = AtomicU64::new(0);

struct Counter {
    node: u64,
    bytes: usize,
}

impl StateMachine for Counter {
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = usize;
    type Snapshot = usize;

    fn apply(&mut self, _: &Context, text: String) {
        while STUCK.load(SeqCst) == self.node {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.bytes += text.len();
    }

    fn query(&self, _: &Context, (): ()) -> usize {
        self.bytes
    }

    fn snapshot(&self, _version: u32) -> usize {
        self.bytes
    }

    fn restore(&mut self, _version: u32, bytes: usize) {
        self.bytes = bytes;
    }
}

#[test]
#[ignore = "slow"]
fn the_backlog_of_a_stuck_follower_takes_little_memory() {
    alone(write_past_a_stuck_follower);
}

#[tokio::main(flavor = "current_thread")]
async fn write_past_a_stuck_follower() {
    // With two nodes, each acknowledged command has reached the follower.
    let cluster =
        Cluster::new(2, |node| Counter { node, bytes: 0 }).with_config(Config { election: LONG, ..steady() });
    let mut cluster =
        cluster.on_machine(tempfile::tempdir().unwrap(), free_address, |_, builder| builder).started().await;
    let leader = cluster.leader().await;
    let (client, follower) = (cluster.node(leader).client().with_timeout(LONG), cluster.others(leader)[0]);
    let memory_after = async |commands| {
        for _ in 0..commands {
            client.propose("x".repeat(COMMAND_BYTES)).await.unwrap();
        }
        memory("VmRSS")
    };
    let with_full_caches = memory_after(100).await;
    STUCK.store(follower, SeqCst);
    let growth_mib = memory_after(300).await.saturating_sub(with_full_caches) >> 20;
    STUCK.store(0, SeqCst);
    println!("a backlog of 150 MiB took {growth_mib} MiB");
    assert!(growth_mib < 75);
    cluster.applied(400).await;
    let answered = cluster.node(follower).client().query((), Read::Stale).await.unwrap();
    assert_eq!(answered.answer, 400 * COMMAND_BYTES);
    cluster.kill_all().await;
}
