//! Format 7 adds states on disk: `stores/`, checkpoints and images. A directory and a backup in it open whole, with SQLite and with redb.

use std::fs;
use std::path::{Path, PathBuf};

use lovebird::store::Result;
use lovebird::{Client, Context, DiskStateMachine, Node, OnDisk, OnceKey, Read};
use lovebird_redb::redb::{ReadableTable, ReadableTableMetadata, TableDefinition};
use lovebird_redb::{RedbStore, Transaction, View};
use lovebird_tests::in_memory::{LONG, until};
use lovebird_tests::real_node::{RealNode, save};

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

fn machine() -> RealNode<Service> {
    let mut machine = RealNode::new("till", || service(&Till::default()));
    machine.set_program(|builder| builder.groups("lines", 1, |_| OnDisk::new(Lines)).keep_records(1));
    machine
}

async fn start(machine: &mut RealNode<Service>) -> (Node<Service>, Client<OnDisk<Lines>>) {
    let node = machine.start().await;
    let lines = node.groups("lines").await.unwrap().group(0).with_timeout(LONG);
    (node, lines)
}

async fn assert_whole(mut machine: RealNode<Service>) {
    let (node, lines) = start(&mut machine).await;
    let client = node.client().with_timeout(LONG);
    assert_eq!(client.propose_once(&OnceKey::plain("last"), Command::Sell(5)).await.unwrap().reply, 6);
    sell(&client, 6..7).await;
    assert_eq!(sales(&client).await, Vec::from_iter(0..7));
    lines.propose("e".to_owned()).await.unwrap();
    assert_eq!(lines.query((), Read::Linearizable).await.unwrap().answer, "abcde");
    machine.stop().await;
    assert!(!machine.has_replaced_data(), "a store was replaced");
}

#[tokio::test]
async fn the_stores_of_the_fixture_continue() {
    let machine = machine();
    unpack(&fixture("data"), &machine.data());
    assert_whole(machine).await;
}

#[tokio::test]
async fn the_images_of_the_fixture_are_imported() {
    let machine = machine();
    machine.import(&backup());
    assert_whole(machine).await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let mut machine = machine();
    let (node, lines) = start(&mut machine).await;
    let operator = |group| machine.operator().for_group(group);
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
        save(operator(group).export().await.unwrap(), &file).await;
    }
    machine.stop().await;
    pack(&machine.data(), &fixture("data"));
}
