//! Format 11 adds what a reshape leaves: a retired cluster, and its successor with a vacated first group and inherited cursors.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::feeds::{Batch, Cursor, FIRST, FeedOperator, Sink, SinkError, SourceId, Start};
use lovebird::{NodeBuilder, Read};
use lovebird_tests::in_memory::LONG;

use super::data::{pack, segments, unpack_with_segments};
use crate::reshapes::site::{Site, Successor, becomes};
use lovebird_tests::services::shop::{Ledger, Shop, numbers_in, sales, sell};

const SHOPS: &str = "shops";
const SOLD: std::ops::Range<u64> = 0..10;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-11").join(name)
}

/// Once the fixture exists, this sink begins with the cursor that it had at the reshape, but without numbers.
struct Continued(Arc<Ledger>);

impl Sink<u64> for Continued {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        if let (0, Ok(cursor)) = (source.group(), fs::read_to_string(fixture("cursor.txt"))) {
            self.0.stored().cursors.entry(source.clone()).or_insert(cursor.parse()?);
        }
        self.0.cursor(source).await
    }

    async fn deliver(&self, batch: Batch<u64>) -> Result<(), SinkError> {
        self.0.deliver(batch).await
    }
}

/// A link copies the sales of `source`, and a sink reports them.
fn program(source: &str, ledger: &Arc<Ledger>) -> NodeBuilder<Shop> {
    let link = sales(source)
        .starting_with_state(|sold| sold)
        .link::<Shop, _>("copy", "copy", |number| [sell([number])]);
    let builder = NodeBuilder::new(Shop::default).groups("copy", 1, |_| Shop::default());
    let builder = builder.feed(link).feed(
        sales(source).starting_with_state(|sold| sold).exactly_once("report", Continued(ledger.clone())),
    );
    if source == FIRST { builder } else { builder.groups(SHOPS, 2, |_| Shop::default()) }
}

async fn open(name: &str, source: &str) -> (Site<Shop>, Arc<Ledger>) {
    let ledger = Ledger::new();
    let cluster = Successor::new(program(source, &ledger));
    let bytes = fs::read_to_string(fixture(&format!("{name}-segment-bytes.txt"))).unwrap().parse().unwrap();
    unpack_with_segments(&fixture(name), &cluster.folder.path().join("data"), bytes);
    (cluster.start().await, ledger)
}

fn sorted(numbers: lovebird_tests::services::shop::Numbers) -> Vec<u64> {
    let mut numbers: Vec<u64> = numbers.into_values().flatten().collect();
    numbers.sort_unstable();
    numbers
}

/// The numbers 10 to 19 must have been sold after those of the fixture.
async fn assert_feeds_continue(site: Site<Shop>, ledger: &Ledger) {
    let copy = site.groups::<Shop>("copy").await;
    becomes(Vec::from_iter(0..20), async || sorted(numbers_in(&copy).await)).await;
    becomes(Vec::from_iter(10..20), async || sorted(ledger.numbers())).await;
    site.stop().await;
}

#[tokio::test]
async fn the_retired_cluster_of_the_fixture_stays_stopped_and_has_its_data() {
    let (site, ledger) = open("retired", FIRST).await;
    let shop = site.node.client().with_timeout(LONG);
    let refusal =
        async || shop.with_timeout(Duration::from_secs(1)).propose(sell([99])).await.unwrap_err().to_string();
    becomes(true, async || refusal().await.contains("a reshape has replaced this cluster")).await;

    Successor::new(program(SHOPS, &ledger)).reshape().go_back([&site.address]).await.unwrap();
    assert_eq!(shop.query((), Read::Linearizable).await.unwrap().answer, Vec::from_iter(SOLD));
    for number in 10..20 {
        shop.propose(sell([number])).await.unwrap();
    }
    assert_feeds_continue(site, &ledger).await;
}

#[tokio::test]
async fn the_reshaped_cluster_of_the_fixture_continues() {
    let (site, ledger) = open("reshaped", SHOPS).await;
    let shops = site.groups::<Shop>(SHOPS).await;
    assert_eq!(sorted(numbers_in(&shops).await), Vec::from_iter(SOLD));
    let refusal = site.node.client().with_timeout(LONG).propose(sell([99])).await.unwrap_err().to_string();
    assert!(refusal.contains("has moved this service into groups"), "{refusal}");
    let reset = FeedOperator::new(&site.operator()).reset("report", Some(1), Start::State).await;
    assert!(reset.unwrap_err().to_string().contains("before a reshape"));
    for number in 10..20 {
        shops.propose(sell([number])).await.unwrap();
    }
    assert_feeds_continue(site, &ledger).await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let ledger = Ledger::new();
    let site = Site::new(program(FIRST, &ledger), 2).await;
    for number in SOLD {
        site.node.client().with_timeout(LONG).propose(sell([number])).await.unwrap();
    }
    let successor = Successor::new(program(SHOPS, &ledger));
    successor.reshape().first_into(SHOPS).run([&site.address]).await.unwrap();
    let retired = site.folder.clone();
    site.stop().await;

    for (name, folder) in [("retired", &retired), ("reshaped", &successor.folder)] {
        let data = folder.path().join("data");
        pack(&data, &fixture(name));
        let bytes = segments(&data).next().unwrap().metadata().unwrap().len();
        fs::write(fixture(&format!("{name}-segment-bytes.txt")), bytes.to_string()).unwrap();
    }
    let cursor = ledger.stored().cursors.values().next().unwrap().to_string();
    fs::write(fixture("cursor.txt"), cursor).unwrap();
}
