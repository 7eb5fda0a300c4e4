//! Feeds continue after the restore of a backup that the tool has made. All of it runs with TLS.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird::feeds::{FIRST, FeedOperator, InMemory};
use lovebird::jobs::{JobClient, JobVersion};
use lovebird::tables::{Change, Table, TableClient, changes};
use lovebird::{Node, NodeBuilder, Operator, Read};
use lovebird_tests::in_memory::LONG;
use lovebird_tests::services::shop::*;
use serde_json::json;

use crate::secure_node::SecureNode;
use crate::support::json;

/// One node, whose first state machine is linked to `b`, and `b` to `c`.
struct Site {
    secure: SecureNode<Shop>,
    report: Arc<Ledger>,
}

fn chain(builder: NodeBuilder<Shop>, report: &Arc<Ledger>) -> NodeBuilder<Shop> {
    let link =
        |from: &str, to: &str| sales(from).link::<Shop, _>(format!("to-{to}"), to, |number| [sell([number])]);
    builder
        .snapshot_every(20, u64::MAX)
        .keep_records(1)
        .groups("b", 2, |_| Shop::default())
        .groups("c", 1, |_| Shop::default())
        .feed(link(FIRST, "b"))
        .feed(link("b", "c"))
        .feed(sales(FIRST).exactly_once("report", report.clone()).batch_records(2))
}

impl Site {
    fn new() -> Site {
        let report = Ledger::new();
        let sink = report.clone();
        Site { secure: SecureNode::new(move |builder| chain(builder, &sink)), report }
    }

    /// Adds something to the chain from the next start on, in place of an earlier addition.
    fn extend(&mut self, more: impl Fn(NodeBuilder<Shop>) -> NodeBuilder<Shop> + Send + 'static) {
        let report = self.report.clone();
        self.secure.set_program(move |builder| more(chain(builder, &report)));
    }

    async fn start(&mut self) -> Node<Shop> {
        self.secure.machine.start().await
    }

    async fn stop(&mut self) {
        self.secure.machine.stop().await;
    }

    fn operator(&self) -> Operator {
        self.secure.operator()
    }

    fn backup(&self) -> PathBuf {
        let out = self.secure.machine.path("backups");
        let answer = json(&self.secure.online(&format!("export --out {}", out.display())));
        assert_eq!(answer["feeds_left_out"], json!([]));
        answer["file"].as_str().unwrap().into()
    }

