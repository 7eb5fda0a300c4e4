//! No command is acknowledged before it is durable: while a disk holds back its sync, no reply may come.
//!
//! These tests cannot simply kill a process, because the operating system keeps written data even if it was not synced. So they hold back
//! syncs in a simulated disk.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::status::Stopped;
use lovebird::{Node, ProposeError, Read};
use lovebird_core::format::identity::RaftId;
use lovebird_storage::disk::{Call, Fault};
use lovebird_storage::{Disk, LogOptions, MemoryDisk};
use lovebird_tests::in_memory::{Gate, Sum, stop_reason, until};
use lovebird_transport::MemoryNetwork;

/// During this time, the tests check that no acknowledgement comes. An acknowledgement that does not wait for the disk would come much
/// sooner.
const LONG_ENOUGH: Duration = Duration::from_millis(300);

async fn start(network: &MemoryNetwork, id: u64, size: u64, disk: &MemoryDisk, gate: &Gate) -> Node<Sum> {
    start_with(network, id, size, disk, gate, &LogOptions::default()).await
}

async fn start_with(
    network: &MemoryNetwork,
    id: u64,
    size: u64,
    disk: &MemoryDisk,
    gate: &Gate,
    log_options: &LogOptions,
) -> Node<Sum> {
    let gate = gate.clone();
    disk.on_call(move |call| {
        if matches!(call, Call::Sync(_)) {
            gate.pass();
        }
    });
    let disk = Arc::new(disk.clone());
    let members: BTreeMap<u64, String> = (1..=size).map(|id| (id, format!("node-{id}"))).collect();
    let parts = lovebird_tests::in_memory::parts(network, disk, RaftId::new(id, id), members, log_options);
    let options = Config { listens_before_founding: false, ..Config::default() };
    let node = Node::open(Sum::default(), parts, options).await.unwrap();
    network.register(&format!("node-{id}"), node.endpoint());
    node.join().await.unwrap();
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reply_of_a_single_node_waits_for_its_disk() {
    let gate = Gate::default();
    let node = start(&MemoryNetwork::new(), 1, 1, &MemoryDisk::new(), &gate).await;
    let client = node.client().with_timeout(Duration::from_secs(60));
    assert_eq!(client.propose(1).await.unwrap().reply, 1);
    gate.set_closed(true);
    let mut proposed = Box::pin(client.propose(2));
    tokio::select! {
        biased;
        early = &mut proposed => panic!("got {early:?} before the sync"),
        () = gate.until_blocking() => {}
    }
    // The node has written the entry, but the sync is held back. For some time no reply may come, and no reader may see the command.
    let early = tokio::time::timeout(LONG_ENOUGH, &mut proposed).await;
    assert!(early.is_err(), "got {early:?} while the sync was held back");
    assert_eq!(client.query((), Read::Stale).await.unwrap().answer, 1);
    gate.set_closed(false);
    assert_eq!(proposed.await.unwrap().reply, 3);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reply_waits_for_the_disks_of_a_majority() {
    let network = MemoryNetwork::new();
    let gates: Vec<Gate> = (0..3).map(|_| Gate::default()).collect();
    let mut nodes = Vec::new();
    for (id, gate) in (1..).zip(&gates) {
        nodes.push(start(&network, id, 3, &MemoryDisk::new(), gate).await);
    }
    let client = nodes[0].client().with_timeout(Duration::from_secs(60));
    assert_eq!(client.propose(1).await.unwrap().reply, 1);
    let leader = nodes.iter().position(|node| node.status().leader == Some(node.status().id)).unwrap();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let client = nodes[leader].client().with_timeout(Duration::from_secs(60));
    for follower in followers {
        gates[follower].set_closed(true);
    }
    let mut proposed = Box::pin(client.propose(2));
    tokio::select! {
        biased;
        early = &mut proposed => panic!("got {early:?} before a majority had synced"),
        () = until("both syncs wait", || {
            followers.iter().all(|follower| gates[*follower].waiting() > 0).then_some(())
        }) => {}
    }
    // The entry is durable on the leader. Both followers have written the entry, but neither follower has synced it.
    let early = tokio::time::timeout(LONG_ENOUGH, &mut proposed).await;
    assert!(early.is_err(), "got {early:?} while the syncs of both followers were held back");
    gates[followers[0]].set_closed(false);
    assert_eq!(proposed.await.unwrap().reply, 3);
    gates[followers[1]].set_closed(false);
    for node in &nodes {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_fails_stops_and_loses_no_acknowledged_command() {
    let network = MemoryNetwork::new();
    let disks: Vec<MemoryDisk> = (0..3).map(|_| MemoryDisk::new()).collect();
    let gates: Vec<Gate> = (0..3).map(|_| Gate::default()).collect();
    let mut nodes = Vec::new();
    for ((id, disk), gate) in (1..).zip(&disks).zip(&gates) {
        nodes.push(start(&network, id, 3, disk, gate).await);
    }
    let client = nodes[0].client().with_timeout(Duration::from_secs(60));
    assert_eq!(client.propose(1).await.unwrap().reply, 1);
    let leader = nodes.iter().position(|node| node.status().leader == Some(node.status().id)).unwrap();
    let client = nodes[leader].client().with_timeout(Duration::from_secs(60));
    // Without one follower, this command needs the leader's sync. So the next sync is that of the next command.
    let slow = gates[(leader + 1) % 3].close();
    assert_eq!(client.propose(0).await.unwrap().reply, 1);
    // Holds back the followers' syncs until the leader has failed. Otherwise the two followers could commit the command without the leader.
    // Then an acknowledgement would be correct, and the test would prove nothing.
    let closed = [slow, gates[(leader + 2) % 3].close()];
    disks[leader].fail_within(Path::new("log"), Fault::Sync, 1, io::ErrorKind::StorageFull);
    let failed = client.propose(2).await;
    assert!(
        matches!(failed, Err(ProposeError::Unknown { .. })),
        "the outcome is unknown, because the followers may have the command: {failed:?}"
    );
    let stopped = stop_reason(&nodes[leader]).await;
    assert!(matches!(&stopped, Stopped::Storage(text) if text.contains("log")), "{stopped:?}");
    let refused = client.propose(4).await;
    assert!(matches!(refused, Err(ProposeError::NotCommitted { .. })), "{refused:?}");
    drop(closed);
    // The other nodes continue with all acknowledged commands. The failed command may or may not have taken effect.
    let other = nodes[(leader + 1) % 3].client().with_timeout(Duration::from_secs(60));
    let sum = other.propose(0).await.unwrap().reply;
    assert!([1, 3].contains(&sum), "{sum}");
    for node in &nodes {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_log_does_not_start_and_reports_the_position() {
    let (network, disk, gate) = (MemoryNetwork::new(), MemoryDisk::new(), Gate::default());
    let options = LogOptions { segment_bytes: 8 << 10, cache_bytes: 1000, ..LogOptions::default() };
    let node = start_with(&network, 1, 1, &disk, &gate, &options).await;
    let client = node.client().with_timeout(Duration::from_secs(60));
    for add in 1..=100 {
        client.propose(add).await.unwrap();
    }
    node.shutdown().await;
    drop((client, node));
    let first = disk.open(Path::new("log/0000000000000001.segment")).unwrap();
    // Damages two sectors in the middle of a sealed segment.
    first.write_at(2048, &[7; 1024]).unwrap();
    first.sync_data().unwrap();
    // When the node opens the log, it reads only the last segment. After that, the node applies the log from the start and finds the
    // damage.
    let members = BTreeMap::from([(1, "node-1".to_owned())]);
    let parts =
        lovebird_tests::in_memory::parts(&network, Arc::new(disk), RaftId::new(1, 1), members, &options);
    let error = Node::open(Sum::default(), parts, Config::default()).await.map(drop).unwrap_err().to_string();
    assert!(error.contains("0000000000000001.segment is damaged at byte"), "{error}");
    assert!(error.contains("lovebird repair --data"), "{error}");
}
