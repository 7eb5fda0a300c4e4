//! A node of this version follows a leader of release 0.1. That leader writes no version entries and accepts commands without decoding
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::{StreamExt, stream};
use lovebird::settings::Config;
use lovebird::status::Versions;
use lovebird::{Node, Primary, Read, Service};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::fence::{Fence, Token};
use lovebird_core::format::identity::RaftId;
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::{AppendRequest, Route};
use lovebird_storage::{LogOptions, MemoryDisk};
use lovebird_transport::MemoryNetwork;

use lovebird_tests::fake_node::empty_append;
use lovebird_tests::in_memory::{Cluster, parts, quick, until};
use lovebird_tests::network::{Fault, faulty_network};

use super::builds::{Build, Command};
use super::trees::{Tree, Trees};

/// Sends one committed command to a replica of `service`, as a leader of release 0.1 would. Returns the answer to `query` after it.
async fn replicated<S: Service>(service: S, command: &[u8], query: S::Query) -> S::Answer {
    let (follower, leader) = (RaftId::new(1, 1), RaftId::new(2, 2));
    let members: BTreeMap<_, _> = (1..=3).map(|id| (id, format!("node-{id}"))).collect();
    let disk = Arc::new(MemoryDisk::new());
    let parts = parts(&MemoryNetwork::new(), disk, follower, members, &LogOptions::default());
    let route =
        Route { cluster: parts.identity.cluster, cluster_key: 0, group: 0, from: leader, to: follower };
    let node = Node::open(service, parts, Config::default()).await.unwrap();
    node.join().await.unwrap();
    let mut batch = BytesMut::new();
    push_record(&mut batch, Number::NONE, command);
    let token = Token { node: 2, incarnation: 2, counter: 1 };
    let mut entries = vec![
        Entry::new(EntryKind::Blank, Default::default()),
        Entry::new(EntryKind::Barrier, Default::default()),
        Entry::new(EntryKind::Commands, batch.freeze()),
    ];
    for (number, entry) in (0..).zip(&mut entries) {
        (entry.header.term, entry.header.raft_index) = (1, number);
        if number > 0 {
            (entry.header.time, entry.header.fence) = (1, Fence { token, position: number - 1 });
        }
    }
    (entries[2].header.codec, entries[2].header.record_count, entries[2].header.first_index) = (1, 1, 1);
    let vote = Vote { term: 1, node: leader, committed: true };
    let committed = Some(EntryId::new(1, 2));
    let request = AppendRequest { entries, committed, ..empty_append(vote) };
    let requests = stream::iter([request]).chain(stream::pending()).boxed();
    let mut replies = node.endpoint().append(route, requests).await.unwrap();
    replies.next().await.unwrap().unwrap();
    until("it is applied", || (node.status().applied == 1).then_some(())).await;
    let state = node.client().query(query, Read::Stale).await.unwrap().answer;
    node.abort().await;
    state
}

#[tokio::test(start_paused = true)]
async fn a_deeply_nested_command_that_the_old_release_applied_is_applied() {
    let command = Bincode::encode(&Tree::new(400, 200)).unwrap();
    assert_eq!(replicated(Trees::default(), &command, 0).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn a_command_that_the_old_build_cannot_decode_has_no_effect_in_the_new_build() {
    assert_eq!(replicated(Build::Newer, &Bincode::encode(&Command::Add(10)).unwrap(), ()).await, 10);
    assert_eq!(replicated(Build::Newer, &Bincode::encode(&Command::Set(10)).unwrap(), ()).await, 0);
}

/// A network that loses all `hello` messages after the first vote. So the members do not learn each other's versions, as in a cluster with
/// a member of release 0.1.
fn network_without_versions() -> MemoryNetwork {
    let has_voted = AtomicBool::new(false);
    faulty_network(move |sending| {
        has_voted.fetch_or(sending.kind.contains("vote"), Ordering::SeqCst);
        (sending.kind == "hello" && has_voted.load(Ordering::SeqCst)).then_some(Fault::Loss)
    })
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_primary_continues_from_the_same_state_as_its_backups() {
    let network = network_without_versions();
    let cluster = Cluster::start_on(network, 3, quick(), |_| Primary(Trees::default())).await;
    let client = cluster.client_at("client", &[1, 2, 3]).with_timeout(Duration::from_secs(20));
    assert_eq!(client.propose(5).await.unwrap().reply, 5);
    assert_eq!(cluster.node(1).status().versions, Versions::default());
    // The old release refuses to decode more than 16 MiB of numbers.
    client.propose(2_200_000).await.unwrap_err();
    assert_eq!(client.propose(0).await.unwrap().reply, 10);
}
