//! Feeds continue after the restore of a backup that the tool has made. All of it runs with TLS.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird::feeds::{FIRST, FeedOperator, InMemory};
use lovebird::jobs::{JobClient, JobVersion};
use lovebird::tables::{Change, Table, TableClient, changes};
use lovebird::{Node, NodeBuilder, Operator, Read, operate_tls};
use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::LONG;
use lovebird_tests::services::shop::*;
use serde_json::{Value, json};

use crate::support::json;
use crate::tls::Certificates;

/// One node, whose first state machine is linked to `b`, and `b` to `c`.
struct Site {
    folder: tempfile::TempDir,
    address: String,
    certificates: Certificates,
    report: Arc<Ledger>,
}

impl Site {
    fn new() -> Site {
        let folder = tempfile::tempdir().unwrap();
        let certificates = Certificates::create_in(folder.path().join("certs"));
        Site { folder, address: ports::free_address(), certificates, report: Ledger::new() }
    }

    fn builder(&self, data: &str) -> NodeBuilder<Shop> {
        let link = |from: &str, to: &str| {
            sales(from).link::<Shop, _>(format!("to-{to}"), to, |number| [sell([number])])
        };
        let builder = NodeBuilder::new(Shop::default)
            .cluster("test")
            .id(1)
            .member(1, &self.address)
            .listen(&self.address);
        builder
            .tls(self.certificates.tls("node-1"))
            .data_dir(self.folder.path().join(data))
            .snapshot_every(20, u64::MAX)
            .keep_records(1)
            .groups("b", 2, |_| Shop::default())
            .groups("c", 1, |_| Shop::default())
            .feed(link(FIRST, "b"))
            .feed(link("b", "c"))
            .feed(sales(FIRST).exactly_once("report", self.report.clone()).batch_records(2))
    }

    fn operator(&self) -> Operator {
        operate_tls(self.certificates.tls("operator-admin"), [&self.address])
    }

    fn export(&self) -> Value {
        let (out, flags) = (self.folder.path().join("backups"), self.certificates.flags("operator-admin"));
        json(&format!("export --out {} --node {} {flags}", out.display(), self.address))
    }

    fn backup(&self) -> PathBuf {
        let answer = self.export();
        assert_eq!(answer["feeds_left_out"], json!([]));
        answer["file"].as_str().unwrap().into()
    }

    fn import(&self, backup: &Path, data: &str) {
        let (backup, path) = (backup.display(), self.folder.path().join(data));
        json(&format!(
            "import {backup} --data {} --cluster test --id 1 --address {}",
            path.display(),
            self.address
        ));
    }

    async fn restore(&self, backup: &Path, data: &str) -> Node<Shop> {
        self.import(backup, data);
        self.builder(data).start().await.unwrap()
    }

    /// Makes one more sale, and checks that all sales are in `b` and `c`, once and in order. Returns them.
    async fn sell_and_compare(&self, node: &Node<Shop>, number: u64) -> Vec<u64> {
        let (client, operator) = (node.client().with_timeout(LONG), self.operator());
        let end = client.propose(sell([number])).await.unwrap().index;
        until_feed(&operator, "to-b", 0, |at| at.cursor == end).await;
        for group in 0..2 {
            until_feed(&operator, "to-c", group, |at| at.lag_records == Some(0) && !at.is_stopped).await;
        }
        let numbers =
            async |name| numbers_in(&node.groups::<Shop>(name).await.unwrap().with_timeout(LONG)).await;
        let sold = client.query((), Read::Linearizable).await.unwrap().answer;
        assert_linked(&[(0, sold.clone())].into(), &numbers("b").await);
        assert_linked(&numbers("b").await, &numbers("c").await);
        sold
    }

