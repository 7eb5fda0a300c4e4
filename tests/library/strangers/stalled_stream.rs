//! A stranger sends many messages to a new node, and never reads a reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird::Node;
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::{Route, Transport};
use lovebird_storage::{LogOptions, MemoryDisk};
use lovebird_transport::MemoryNetwork;

use lovebird_tests::fake_node::empty_append;
use lovebird_tests::in_memory::{LONG, Sum, parts, quick};

/// Number of requests that the stranger sends. A node accepts fewer requests than this while nobody reads its replies.
const REQUESTS: usize = 200;

#[tokio::test(start_paused = true)]
async fn cluster_forms_while_a_stranger_reads_no_replies() {
    let network = MemoryNetwork::new();
    let members: BTreeMap<u64, String> = (1..=3).map(|id| (id, format!("node-{id}"))).collect();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let disk = Arc::new(MemoryDisk::new());
        let parts = parts(&network, disk, RaftId::new(id, id * 100), members.clone(), &LogOptions::default());
        let node = Node::open(Sum::default(), parts, quick()).await.unwrap();
        network.register(&members[&id], node.endpoint());
        nodes.push(node);
    }
    nodes[1].join().await.unwrap();
    let (from, to) = (RaftId::new(3, 7), RaftId::new(2, 200));
    let request = empty_append(Vote { term: 1, node: from, committed: true });
    let cluster = ClusterId::of("in memory", &members.keys().copied().collect());
    let route = Route { cluster, cluster_key: 0, group: 0, from, to };
    let requests = stream::iter(vec![request; REQUESTS]).chain(stream::pending()).boxed();
    let stranger = network.transport("stranger").endpoint("node-2");
    let _unread = stranger.append(route, requests).await.unwrap();
    // The test cannot see when the node stops accepting requests, so it waits for a fixed time.
    tokio::time::sleep(Duration::from_millis(500)).await;
    nodes[0].join().await.unwrap();
    nodes[2].join().await.unwrap();
    nodes[0].client().with_timeout(LONG).propose(1).await.unwrap();
    for node in nodes {
        node.abort().await;
    }
}
