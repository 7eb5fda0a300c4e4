//! Tests with addresses that nobody uses, or that belong to another node.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::operations::{Change, Standing};
use lovebird::settings::Config;
use lovebird::status::Role;
use lovebird::{Node, Operator, Read, connect};
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::transport::{Endpoint, Transport};
use lovebird_storage::{LogOptions, MemoryDisk};
use lovebird_transport::{MemoryNetwork, MemoryTransport};

use lovebird_tests::in_memory::{self, Cluster, LONG, Sum, increment, operator, steady, until};
use lovebird_tests::network::{Fault, Firewall};

/// A transport that can tell which of its connections are still in use.
struct TrackingTransport {
    inner: MemoryTransport,
    made: Arc<Mutex<Vec<Weak<dyn Endpoint>>>>,
}

impl Transport for TrackingTransport {
    fn endpoint(&self, address: &str) -> Arc<dyn Endpoint> {
        let made = self.inner.endpoint(address);
        self.made.lock().unwrap().push(Arc::downgrade(&made));
        made
    }
}

#[tokio::test(start_paused = true)]
async fn no_connection_stays_open_to_an_address_from_a_refused_change() {
    let network = MemoryNetwork::new();
    let members = BTreeMap::from([(1, "alone".to_owned())]);
    let (id, disk) = (RaftId::new(1, 1), Arc::new(MemoryDisk::new()));
    let mut parts = in_memory::parts(&network, disk, id, members, &LogOptions::default());
    let made = Arc::new(Mutex::new(Vec::new()));
    parts.transport = Arc::new(TrackingTransport { inner: network.transport("alone"), made: made.clone() });
    let options = Config { listens_before_founding: false, ..in_memory::quick() };
    let node = Node::open(Sum::default(), parts, options).await.unwrap();
    network.register("alone", node.endpoint());
    node.join().await.unwrap();
    until("the node leads", || (node.status().role == Role::Leader).then_some(())).await;
    let operator = Operator::over(&network.transport("operator"), ["alone".to_owned()]);
    let operator = operator.with_timeout(Duration::from_secs(1));
    for nobody in 2..10 {
        let address = format!("nobody is at {nobody}");
        let add = Change::Add { node: nobody, address, standing: Standing::Voter };
        operator.change(add, None, |_| {}).await.unwrap_err();
    }
    assert!(made.lock().unwrap().len() >= 8);
    let is_held = |made: &Weak<dyn Endpoint>| made.strong_count() > 0;
    until("all connections have ended", || (!made.lock().unwrap().iter().any(is_held)).then_some(())).await;
    node.shutdown().await;
}

/// Nobody answers at these addresses. So each client waits at its first address until its timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_begin_at_different_addresses() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
    let asked = (0..30).map(|_| async {
        let client = connect::<Sum>("any", addresses.clone()).with_timeout(Duration::from_millis(300));
        client.query((), Read::Linearizable).await.unwrap_err()
    });
    join_all(asked).await;
    for listener in listeners {
        listener.set_nonblocking(true).unwrap();
        listener.accept().expect("no client began here");
    }
}

/// Node 1 has moved, and its old host is gone: messages to it vanish without an error. Node 3 starts again with its old command line.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_reads_although_it_was_given_a_dead_address_of_the_leader() {
    let (firewall, network) = Firewall::closed(Fault::Loss, |message| message.to == "node-1");
    firewall.open();
    let mut cluster = Cluster::start_on(network, 3, steady(), Sum::for_node).await;
    cluster.make_leader(2).await;
    cluster.kill(1).await;
    cluster.move_to(1, "moved");
    cluster.restart(1).await;
    let change = Change::Move { node: 1, address: cluster.address(1) };
    operator(&cluster, &[2]).change(change, None, |_| {}).await.unwrap();
    increment(&cluster, &[2], 1).await;
    cluster.applied(1).await;
    // Node 3 must know the last run of node 1. Otherwise it would ask node 1 for its run later, and so find the right address.
    for id in [3, 1] {
        cluster.kill(id).await;
        cluster.restart(id).await;
    }
    cluster.make_leader(1).await;
    cluster.kill(3).await;
    cluster.move_to(1, "node-1");
    firewall.close();
    cluster.restart(3).await;
    cluster.move_to(1, "moved");
    let read = cluster.node(3).client().with_timeout(LONG).query((), Read::Linearizable).await;
    assert_eq!(read.unwrap().answer, 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_listens_a_moment_late_is_added() {
    let mut cluster = in_memory::three_nodes::<Sum>(steady()).await;
    cluster.join(4).await;
    cluster.kill(4).await;
    let operator = operator(&cluster, &[1, 2, 3]);
    let change = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Voter };
    let (added, ()) = tokio::join!(operator.change(change, None, |_| {}), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.start_again(4, lovebird_core::node::formation::IfEmpty::Wait).await.unwrap();
    });
    added.unwrap();
    assert_eq!(cluster.node(4).client().propose(5).await.unwrap().reply, 5);
}