    /// Starts a node whose report stops at its third record, and whose first link is paused after it.
    async fn start_behind(&self) -> Node<Shop> {
        self.report.refuse(|number| number == 3);
        let node = self.builder("data").start().await.unwrap();
        for number in 1..=3 {
            self.sell_and_compare(&node, number).await;
        }
        until_feed(&self.operator(), "report", 0, |at| at.failing_record == Some(3)).await;
        FeedOperator::new(&self.operator()).pause("to-b").await.unwrap();
        node.shutdown().await;
        let node = self.builder("data").start().await.unwrap();
        node.client().with_timeout(LONG).propose_all(&[sell([4, 5]), sell([6]), sell([])]).await.unwrap();
        node
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_chain_of_links_continues_from_a_backup_under_load_and_a_sink_that_is_ahead_stops() {
    let site = Site::new();
    let node = site.builder("data").start().await.unwrap();
    site.sell_and_compare(&node, 0).await;
    let client = node.client().with_timeout(LONG);
    let writer = tokio::spawn(async move {
        for number in 1..100_000 {
            client.propose(sell([number])).await.unwrap();
        }
    });
    until_feed(&site.operator(), "to-b", 0, |at| at.cursor > 50).await;
    let backup = site.backup();
    writer.abort();
    let end = node.client().propose(sell([100_000])).await.unwrap().index;
    until_feed(&site.operator(), "report", 0, |at| at.cursor >= end).await;
    node.shutdown().await;

    let node = site.restore(&backup, "restored").await;
    assert!(site.sell_and_compare(&node, 100_001).await.len() > 50);
    let lost = until_feed(&site.operator(), "report", 0, |at| at.is_lost).await;
    assert!(lost.last_error.unwrap().contains("restored"));
    assert!(!site.report.first().contains(&100_001));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn feeds_that_stay_behind_through_two_restores_miss_nothing() {
    let site = Site::new();
    let mut node = site.start_behind().await;
    for (data, number) in [("first", 7), ("second", 8)] {
        let backup = site.backup();
        node.shutdown().await;
        node = site.restore(&backup, data).await;
        node.client().with_timeout(LONG).propose(sell([number])).await.unwrap();
        until_feed(&site.operator(), "to-b", 0, |at| !at.lag.is_zero() && !at.is_lost).await;
    }
    site.report.refuse(|_| false);
    for feed in ["to-b", "report"] {
        FeedOperator::new(&site.operator()).resume(feed).await.unwrap();
    }
    assert_eq!(site.sell_and_compare(&node, 9).await, Vec::from_iter(1..=9));
    until_feed(&site.operator(), "report", 0, |at| at.lag_records == Some(0)).await;
    assert_eq!(site.report.first(), Vec::from_iter(1..=9));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_link_continues_in_a_circle_that_never_rests() {
    let site = Site::new();
    let with_circle = |data| {
        site.builder(data).feed(sales("c").link::<Shop, _>("next", "c", |number| [sell([number + 1])]))
    };
    let node = with_circle("data").start().await.unwrap();
    node.client().with_timeout(LONG).propose(sell([1])).await.unwrap();
    until_feed(&site.operator(), "next", 0, |at| at.cursor > 50).await;
    site.import(&site.backup(), "restored");
    node.shutdown().await;

    let node = with_circle("restored").start().await.unwrap();
    let circle = node.groups::<Shop>("c").await.unwrap().with_timeout(LONG);
    let restored = numbers_in(&circle).await[&0].len() as u64;
    until_feed(&site.operator(), "next", 0, |at| at.cursor > restored + 10).await;
    let numbers = &numbers_in(&circle).await[&0];
    assert_eq!(*numbers, Vec::from_iter(1..=numbers.len() as u64));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_job_continues_in_the_middle_of_a_table() {
    type Prices = Table<u64, u64>;
    let site = Site::new();
    let with_table = |data| site.builder(data).groups("prices", 1, |_| Prices::default());
    let with_job = |data, stops_at: Option<u64>| {
        let map = move |change: Change<u64, u64>| {
            assert_ne!(Some(change.key), stops_at, "the load stops here");
            [sell(change.value)]
        };
        let job = JobVersion::new("join", 1, 1, Shop::default)
            .stream_by_log_time(sales(FIRST), |_, number| [sell([number])])
            .table(changes::<Prices>("prices"), map);
        with_table(data).job(job)
    };
    let put = async |node: &Node<Shop>, key: u64, price: u64| {
        let prices = TableClient::from(node.groups::<Prices>("prices").await.unwrap().with_timeout(LONG));
        prices.put(&key, &price).await.unwrap()
    };
    let feed = "join.v1.from-prices";

    let node = with_table("data").start().await.unwrap();
    for key in 1..=5 {
        put(&node, key, key).await;
    }
    node.shutdown().await;
    let node = with_job("data", Some(3)).start().await.unwrap();
    until_feed(&site.operator(), feed, 0, |at| at.failing_record == Some(3)).await;
    put(&node, 1, 10).await;
    put(&node, 4, 40).await;
    site.import(&site.backup(), "restored");
    node.shutdown().await;

    let node = with_job("restored", None).start().await.unwrap();
    let end = put(&node, 6, 60).await;
    let progress = until_feed(&site.operator(), feed, 0, |at| at.cursor == end || at.is_lost).await;
    assert!(!progress.is_lost, "{progress:?}");
    let expected = [1, 2, 3, 5, 10, 40, 60];
    let job = JobClient::<Shop>::new(node.lazy_groups("join").with_timeout(LONG));
    assert_eq!(job.query_all(()).await.unwrap(), [expected]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_view_that_is_ahead_begins_again_with_the_restored_state() {
    let site = Site::new();
    let sold = InMemory::new(|sold: &mut Vec<u64>, _, number: u64| sold.push(number));
    let view = || sales(FIRST).starting_with_state(|numbers| numbers).view("sold", sold.clone()).feed();
    let sell_and_see = async |node: &Node<Shop>, number| {
        site.sell_and_compare(node, number).await;
        until_feed(&site.operator(), "sold", 0, |_| sold.read(0, |sold| sold.contains(&number))).await;
    };
    let node = site.builder("data").feed(view()).start().await.unwrap();
    sell_and_see(&node, 1).await;
    site.import(&site.backup(), "restored");
    sell_and_see(&node, 2).await;
    node.shutdown().await;

    let node = site.builder("restored").feed(view()).start().await.unwrap();
    sell_and_see(&node, 3).await;
    assert_eq!(sold.read(0, Vec::clone), [1, 3]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_process_that_outlives_a_restore_continues_from_the_restored_cursor() {
    let (site, mails) = (Site::new(), Ledger::new());
    let node = site.builder("data").start().await.unwrap();
    let feed = mails.at_least_once("mail", sales(FIRST));
    let process = tokio::spawn(lovebird::feeds::run_tls(
        site.certificates.tls("client-app"),
        [site.address.clone()],
        [feed],
    ));
    let mail = async |node: &Node<Shop>, number| {
        let end = node.client().with_timeout(LONG).propose(sell([number])).await.unwrap().index;
        until_feed(&site.operator(), "mail", 0, |at| at.cursor == end && !at.is_stopped).await;
    };
    mail(&node, 1).await;
    let backup = site.backup();
    mail(&node, 2).await;
    mail(&node, 3).await;
    node.shutdown().await;
    let node = site.restore(&backup, "restored").await;
    mail(&node, 4).await;
    assert_eq!(mails.first(), [1, 2, 3, 4]);
    process.abort();
    node.shutdown().await;
}

/// Format 4 adds the carried records to the snapshot of the feeds' own group, and version 2 of that group.
/// The fixture is an older tool's backup of [`Site::start_behind`].
fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/promises/fixtures/format-4")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_continues_from_the_records_in_the_fixture() {
    let site = Site::new();
    let node = site.restore(&fixture(), "data").await;
    until_feed(&site.operator(), "to-b", 0, |at| at.cursor == 3).await;
    FeedOperator::new(&site.operator()).resume("to-b").await.unwrap();
    assert_eq!(site.sell_and_compare(&node, 7).await, Vec::from_iter(1..=7));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn carried_records_outlast_a_further_backup() {
    let site = Site::new();
    let node = site.restore(&fixture(), "first").await;
    node.client().with_timeout(LONG).propose(sell([7])).await.unwrap();
    let backup = site.backup();
    node.shutdown().await;
    let node = site.restore(&backup, "second").await;
    FeedOperator::new(&site.operator()).resume("to-b").await.unwrap();
    assert_eq!(site.sell_and_compare(&node, 8).await, Vec::from_iter(1..=8));
    node.shutdown().await;
}
