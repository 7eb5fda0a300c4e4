//! If a node creates a client, this client uses the raft group of the node.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use lovebird::subscriptions::Event;
use lovebird::{Node, Read};
use lovebird_core::format::identity::RaftId;
use lovebird_core::node::Parts;
use lovebird_storage::{Log, LogOptions, MemoryDisk, SnapshotDirectory, SnapshotOptions};
use lovebird_transport::MemoryNetwork;

use lovebird_tests::in_memory::{LONG, Sum, parts, quick};

const GROUP: u32 = 7;

#[tokio::test(start_paused = true)]
async fn a_client_of_a_node_writes_reads_and_follows_the_log_of_its_group() {
    let disk = Arc::new(MemoryDisk::new());
    let log = Log::open(disk.clone(), Path::new("log-7"), &LogOptions::default()).unwrap();
    let snapshots = Path::new("snapshots-7");
    let snapshots =
        SnapshotDirectory::open(disk.clone(), snapshots, GROUP, SnapshotOptions::default()).unwrap();
    let members = BTreeMap::from([(1, "node".to_owned())]);
    let parts = Parts {
        group: GROUP,
        log: log.group(GROUP),
        snapshots,
        ..parts(&MemoryNetwork::new(), disk, RaftId::new(1, 1), members, &LogOptions::default())
    };
    let node = Node::open(Sum::default(), parts, quick()).await.unwrap();
    node.join().await.unwrap();
    let client = node.client().with_timeout(LONG);
    assert_eq!(client.propose(5).await.unwrap().index, 1);
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 5);
    let event = client.subscribe(1).next().await.unwrap();
    assert!(matches!(&event, Event::Record(record) if record.command == 5), "{event:?}");
    node.abort().await;
}
