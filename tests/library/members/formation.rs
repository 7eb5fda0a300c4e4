//! If the first start of a cluster goes wrong, the nodes form one cluster or none. They never form two clusters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::select_ok;
use lovebird::Node;
use lovebird_core::format::entry::{Entry, EntryKind};
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::log_store::{LogStore, Vote};
use lovebird_core::ports::transport::{AppendRequest, Hello, Route};
use lovebird_storage::{LogOptions, MemoryDisk};
use lovebird_transport::MemoryNetwork;

use lovebird_tests::fake_node::{empty_append, stream_channel};
use lovebird_tests::in_memory::{self, Cluster, LONG, Sum, until};
use lovebird_tests::network::{Fault, Firewall};

struct TestNode {
    id: RaftId,
    node: Node<Sum>,
    log: Arc<dyn LogStore>,
    disk: MemoryDisk,
}

impl TestNode {
    /// Opens a node and connects it to the network. The node does not join a cluster yet.
    async fn open(network: &MemoryNetwork, id: RaftId, members: &BTreeMap<u64, String>) -> TestNode {
        TestNode::open_on(MemoryDisk::new(), network, id, members).await
    }

    async fn open_on(
        disk: MemoryDisk,
        network: &MemoryNetwork,
        id: RaftId,
        members: &BTreeMap<u64, String>,
    ) -> TestNode {
        let log_options = LogOptions::default();
        let parts = in_memory::parts(network, Arc::new(disk.clone()), id, members.clone(), &log_options);
        let log = parts.log.clone();
        let node = Node::open(Sum::default(), parts, in_memory::quick()).await.unwrap();
        network.register(&members[&id.node], node.endpoint());
        TestNode { id, node, log, disk }
    }

    /// Restarts the node with only the data that was durable.
    async fn restart(self, network: &MemoryNetwork, members: &BTreeMap<u64, String>) -> TestNode {
        let TestNode { id, node, log, disk } = self;
        node.abort().await;
        drop((node, log));
        disk.crash();
        TestNode::open_on(disk, network, id, members).await
    }

    /// Returns the entry that created the cluster, if this node's log contains it.
    fn first_entry(&self) -> Option<Entry> {
        self.log.read(0..1, usize::MAX).unwrap().into_iter().next()
    }
}

/// Two machines were started with empty directories and the founder's id. Both machines ask the other nodes, which have no data either.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn at_most_one_of_two_founders_gets_the_other_nodes() {
    // A round mostly waits while the founders listen, so the rounds overlap.
    let rounds = futures_util::stream::iter(0..10).for_each_concurrent(4, |round| async move {
        let network = MemoryNetwork::new();
        let members = |founder: &str| {
            BTreeMap::from([(1, founder.to_owned()), (2, "second".to_owned()), (3, "third".to_owned())])
        };
        let one = TestNode::open(&network, RaftId::new(1, 100), &members("first")).await;
        let other = TestNode::open(&network, RaftId::new(1, 200), &members("also first")).await;
        let second = TestNode::open(&network, RaftId::new(2, 300), &members("first")).await;
        let third = TestNode::open(&network, RaftId::new(3, 400), &members("first")).await;
        // All nodes join at the same time. The other nodes learn about the founders when the founders contact them.
        let joined = [&one, &other, &second, &third].map(|running| {
            let node = running.node.clone();
            tokio::spawn(async move { node.join().await })
        });
        for joining in joined {
            // If a founder comes too late, the other nodes may refuse it.
            let _ = joining.await.unwrap();
        }
        // The two founders may have split the other nodes. The second of these nodes then follows the winner only if the winner answers
        // at the founder's address. So correct this address, as an operator would.
        let entry = until("a founder has a follower", || second.first_entry().or(third.first_entry())).await;
        if other.first_entry() == Some(entry) {
            network.register("first", other.node.endpoint());
        }
        until("the others belong to one cluster", || {
            let (second, third) = (second.first_entry()?, third.first_entry()?);
            assert_eq!(second, third, "in round {round} each founder got one of the other nodes");
            Some(())
        })
        .await;
        let founders = [&one, &other].map(|founder| founder.first_entry() == second.first_entry());
        let founder =
            founders.iter().position(|belongs| *belongs).expect("the cluster was founded by one of the two");
        let client = [&one, &other][founder].node.client().with_timeout(Duration::from_secs(60));
        assert_eq!(client.propose(5).await.unwrap().reply, 5);
        let applied = [&one, &other].map(|founder| founder.node.status().applied);
        for (belongs, applied) in founders.iter().zip(applied) {
            assert!(*belongs || applied == 0, "the other founder has a cluster of its own");
        }
        for running in [one, other, second, third] {
            running.node.abort().await;
        }
    });
    rounds.await;
}

