//! A backup from version 0.1 starts a new cluster of this version.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use lovebird::{Client, Node, NodeBuilder, connect};
use lovebird_core::format::identity::ClusterId;
use lovebird_core::service::Model;
use lovebird_storage::rescue::{Import, import};
use lovebird_storage::{ReadOnlyDisk, RealDisk};

use super::ledger::{Command, Ledger};
use lovebird_tests::harness::ports;

use super::old_directories::{fixture, lines};

/// Until the log has a version entry, all clusters use the same session ids. So the new cluster must write this entry before it opens a
/// session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_clients_get_right_outcomes_after_the_import_of_a_backup_from_0_1() {
    let (place, data, _) = fixture("0.1/state-machine");
    let backup = fs::read_dir(data.join("snapshots/group-0")).unwrap().next().unwrap().unwrap().path();
    let address = ports::free_address();
    let client =
        || -> Client<Ledger> { connect("fixtures", [address.clone()]).with_timeout(Duration::from_secs(30)) };
    let begin = async |name: &str, cluster: u64| -> Node<Ledger> {
        let import_as = Import {
            cluster: ClusterId(cluster),
            cluster_name: "fixtures".to_owned(),
            node: 1,
            incarnation: cluster,
            address: address.clone(),
            model: Model::StateMachine,
        };
        let data = place.path().join(name);
        import(&ReadOnlyDisk, &backup, Arc::new(RealDisk), &data, &import_as).unwrap();
        let node = NodeBuilder::new(Ledger::default).cluster("fixtures").id(1).member(1, &address);
        node.listen(&address).data_dir(data).start().await.unwrap()
    };
    let write = |text: &str| Command::Write(text.to_owned());

    let node = begin("first", 0xbeef).await;
    let former = client();
    for _ in 0..10 {
        former.propose(write("before")).await.unwrap();
    }
    node.shutdown().await;
    let node = begin("second", 0x5eed).await;
    let other = client();
    for _ in 0..11 {
        other.propose(write("after")).await.unwrap();
    }
    former.propose(write("by the former client")).await.unwrap();
    let last = lines(&node).await.pop().unwrap();
    assert!(format!("{last:?}").contains("by the former client"), "{last:?}");
    node.shutdown().await;
}
