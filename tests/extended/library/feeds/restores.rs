//! After a restore from a backup, a stored position or a feed continues without a gap or a repeat, or it stops and says why.
//!
//! These backups are single snapshots, without a common instant. The tool's tests restore cuts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird::feeds::{FIRST, FeedOperator, Start};
use lovebird::{Event, Model, Node, NodeBuilder, Operator, Position, SubscribeError, operate};
use lovebird_core::format::identity::ClusterId;
use lovebird_storage::rescue::{Import, import_groups};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use lovebird_tests::harness::ports;

use lovebird_tests::services::shop::*;

/// One node on a real disk. Its groups are the first one, the directory, `b`, and the feeds' own.
pub struct Site {
    pub folder: tempfile::TempDir,
    pub address: String,
    pub report: Arc<Ledger>,
    pub mails: Arc<Ledger>,
}

pub const FEEDS: [&str; 3] = ["report", "mail", "copy"];

impl Site {
    pub fn new() -> Site {
        Site {
            folder: tempfile::tempdir().unwrap(),
            address: ports::free_address(),
            report: Ledger::new(),
            mails: Ledger::new(),
        }
    }

    pub async fn start(&self, data: &str) -> Node<Shop> {
        let builder = NodeBuilder::new(Shop::default)
            .cluster("shop")
            .id(1)
            .member(1, &self.address)
            .listen(&self.address);
        builder
            .data_dir(self.folder.path().join(data))
            .groups("b", 1, |_| Shop::default())
            .feed(sales(FIRST).exactly_once("report", self.report.clone()))
            .feed(self.mails.at_least_once("mail", sales(FIRST)))
            .feed(sales(FIRST).link::<Shop, _>("copy", "b", |number| [sell([number])]))
            .start()
            .await
            .unwrap()
    }

    pub fn operator(&self) -> Operator {
        operate([&self.address])
    }

    pub async fn sell(&self, node: &Node<Shop>, numbers: &[u64]) {
        let index = node.client().propose(sell(numbers.iter().copied())).await.unwrap().index;
        for feed in FEEDS {
            until_feed(&self.operator(), feed, 0, |at| at.cursor == index).await;
        }
    }

    async fn export(&self, group: u32) -> PathBuf {
        let (mut export, mut bytes) = (self.operator().for_group(group).export().await.unwrap(), Vec::new());
        while let Some(piece) = export.next().await {
            bytes.extend_from_slice(&piece.unwrap().bytes);
        }
        let file = self.folder.path().join(format!("group-{group}.snapshot"));
        std::fs::write(&file, bytes).unwrap();
        file
    }

    async fn backup(&self) -> Vec<PathBuf> {
        futures_util::future::join_all((0..4).map(|group| self.export(group))).await
    }

    async fn restore(&self, node: Node<Shop>, files: &[impl AsRef<Path>]) -> Node<Shop> {
        node.shutdown().await;
        let (cluster_name, address) = ("shop".to_owned(), self.address.clone());
        let new = Import {
            cluster: ClusterId(0x5eed),
            cluster_name,
            node: 1,
            incarnation: 7,
            address,
            model: Model::StateMachine,
        };
        import_groups(&ReadOnlyDisk, files, Arc::new(RealDisk), &self.folder.path().join("restored"), &new)
            .unwrap();
        self.start("restored").await
    }

    pub async fn restore_now(&self, node: Node<Shop>) -> Node<Shop> {
        self.restore(node, &self.backup().await).await
    }

    pub async fn delivered(&self, node: &Node<Shop>) -> [Vec<u64>; 3] {
        let copied =
            numbers_in(&node.groups::<Shop>("b").await.unwrap()).await.remove(&0).unwrap_or_default();
        [self.report.first(), self.mails.first(), copied]
    }

    async fn lost(&self, feed: &str) -> String {
        let is_told = |error: &String| error.contains("reset");
        until_feed(&self.operator(), feed, 0, |at| at.is_lost && at.last_error.as_ref().is_some_and(is_told))
            .await
            .last_error
            .unwrap()
    }
}

async fn position_after(node: &Node<Shop>, index: u64) -> Position {
    let mut subscription = node.client().subscribe(index);
    subscription.next().await.unwrap();
    subscription.position().unwrap().to_string().parse().unwrap()
}

#[tokio::test]
async fn feeds_that_stood_at_the_backup_continue() {
    let site = Site::new();
    let node = site.start("data").await;
    site.sell(&node, &[1, 2]).await;
    site.sell(&node, &[]).await;
    let node = site.restore_now(node).await;
    site.sell(&node, &[3]).await;
    assert_eq!(site.delivered(&node).await, [[1, 2, 3]; 3]);
    node.shutdown().await;
}

#[tokio::test]
async fn a_sink_and_a_position_that_have_records_from_after_the_backup_stop() {
    let site = Site::new();
    let node = site.start("data").await;
    site.sell(&node, &[1]).await;
    site.sell(&node, &[2]).await;
    let (earlier, fork) = (position_after(&node, 1).await, position_after(&node, 2).await);
    let backup = site.backup().await;
    site.sell(&node, &[3]).await;
    let later = position_after(&node, 3).await;
    let node = site.restore(node, &backup).await;
    node.client().propose_all(&[sell([4]), sell([5])]).await.unwrap();

    let next = async |position| node.client().subscribe_after(position).next().await;
    assert!(matches!(next(fork).await, Ok(Event::Record(record)) if record.command == sell([4])));
    assert_eq!(next(later).await.unwrap_err(), SubscribeError::OtherCluster { next: 4 });
    assert_eq!(next(earlier).await.unwrap_err(), SubscribeError::OtherCluster { next: 2 });

    assert!(site.lost("report").await.contains("its cursor after record 3 belongs to another log"));
    assert_eq!(site.report.first(), [1, 2, 3]);
    FeedOperator::new(&site.operator()).reset("report", None, Start::Now).await.unwrap();
    until_feed(&site.operator(), "report", 0, |at| at.cursor == 4).await;
    site.sell(&node, &[6]).await;
    // The cursors of the other two were restored, too.
    assert_eq!(site.delivered(&node).await, [vec![1, 2, 3, 6], vec![1, 2, 3, 4, 5, 6], vec![1, 2, 4, 5, 6]]);
    node.shutdown().await;
}

#[tokio::test]
async fn a_link_stops_if_its_target_was_saved_at_another_moment_than_its_source() {
    for (is_target_later, text) in
        [(true, "have 2 commands of this link, but its source has sent 1"), (false, "have 1 commands")]
    {
        let site = Site::new();
        let node = site.start("data").await;
        site.sell(&node, &[1]).await;
        let backup = site.backup().await;
        site.sell(&node, &[2]).await;
        for group in (0..4).filter(|group| (*group == 2) == is_target_later) {
            site.export(group).await;
        }
        let node = site.restore(node, &backup).await;
        let error = site.lost("copy").await;
        node.client().propose(sell([3])).await.unwrap();
        assert!(error.contains(text) && !site.delivered(&node).await[2].contains(&3), "{error}");
        node.shutdown().await;
    }
}
