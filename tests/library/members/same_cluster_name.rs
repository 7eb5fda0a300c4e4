//! Two clusters have the same name and the same member ids. Because of a wrong address, a node of one cluster contacts the other cluster.

use std::path::Path;
use std::time::Duration;

use lovebird::{Node, NodeBuilder, Read, StartError, connect};
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::{Route, VoteRequest};

use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::{Cluster, Sum, quick, until};

async fn cluster() -> Cluster<Sum> {
    let cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    cluster.client_at("client", &cluster.ids()).propose(1).await.unwrap();
    cluster.applied(1).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn node_of_another_cluster_at_a_wrong_address_is_recognized() {
    let (mut ours, theirs) = (cluster().await, cluster().await);
    let [our_info, their_info] = [&ours, &theirs].map(|cluster| cluster.node(1).status().cluster);
    assert_eq!(our_info.id, their_info.id);
    assert_ne!(our_info.key, their_info.key);

    let (from, to) = (RaftId::new(3, 3), RaftId::new(1, 1));
    let route = Route { cluster: our_info.id, cluster_key: our_info.key, group: 0, from, to };
    let vote = Vote { term: 50, node: from, committed: false };
    let request = VoteRequest { vote, last: None, leadership_transfer: false, runs: Vec::new() };
    let refusal = theirs.node(1).endpoint().vote(route, request).await.unwrap_err();
    assert!(refusal.to_string().contains("belongs to another cluster"), "{refusal}");

    ours.kill(3).await;
    ours.kill(1).await;
    ours.network.register("node-1", theirs.node(1).endpoint());
    let error = ours.start_again(3, Default::default()).await.unwrap_err();
    assert!(
        matches!(&error, StartError::Namesake { peer: 1, address, .. } if address == "node-1"),
        "{error}"
    );
}

async fn alone(data: &Path) -> (Node<Sum>, String) {
    let address = ports::free_address();
    let builder = NodeBuilder::new(Sum::default).cluster("twins").id(1).member(1, &address);
    let node = builder.listen(&address).data_dir(data).start().await.unwrap();
    until("the log names the key", || (node.status().cluster.key != 0).then_some(())).await;
    (node, address)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_addresses_of_two_clusters_joins_neither() {
    let dir = tempfile::tempdir().unwrap();
    let paths = ["1", "2"].map(|name| dir.path().join(name));
    let ((one, first), (other, second)) = tokio::join!(alone(&paths[0]), alone(&paths[1]));
    for replaces in [false, true] {
        let data = dir.path().join("3");
        let mut builder = NodeBuilder::new(Sum::default).cluster("twins").id(2).join([&first, &second]);
        if replaces {
            builder = builder.replace();
        }
        let error = builder.listen("127.0.0.1:0").data_dir(&data).start().await.unwrap_err();
        let text = error.to_string();
        assert!([&first, &second].iter().all(|address| text.contains(*address)), "{text}");
        assert!(text.contains("different clusters") && !data.exists(), "{text}");
    }
    one.shutdown().await;
    other.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_is_refused_by_a_cluster_with_another_name() {
    let dir = tempfile::tempdir().unwrap();
    let (node, address) = alone(dir.path()).await;
    let lost = connect::<Sum>("singles", [address.clone()]).with_timeout(Duration::from_millis(500));
    let errors = [
        lost.propose(1).await.unwrap_err().to_string(),
        lost.query((), Read::Linearizable).await.unwrap_err().to_string(),
    ];
    for error in errors {
        assert!(error.contains("belongs to the cluster \"twins\""), "{error}");
    }
    assert_eq!(connect::<Sum>("twins", [address]).propose(1).await.unwrap().index, 1);
    node.shutdown().await;
}
