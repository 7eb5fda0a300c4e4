//! Format 7 adds states on disk: `stores/`, checkpoints and images. A directory and a backup in it open whole, with SQLite and with redb.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird::store::Result;
use lovebird::{Client, Context, DiskStateMachine, Model, Node, NodeBuilder, OnDisk, OnceKey, Read, operate};
use lovebird_core::format::identity::ClusterId;
use lovebird_redb::redb::{ReadableTable, ReadableTableMetadata, TableDefinition};
use lovebird_redb::{RedbStore, Transaction, View};
use lovebird_storage::rescue::{Import, import_groups};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::{LONG, until};

use super::data::{pack, unpack};
use crate::on_disk::till::{Command, Service, Till, sales, sell, service};

/// The log time of the fixture, in the year 2096. So nothing expires before that.
const NOW_NS: u64 = 4_000_000_000_000_000_000;

const LINES: TableDefinition<u64, &str> = TableDefinition::new("lines");

struct Lines;

impl DiskStateMachine for Lines {
    type Store = RedbStore;
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = String;

    fn apply(&self, transaction: &mut Transaction, _: &Context, line: String) -> Result<()> {
        let mut lines = transaction.open_table(LINES)?;
        Ok(lines.insert(lines.len()?, &*line).map(drop)?)
    }

    fn query(&self, view: &View, _: &Context, (): ()) -> Result<String> {
        view.open_table(LINES)?.iter()?.map(|row| Ok(row?.1.value().to_owned())).collect()
    }
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-7").join(name)
}

fn backup() -> [PathBuf; 3] {
    [0, 1, 2].map(|group| fixture(&format!("group-{group}.snapshot")))
}

async fn start(data: &Path, address: &str) -> (Node<Service>, Client<OnDisk<Lines>>) {
    let builder = NodeBuilder::new(|| service(&Till::default()))
        .cluster("till")
        .id(1)
        .member(1, address)
        .listen(address);
    let node = builder
        .groups("lines", 1, |_| OnDisk::new(Lines))
        .keep_records(1)
        .data_dir(data)
        .start()
        .await
        .unwrap();
    let lines = node.groups("lines").await.unwrap().group(0).with_timeout(LONG);
    (node, lines)
}

async fn assert_whole(data: &Path, address: &str) {
    let (node, lines) = start(data, address).await;
    let client = node.client().with_timeout(LONG);
    assert_eq!(client.propose_once(&OnceKey::plain("last"), Command::Sell(5)).await.unwrap().reply, 6);
    sell(&client, 6..7).await;
    assert_eq!(sales(&client).await, Vec::from_iter(0..7));
    lines.propose("e".to_owned()).await.unwrap();
    assert_eq!(lines.query((), Read::Linearizable).await.unwrap().answer, "abcde");
    node.shutdown().await;
    assert!(!data.join("aside").exists(), "a store was replaced");
}

#[tokio::test]
async fn the_stores_of_the_fixture_continue() {
    let data = tempfile::tempdir().unwrap();
    unpack(&fixture("data"), data.path());
    assert_whole(data.path(), &ports::free_address()).await;
}

#[tokio::test]
async fn the_images_of_the_fixture_are_imported() {
    let (data, address) = (tempfile::tempdir().unwrap(), ports::free_address());
    let new = Import {
        cluster: ClusterId(7),
        cluster_name: "till".to_owned(),
        node: 1,
        incarnation: 8,
        address,
        model: Model::StateMachine,
    };
    import_groups(&ReadOnlyDisk, &backup(), Arc::new(RealDisk), data.path(), &new).unwrap();
    assert_whole(data.path(), &new.address).await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let (data, address) = (tempfile::tempdir().unwrap(), ports::free_address());
    let (node, lines) = start(data.path(), &address).await;
    let operator = |group| operate([address.clone()]).for_group(group);
    node.advance_log_time(NOW_NS);
    sell(&node.client(), 0..5).await;
    for line in ["a", "b", "c"] {
        lines.propose(line.to_owned()).await.unwrap();
    }
    operator(2).take_snapshot().await.unwrap();
    operator(0).take_snapshot().await.unwrap();
    until("the log is purged", || (node.status().first > 1).then_some(())).await;
    node.client().propose_once(&OnceKey::plain("last"), Command::Sell(5)).await.unwrap();
    lines.propose("d".to_owned()).await.unwrap();
    fs::create_dir_all(fixture("")).unwrap();
    for (group, file) in (0..).zip(backup()) {
        let (mut export, mut bytes) = (operator(group).export().await.unwrap(), Vec::new());
        while let Some(piece) = export.next().await {
            bytes.extend(piece.unwrap().bytes);
        }
        fs::write(file, bytes).unwrap();
    }
    node.shutdown().await;
    pack(data.path(), &fixture("data"));
}
