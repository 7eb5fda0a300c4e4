//! Tests with addresses that nobody uses, or that belong to another node.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::{Change, Node, Operator, Options, Read, Role, Standing, connect};
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::transport::{Endpoint, Transport};
use lovebird_storage::{LogOptions, MemoryDisk};
use lovebird_transport::{MemoryNetwork, MemoryTransport};

use lovebird_tests::in_memory::{self, Sum, until};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_connection_stays_open_to_an_address_from_a_refused_change() {
    let network = MemoryNetwork::new();
    let members = BTreeMap::from([(1, "alone".to_owned())]);
    let (id, disk) = (RaftId::new(1, 1), Arc::new(MemoryDisk::new()));
    let mut parts = in_memory::parts(&network, disk, id, members, &LogOptions::default());
    let made = Arc::new(Mutex::new(Vec::new()));
    parts.transport = Arc::new(TrackingTransport { inner: network.transport("alone"), made: made.clone() });
    let options = Options { listens_before_founding: false, ..in_memory::quick() };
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