/// Each founder forms its own cluster before any other node follows it. Then the network is split into two halves, each with a founder and
/// one other member. In version 0.1, both halves acknowledged commands.
async fn two_founders_in_a_split_network(members_restart: bool) {
    // At first the network carries only `hello` messages. So each founder forms a cluster, but no other node follows it yet.
    let (firewall, network) = Firewall::closed(Fault::Reset, |sending| !sending.kind.starts_with("hello"));
    let members = |founder: &str| {
        BTreeMap::from([(1, founder.to_owned()), (2, "second".to_owned()), (3, "third".to_owned())])
    };
    let (near_one, near_other) = (members("first"), members("also first"));
    let one = TestNode::open(&network, RaftId::new(1, 100), &near_one).await;
    let other = TestNode::open(&network, RaftId::new(1, 200), &near_other).await;
    let mut second = TestNode::open(&network, RaftId::new(2, 300), &near_one).await;
    let mut third = TestNode::open(&network, RaftId::new(3, 400), &near_other).await;
    for founder in [&one, &other] {
        founder.node.join().await.unwrap();
        until("the founder forms a cluster", || founder.first_entry().map(drop)).await;
    }
    if members_restart {
        second = second.restart(&network, &near_one).await;
        third = third.restart(&network, &near_other).await;
    }
    for (a, b) in [("first", "third"), ("also first", "second"), ("second", "third")] {
        network.cut(a, b);
        network.cut(b, a);
    }
    // The members vote only after they have joined.
    let (second_joined, third_joined) = tokio::join!(second.node.join(), third.node.join());
    second_joined.and(third_joined).unwrap();
    firewall.open();
    let clients = [&one, &other].map(|founder| founder.node.client().with_timeout(LONG));
    let proposals = clients.iter().map(|client| Box::pin(client.propose(5)));
    let (_, pending) = select_ok(proposals).await.expect("one of the halves must acknowledge");
    for proposal in pending {
        let outcome = tokio::time::timeout(Duration::from_secs(2), proposal).await;
        assert!(!matches!(outcome, Ok(Ok(_))), "two clusters were formed, and both acknowledge");
    }
    for running in [one, other, second, third] {
        running.node.abort().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn two_founders_never_both_get_a_follower() {
    two_founders_in_a_split_network(false).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn member_remembers_its_founder_after_a_crash() {
    two_founders_in_a_split_network(true).await;
}

/// The first founder opens a stream to a member. Then another founder sends this member a claim with a higher number. After that, the first
/// founder sends entries on its stream.
#[tokio::test(start_paused = true)]
async fn a_member_ignores_an_outbid_founder_even_on_a_stream_opened_before() {
    let network = MemoryNetwork::new();
    let members = ["first", "second", "third"].map(str::to_owned);
    let members: BTreeMap<u64, String> = (1..).zip(members).collect();
    for outbid in [false, true] {
        let id = RaftId::new(2, 300 + u64::from(outbid));
        let second = TestNode::open(&network, id, &members).await;
        second.node.join().await.unwrap();
        let endpoint = second.node.endpoint();
        let cluster = ClusterId::of("in memory", &members.keys().copied().collect());
        let (one, other) = (RaftId::new(1, 100), RaftId::new(1, 200));
        let claim = async |from: RaftId, claim| {
            let reply = endpoint.hello(Hello { cluster, from, claim, ..Hello::default() }).await.unwrap();
            reply.claim.map(|claim| (claim.number, claim.incarnation))
        };
        assert_eq!(claim(one, 1).await, Some((1, 100)));
        let (sender, requests) = stream_channel();
        let route = Route { cluster, cluster_key: 0, group: 0, from: one, to: id };
        let mut replies = endpoint.append(route, requests).await.unwrap();
        if outbid {
            assert_eq!(claim(other, 2).await, Some((2, 200)));
            assert_eq!(claim(one, 1).await, Some((2, 200)));
        }
        let mut entry = Entry::new(EntryKind::Blank, Bytes::new());
        entry.header.term = 1;
        let vote = Vote { term: 1, node: one, committed: true };
        let entries = vec![entry];
        sender.send(AppendRequest { entries, ..empty_append(vote) }).unwrap();
        drop(sender);
        let reply = replies.next().await;
        assert_eq!(second.log.state().last.is_some(), !outbid, "{reply:?}");
        second.node.shutdown().await;
    }
}

/// Two machines were emptied to form a new cluster with the same name. On a third machine, which was forgotten, a node of the old cluster
/// still runs.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn new_cluster_forms_though_the_founder_of_the_former_one_still_runs() {
    let mut cluster = Cluster::start_with(3, in_memory::quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.client_at("client", &[leader]).propose(1).await.unwrap();
    cluster.applied(1).await;
    cluster.kill_all().await;
    cluster.restart(1).await;
    cluster.move_to(1, "new machine");
    for id in [2, 3] {
        cluster.lose_disk(id);
        cluster.start_again(id, IfEmpty::Form).await.unwrap();
    }
    // The old founder contacts its former members, at first twice a second. The test waits long enough for several attempts.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.move_to(1, "node-1");
    cluster.kill(1).await;
    cluster.move_to(1, "new machine");
    cluster.lose_disk(1);
    cluster.start_again(1, IfEmpty::Form).await.unwrap();
    assert_eq!(cluster.client_at("client", &[1, 2, 3]).propose(5).await.unwrap().reply, 5);
    cluster.kill_all().await;
}

/// An outbid founder may have won an election before it was outbid. Its term can then be higher than the term of the real cluster.
#[tokio::test(start_paused = true)]
async fn a_member_with_entries_refuses_the_outbid_founder_but_follows_a_replaced_one() {
    let cluster = Cluster::start(3, Sum::default).await;
    cluster.client().propose(1).await.unwrap();
    cluster.applied(1).await;
    let (info, member) = (cluster.node(3).status().cluster, cluster.node(3).endpoint());
    let (from, to) = (RaftId::new(1, 100), RaftId::new(3, 3));
    let route = Route { cluster: info.id, cluster_key: 0, group: 0, from, to };
    let append = async |route| member.append(route, futures_util::stream::empty().boxed()).await.map(drop);
    let error = append(route).await.unwrap_err();
    assert!(error.to_string().contains("has accepted the founder"), "{error}");

    // The founder's disk is replaced, and the new incarnation has a follower.
    let members = (1..=3).map(|id| (id, cluster.address(id))).collect();
    let _replacement = TestNode::open(&cluster.network, from, &members).await;
    let hello = Hello { cluster: info.id, from, claim: u64::MAX, ..Hello::default() };
    let followed = async {
        while append(route).await.is_err() {
            member.hello(hello.clone()).await.unwrap();
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(LONG, followed).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_dropped_leader_stops_although_its_client_exists() {
    let network = MemoryNetwork::new();
    let members: BTreeMap<u64, String> = (1..=3).map(|id| (id, format!("node-{id}"))).collect();
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        let node = TestNode::open(&network, RaftId::new(id, id), &members).await.node;
        node.join().await.unwrap();
        nodes.insert(id, node);
    }
    nodes[&1].client().with_timeout(LONG).propose(1).await.unwrap();
    until("all nodes are idle", || nodes.values().all(|node| node.status().applied == 1).then_some(())).await;
    let leader = until("a node leads", || nodes[&1].status().leader).await;
    let _client = nodes.remove(&leader).unwrap().client();
    network.unregister(&members[&leader]);
    nodes.values().next().unwrap().client().with_timeout(LONG).propose(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_is_outbid_while_it_listens_claims_again() {
    let mut cluster = Cluster::start_with(3, lovebird::settings::Config::default(), Sum::for_node).await;
    // The founder of a test cluster does not listen at its first start. So start again on empty disks.
    cluster.kill_all().await;
    (1..=3).for_each(|id| cluster.lose_disk(id));
    in_memory::restart_all(&mut cluster).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let id = cluster.node(2).status().cluster.id;
    let hello = Hello { cluster: id, from: RaftId::new(1, 100), claim: 5, ..Hello::default() };
    for member in [2, 3] {
        cluster.node(member).endpoint().hello(hello.clone()).await.unwrap();
    }
    cluster.client().propose(1).await.unwrap();
}
