//! An operator creates a cluster again under its old name, from a backup or from the disk of one node. Clients and subscribers of the old
//! cluster still exist.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lovebird::subscriptions::SubscribeError;
use lovebird::{Client, Node, NodeBuilder, Read, connect, operate};
use lovebird_core::format::identity::ClusterId;
use lovebird_core::service::Model;
use lovebird_storage::rescue::{Import, import, rescue};
use lovebird_storage::{ReadOnlyDisk, RealDisk};

use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::{List, Sum, increment, operator, steady, three_nodes};

async fn start(data: &Path, id: u64, addresses: &[String]) -> Node<List> {
    let mut builder = NodeBuilder::new(List::default).cluster("shop").id(id).data_dir(data);
    for (member, address) in (1..).zip(addresses) {
        builder = builder.member(member, address);
    }
    builder.listen(&addresses[id as usize - 1]).start().await.unwrap()
}

fn client(addresses: &[String]) -> Client<List> {
    connect("shop", addresses.to_vec()).with_timeout(Duration::from_secs(30))
}

async fn backup(address: &str, file: &Path) {
    let mut export = operate([address.to_owned()]).export().await.unwrap();
    let mut bytes = Vec::new();
    while let Some(piece) = export.next().await {
        bytes.extend_from_slice(&piece.unwrap().bytes);
    }
    std::fs::write(file, bytes).unwrap();
}

/// Lets another client write first. Then checks that both clients get the right outcome of each command.
async fn assert_right_outcomes(node: &Node<List>, former: &Client<List>, addresses: &[String]) {
    let other = client(addresses);
    let numbers: Vec<u64> = (200..230).collect();
    for outcome in other.propose_all(&numbers).await.unwrap() {
        outcome.unwrap();
    }
    former.propose(777).await.unwrap();
    other.propose(230).await.unwrap();
    let list = node.client().query((), Read::Linearizable).await.unwrap().answer;
    let expected: Vec<u64> = numbers.into_iter().chain([777, 230]).collect();
    assert!(list.ends_with(&expected), "{list:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_import_old_clients_get_right_outcomes_and_old_subscribers_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = [ports::free_address()];
    let node = start(&dir.path().join("data"), 1, &addresses).await;
    client(&addresses).propose(1).await.unwrap();
    let file = dir.path().join("backup.snapshot");
    backup(&addresses[0], &file).await;
    // This client writes after the backup was taken.
    let former = client(&addresses);
    let mut subscription = former.subscribe(2);
    for number in 100..110 {
        former.propose(number).await.unwrap();
        subscription.next().await.unwrap();
    }
    node.shutdown().await;
    let begin = Import {
        cluster: ClusterId(0x5eed),
        cluster_name: "shop".to_owned(),
        node: 1,
        incarnation: 0xbeef,
        address: addresses[0].clone(),
        model: Model::StateMachine,
    };
    let data = dir.path().join("imported");
    import(&ReadOnlyDisk, &file, Arc::new(RealDisk), &data, &begin).unwrap();
    let node = start(&data, 1, &addresses).await;
    assert_right_outcomes(&node, &former, &addresses).await;
    let next = subscription.next().await.map(drop);
    assert_eq!(next, Err(SubscribeError::OtherCluster { next: 12 }));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn after_a_rescue_old_clients_get_right_outcomes() {
    let dir = tempfile::tempdir().unwrap();
    let addresses: Vec<String> = (0..3).map(|_| ports::free_address()).collect();
    let [one, two, three] = ["1", "2", "3"].map(|id| dir.path().join(id));
    let (first, second, survivor) = futures_util::join!(
        start(&one, 1, &addresses),
        start(&two, 2, &addresses),
        start(&three, 3, &addresses)
    );
    let index = client(&addresses).propose(1).await.unwrap().index;
    while survivor.status().applied < index {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    survivor.shutdown().await;
    let former = client(&addresses);
    for number in 100..110 {
        former.propose(number).await.unwrap();
    }
    futures_util::join!(first.abort(), second.abort());
    rescue(Arc::new(RealDisk), &three, ClusterId(0x5eed)).unwrap();
    let node = start(&three, 3, &addresses).await;
    assert_right_outcomes(&node, &former, &addresses[2..]).await;
    node.shutdown().await;
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to),
            false => drop(std::fs::copy(entry.path(), to).unwrap()),
        }
    }
}

/// A cluster is rescued from an old copy of the node's disk. After this copy was made, the node started again, and a client sent commands.
/// The copy does not contain these commands.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn after_a_rescue_of_an_older_copy_old_clients_get_right_outcomes() {
    let dir = tempfile::tempdir().unwrap();
    let [data, left] = ["data", "copy"].map(|name| dir.path().join(name));
    let addresses = [ports::free_address()];
    let node = start(&data, 1, &addresses).await;
    client(&addresses).propose(1).await.unwrap();
    node.shutdown().await;
    copy(&data, &left);
    let node = start(&data, 1, &addresses).await;
    let former = client(&addresses);
    for number in 100..110 {
        former.propose(number).await.unwrap();
    }
    node.shutdown().await;
    rescue(Arc::new(RealDisk), &left, ClusterId(0x5eed)).unwrap();
    let node = start(&left, 1, &addresses).await;
    assert_right_outcomes(&node, &former, &addresses).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_export_has_all_acknowledged_commands_unless_it_may_be_stale() {
    let cluster = three_nodes::<Sum>(steady()).await;
    cluster.make_leader(1).await;
    increment(&cluster, &[1], 1).await;
    cluster.applied(1).await;
    for other in [1, 2] {
        cluster.cut(other, 3);
        cluster.cut(3, other);
    }
    increment(&cluster, &[1], 1).await;

    let behind = operator(&cluster, &[3]);
    assert_eq!(behind.export_stale().await.unwrap().next().await.unwrap().unwrap().index, 1);
    assert!(behind.export().await.unwrap_err().is_retryable());
    let mut export = operator(&cluster, &[3, 2]).export().await.unwrap();
    assert_eq!(export.next().await.unwrap().unwrap().index, 2);
}