    async fn restore(&mut self, backup: &Path) -> Node<Shop> {
        self.secure.import(backup).done();
        self.start().await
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
    async fn start_behind(&mut self) -> Node<Shop> {
        self.report.refuse(|number| number == 3);
        let node = self.start().await;
        for number in 1..=3 {
            self.sell_and_compare(&node, number).await;
        }
        until_feed(&self.operator(), "report", 0, |at| at.failing_record == Some(3)).await;
        FeedOperator::new(&self.operator()).pause("to-b").await.unwrap();
        self.stop().await;
        let node = self.start().await;
        node.client().with_timeout(LONG).propose_all(&[sell([4, 5]), sell([6]), sell([])]).await.unwrap();
        node
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_chain_of_links_continues_from_a_backup_under_load_and_a_sink_that_is_ahead_stops() {
    let mut site = Site::new();
    let node = site.start().await;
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
    site.stop().await;

    let node = site.restore(&backup).await;
    assert!(site.sell_and_compare(&node, 100_001).await.len() > 50);
    let lost = until_feed(&site.operator(), "report", 0, |at| at.is_lost).await;
    assert!(lost.last_error.unwrap().contains("restored"));
    assert!(!site.report.first().contains(&100_001));
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn feeds_that_stay_behind_through_two_restores_miss_nothing() {
    let mut site = Site::new();
    let mut node = site.start_behind().await;
    for number in [7, 8] {
        let backup = site.backup();
        site.stop().await;
        node = site.restore(&backup).await;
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
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_link_continues_in_a_circle_that_never_rests() {
    let mut site = Site::new();
    site.extend(|builder| {
        builder.feed(sales("c").link::<Shop, _>("next", "c", |number| [sell([number + 1])]))
    });
    let node = site.start().await;
    node.client().with_timeout(LONG).propose(sell([1])).await.unwrap();
    until_feed(&site.operator(), "next", 0, |at| at.cursor > 50).await;
    let backup = site.backup();
    site.stop().await;

    let node = site.restore(&backup).await;
    let circle = node.groups::<Shop>("c").await.unwrap().with_timeout(LONG);
    let restored = numbers_in(&circle).await[&0].len() as u64;
    until_feed(&site.operator(), "next", 0, |at| at.cursor > restored + 10).await;
    let numbers = &numbers_in(&circle).await[&0];
    assert_eq!(*numbers, Vec::from_iter(1..=numbers.len() as u64));
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_job_continues_in_the_middle_of_a_table() {
    type Prices = Table<u64, u64>;
    let mut site = Site::new();
    let with_table = |builder: NodeBuilder<Shop>| builder.groups("prices", 1, |_| Prices::default());
    let with_job = move |builder, stops_at: Option<u64>| {
        let map = move |change: Change<u64, u64>| {
            assert_ne!(Some(change.key), stops_at, "the load stops here");
            [sell(change.value)]
        };
        let job = JobVersion::new("join", 1, 1, Shop::default)
            .stream_by_log_time(sales(FIRST), |_, number| [sell([number])])
            .table(changes::<Prices>("prices"), map);
        with_table(builder).job(job)
    };
    let put = async |node: &Node<Shop>, key: u64, price: u64| {
        let prices = TableClient::from(node.groups::<Prices>("prices").await.unwrap().with_timeout(LONG));
        prices.put(&key, &price).await.unwrap()
    };
    let feed = "join.v1.from-prices";

    site.extend(with_table);
    let node = site.start().await;
    for key in 1..=5 {
        put(&node, key, key).await;
    }
    site.stop().await;
    site.extend(move |builder| with_job(builder, Some(3)));
    let node = site.start().await;
    until_feed(&site.operator(), feed, 0, |at| at.failing_record == Some(3)).await;
    put(&node, 1, 10).await;
    put(&node, 4, 40).await;
    let backup = site.backup();
    site.stop().await;

    site.extend(move |builder| with_job(builder, None));
    let node = site.restore(&backup).await;
    let end = put(&node, 6, 60).await;
    let progress = until_feed(&site.operator(), feed, 0, |at| at.cursor == end || at.is_lost).await;
    assert!(!progress.is_lost, "{progress:?}");
    let expected = [1, 2, 3, 5, 10, 40, 60];
    let job = JobClient::<Shop>::new(node.lazy_groups("join").with_timeout(LONG));
    assert_eq!(job.query_all(()).await.unwrap(), [expected]);
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_view_that_is_ahead_begins_again_with_the_restored_state() {
    let mut site = Site::new();
    let sold = InMemory::new(|sold: &mut Vec<u64>, _, number: u64| sold.push(number));
    let sink = sold.clone();
    site.extend(move |builder| {
        builder.feed(sales(FIRST).starting_with_state(|numbers| numbers).view("sold", sink.clone()).feed())
    });
    let sell_and_see = async |site: &Site, node: &Node<Shop>, number| {
        site.sell_and_compare(node, number).await;
        until_feed(&site.operator(), "sold", 0, |_| sold.read(0, |sold| sold.contains(&number))).await;
    };
    let node = site.start().await;
    sell_and_see(&site, &node, 1).await;
    let backup = site.backup();
    sell_and_see(&site, &node, 2).await;
    site.stop().await;

    let node = site.restore(&backup).await;
    sell_and_see(&site, &node, 3).await;
    assert_eq!(sold.read(0, Vec::clone), [1, 3]);
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_process_that_outlives_a_restore_continues_from_the_restored_cursor() {
    let (mut site, mails) = (Site::new(), Ledger::new());
    let node = site.start().await;
    let feed = mails.at_least_once("mail", sales(FIRST));
    let process = tokio::spawn(lovebird::feeds::run_tls(
        site.secure.certificates.tls("client-app"),
        [site.secure.machine.address()],
        [feed],
    ));
    let mail = async |site: &Site, node: &Node<Shop>, number| {
        let end = node.client().with_timeout(LONG).propose(sell([number])).await.unwrap().index;
        until_feed(&site.operator(), "mail", 0, |at| at.cursor == end && !at.is_stopped).await;
    };
    mail(&site, &node, 1).await;
    let backup = site.backup();
    mail(&site, &node, 2).await;
    mail(&site, &node, 3).await;
    site.stop().await;
    let node = site.restore(&backup).await;
    mail(&site, &node, 4).await;
    assert_eq!(mails.first(), [1, 2, 3, 4]);
    process.abort();
    site.stop().await;
}

/// Format 4 adds the carried records to the snapshot of the feeds' own group, and version 2 of that group.
/// The fixture is an older tool's backup of [`Site::start_behind`].
fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/promises/fixtures/format-4")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_continues_from_the_records_in_the_fixture() {
    let mut site = Site::new();
    let node = site.restore(&fixture()).await;
    until_feed(&site.operator(), "to-b", 0, |at| at.cursor == 3).await;
    FeedOperator::new(&site.operator()).resume("to-b").await.unwrap();
    assert_eq!(site.sell_and_compare(&node, 7).await, Vec::from_iter(1..=7));
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn carried_records_outlast_a_further_backup() {
    let mut site = Site::new();
    let node = site.restore(&fixture()).await;
    node.client().with_timeout(LONG).propose(sell([7])).await.unwrap();
    let backup = site.backup();
    site.stop().await;
    let node = site.restore(&backup).await;
    FeedOperator::new(&site.operator()).resume("to-b").await.unwrap();
    assert_eq!(site.sell_and_compare(&node, 8).await, Vec::from_iter(1..=8));
    site.stop().await;
}
