//! Format 9 adds skipped records, raised budgets, and a new layout of keys. A directory and a backup in it open
//! whole, even for a program that skips nothing and could now apply the skipped commands.

use std::path::{Path, PathBuf};

use lovebird::operations::KeyBudgets;
use lovebird::shards::GroupId;
use lovebird::{Client, FailedRecords, Node, OnceKey, Operator, Read};
use lovebird_tests::in_memory::{LONG, until};
use lovebird_tests::real_node::{RealNode, save};

use super::data::{pack, unpack};
use crate::on_disk::till::{Command, Service, Till, sales, sell, service};
use lovebird_tests::services::fragile::{Fragile, POISON, Weak, assert_skipped};

/// The log time of the fixture, in the year 2096. So nothing expires before that.
const NOW_NS: u64 = 4_000_000_000_000_000_000;

/// The till on disk, and the list in memory. Group 1 is the directory.
const GROUPS: [GroupId; 2] = [0, 2];

/// The budget for keys is raised before the snapshot, and that for names after it.
const KEYS: u64 = 2_000_000;
const NAME_BYTES: u64 = 1 << 30;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-9").join(name)
}

fn backup() -> [PathBuf; 3] {
    [0, 1, 2].map(|group| fixture(&format!("group-{group}.snapshot")))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Build {
    /// Panics at the poison, and skips failed records.
    Faulty,
    /// Could apply the poison, and has no setting for failed records.
    Corrected,
}

fn machine() -> RealNode<Service> {
    RealNode::new("till", || service(&Till::default()))
}

struct Running {
    node: Node<Service>,
    till: Client<Service>,
    list: Client<Fragile>,
    operator: Operator,
}

impl Running {
    async fn start(machine: &mut RealNode<Service>, build: Build) -> Running {
        machine.set_program(move |mut builder| {
            let weak = Weak::new(&[]);
            if build == Build::Faulty {
                weak.set(&[1]);
                builder = builder.failed_records(FailedRecords::skip());
            }
            builder.keep_records(1).groups("list", 1, move |_| weak.service(1))
        });
        let node = machine.start().await;
        let till = node.client().with_timeout(LONG);
        let list = node.groups::<Fragile>("list").await.unwrap().group(0).with_timeout(LONG);
        Running { node, till, list, operator: machine.operator() }
    }

    /// Sends each group a command that is skipped, and one that runs. A repeat of a round gets the same replies.
    async fn round(&self, round: u64) {
        let bad = OnceKey::plain(format!("bad-{round}"));
        assert_skipped(&self.till.propose_once(&bad, Command::Fail).await.unwrap_err());
        assert_skipped(&self.list.propose_once(&bad, POISON).await.unwrap_err());
        let good = OnceKey::plain(format!("good-{round}")).for_request("request");
        let sold = self.till.propose_once(&good, Command::Sell(round)).await.unwrap();
        assert_eq!((sold.index, sold.reply), (2 * round + 2, round + 1));
        let listed = self.list.propose_once(&good, round).await.unwrap();
        assert_eq!((listed.index, listed.reply as u64), (2 * round + 2, round + 1));
    }

    async fn raise(&self, budgets: KeyBudgets) {
        for group in GROUPS {
            self.operator.for_group(group).raise_key_budgets(budgets).await.unwrap();
        }
    }
}

async fn assert_whole(mut machine: RealNode<Service>) {
    let running = Running::start(&mut machine, Build::Corrected).await;
    for group in GROUPS {
        let usage = running.operator.for_group(group).key_usage().await.unwrap();
        assert_eq!((usage.keys, usage.budgets.keys, usage.budgets.name_bytes), (4, KEYS, NAME_BYTES));
    }
    running.round(0).await;
    running.round(1).await;
    sell(&running.till, 2..3).await;
    assert_eq!(sales(&running.till).await, [0, 1, 2]);
    running.list.propose(POISON).await.unwrap();
    assert_eq!(running.list.query((), Read::Linearizable).await.unwrap().answer, [0, 1, POISON]);
    machine.stop().await;
    assert!(!machine.has_replaced_data(), "a store was replaced");
}

#[tokio::test]
async fn the_directory_of_the_fixture_keeps_its_skips_and_keys() {
    let machine = machine();
    unpack(&fixture("data"), &machine.data());
    assert_whole(machine).await;
}

#[tokio::test]
async fn the_backup_of_the_fixture_is_imported() {
    let machine = machine();
    machine.import(&backup());
    assert_whole(machine).await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let mut machine = machine();
    let running = Running::start(&mut machine, Build::Faulty).await;
    running.raise(KeyBudgets::default().with_keys(KEYS)).await;
    running.node.advance_log_time(NOW_NS);
    running.round(0).await;
    for group in GROUPS {
        running.operator.for_group(group).take_snapshot().await.unwrap();
    }
    until("the log is purged", || (running.node.status().first > 1).then_some(())).await;
    running.raise(KeyBudgets::default().with_name_bytes(NAME_BYTES)).await;
    running.round(1).await;
    machine.stop().await;
    // An export takes a snapshot. The directory is copied before that, so that its last round is only in the log.
    pack(&machine.data(), &fixture("data"));

    let running = Running::start(&mut machine, Build::Faulty).await;
    running.round(1).await;
    for (group, file) in (0..).zip(backup()) {
        save(running.operator.for_group(group).export().await.unwrap(), &file).await;
    }
    machine.stop().await;
}
