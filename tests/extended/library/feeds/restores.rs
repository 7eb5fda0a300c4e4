//! After a restore from a backup, a stored position or a feed continues without a gap or a repeat, or it stops and says why.
//!
//! These backups are single snapshots, without a common instant. The tool's tests restore cuts.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::feeds::{FIRST, FeedOperator, Start};
use lovebird::subscriptions::{Event, Position, SubscribeError};
use lovebird::{Keyed, Node, NodeBuilder, Operator};
use lovebird_backup::back_up;
use lovebird_core::format::directory::group_of;
use lovebird_tests::in_memory::LONG;
use lovebird_tests::real_node::{RealNode, save};
use lovebird_transport::GrpcTransport;

use lovebird_tests::services::shop::*;

/// One node on a real disk. Its groups are the first one, the directory, `b`, and the feeds' own.
pub struct Site {
    pub machine: RealNode<Shop>,
    pub report: Arc<Ledger>,
    pub mails: Arc<Ledger>,
}

pub const FEEDS: [&str; 3] = ["report", "mail", "copy"];

impl Site {
    pub fn new() -> Site {
        let mut site = Site {
            machine: RealNode::new("shop", Shop::default),
            report: Ledger::new(),
            mails: Ledger::new(),
        };
        let feeds = [
            sales(FIRST).exactly_once("report", site.report.clone()),
            site.mails.at_least_once("mail", sales(FIRST)),
            sales(FIRST).link::<Shop, _>("copy", "b", |number| [sell([number])]),
        ];
        site.machine.set_program(move |builder| {
            feeds.iter().cloned().fold(builder.groups("b", 1, |_| Shop::default()), NodeBuilder::feed)
        });
        site
    }

    pub fn operator(&self) -> Operator {
        self.machine.operator()
    }

    pub async fn sell(&self, numbers: &[u64]) {
        let index = self.machine.node().client().propose(sell(numbers.iter().copied())).await.unwrap().index;
        for feed in FEEDS {
            until_feed(&self.operator(), feed, 0, |at| at.cursor == index).await;
        }
    }

    async fn export(&self, group: u32) -> PathBuf {
        let file = self.machine.path(&format!("group-{group}.snapshot"));
        save(self.operator().for_group(group).export().await.unwrap(), &file).await;
        file
    }

    async fn backup(&self) -> Vec<PathBuf> {
        futures_util::future::join_all((0..4).map(|group| self.export(group))).await
    }

    /// A backup of all groups at one instant.
    async fn cut(&self, folder: &Path) -> Vec<PathBuf> {
        let cluster =
            lovebird_backup::Cluster::new(Arc::new(GrpcTransport::new()), vec![self.machine.address()], LONG);
        let backup = back_up(&cluster, &crate::backups::site::folder(folder), |_, _| {}).await.unwrap();
        backup.groups.into_iter().map(|group| group.snapshot).collect()
    }

    async fn restore(&mut self, files: &[PathBuf]) -> Node<Shop> {
        self.machine.stop().await;
        self.machine.import(files);
        self.machine.start().await
    }

    pub async fn restore_now(&mut self) {
        let backup = self.backup().await;
        self.restore(&backup).await;
    }

    pub async fn delivered(&self) -> [Vec<u64>; 3] {
        let copy = self.machine.node().groups::<Shop>("b").await.unwrap();
        let copied = numbers_in(&copy).await.remove(&0).unwrap_or_default();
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
    let mut site = Site::new();
    site.machine.start().await;
    site.sell(&[1, 2]).await;
    site.sell(&[]).await;
    site.restore_now().await;
    site.sell(&[3]).await;
    assert_eq!(site.delivered().await, [[1, 2, 3]; 3]);
    site.machine.stop().await;
}

#[tokio::test]
async fn a_sink_and_a_position_that_have_records_from_after_the_backup_stop() {
    let mut site = Site::new();
    let node = site.machine.start().await;
    site.sell(&[1]).await;
    site.sell(&[2]).await;
    let (earlier, fork) = (position_after(&node, 1).await, position_after(&node, 2).await);
    let backup = site.backup().await;
    site.sell(&[3]).await;
    let later = position_after(&node, 3).await;
    let node = site.restore(&backup).await;
    node.client().propose_all(&[sell([4]), sell([5])]).await.unwrap();

    let next = async |position| node.client().subscribe_after(position).next().await;
    assert!(matches!(next(fork).await, Ok(Event::Record(record)) if record.command == sell([4])));
    assert_eq!(next(later).await.unwrap_err(), SubscribeError::OtherCluster { next: 4 });
    assert_eq!(next(earlier).await.unwrap_err(), SubscribeError::OtherCluster { next: 2 });

    assert!(site.lost("report").await.contains("its cursor after record 3 belongs to another log"));
    assert_eq!(site.report.first(), [1, 2, 3]);
    FeedOperator::new(&site.operator()).reset("report", None, Start::Now).await.unwrap();
    until_feed(&site.operator(), "report", 0, |at| at.cursor == 4).await;
    site.sell(&[6]).await;
    // The cursors of the other two were restored, too.
    assert_eq!(site.delivered().await, [vec![1, 2, 3, 6], vec![1, 2, 3, 4, 5, 6], vec![1, 2, 4, 5, 6]]);
    site.machine.stop().await;
}

#[tokio::test]
async fn a_link_stops_if_its_target_was_saved_at_another_moment_than_its_source() {
    for (is_target_later, text) in
        [(true, "the effect of record 2, which the source may have lost"), (false, "have 1 commands")]
    {
        let mut site = Site::new();
        site.machine.start().await;
        site.sell(&[1]).await;
        let backup = site.backup().await;
        site.sell(&[2]).await;
        for group in (0..4).filter(|group| (*group == 2) == is_target_later) {
            site.export(group).await;
        }
        let node = site.restore(&backup).await;
        let error = site.lost("copy").await;
        node.client().propose(sell([3])).await.unwrap();
        assert!(error.contains(text) && !site.delivered().await[2].contains(&3), "{error}");
        site.machine.stop().await;
    }
}

#[tokio::test]
async fn a_lost_feed_goes_on_at_the_fork_whatever_was_written_since() {
    for written in 0..3 {
        let mut site = Site::new();
        site.machine.start().await;
        site.sell(&[1]).await;
        let operator = site.operator();
        let feeds = FeedOperator::new(&operator);
        let refusal = feeds.reset_at_fork("report", None).await.unwrap_err().to_string();
        assert!(refusal.contains("is not lost"), "{refusal}");
        let folder = tempfile::tempdir().unwrap();
        let backup = site.cut(folder.path()).await;
        site.sell(&[2]).await;
        let node = site.restore(&backup).await;
        for number in 10..10 + written {
            node.client().propose(sell([number])).await.unwrap();
        }
        assert!(site.lost("report").await.contains("--from fork"));
        feeds.reset_at_fork("report", None).await.unwrap();
        site.sell(&[20]).await;
        assert_eq!(
            site.report.first(),
            Vec::from_iter([1, 2].into_iter().chain(10..10 + written).chain([20]))
        );
        site.machine.stop().await;
    }
}

#[tokio::test]
async fn a_reset_at_the_fork_is_refused_after_two_forks() {
    let mut site = Site::new();
    site.machine.start().await;
    site.sell(&[1]).await;
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = site.cut(folders[0].path()).await;
    site.sell(&[2]).await;
    site.restore(&first).await.client().propose(sell([10])).await.unwrap();
    site.lost("report").await;
    let second = site.cut(folders[1].path()).await;
    site.restore(&second).await;
    let refusal =
        FeedOperator::new(&site.operator()).reset_at_fork("report", None).await.unwrap_err().to_string();
    assert!(refusal.contains("forked more than once") && refusal.contains("--group 0"), "{refusal}");
    site.machine.stop().await;
}

/// The source, the two targets and the checkpoint are each saved after one of three records, as if their disks had survived so.
#[tokio::test]
#[ignore = "slow"]
async fn a_link_goes_on_exactly_if_no_target_is_behind_its_checkpoint_or_beyond_the_fork() {
    const CHECKPOINT: usize = 1;
    let mut machine = RealNode::new("shop", Shop::default);
    let link = sales(FIRST).link::<Shop, _>("copy", "b", |number| [sell([number])]);
    let program =
        move |builder: NodeBuilder<Shop>| builder.groups("b", 2, |_| Shop::default()).feed(link.clone());
    // A registered reader does not keep the node from deleting the history that the link has passed.
    let keeping = program.clone();
    machine.set_program(move |builder| keeping(builder).keep(Duration::from_hours(1), u64::MAX, u64::MAX));
    let operator = machine.operator();
    // Each record has one number for each target.
    let numbers_of = |record: usize| {
        let for_target =
            |target| (100 * record as u64..).find(|it| group_of(sell([*it]).key(), 2) == target).unwrap();
        [for_target(0), for_target(1)]
    };
    let sell_and_deliver = async |node: &Node<Shop>, record| {
        let index = node.client().propose(sell(numbers_of(record))).await.unwrap().index;
        until_feed(&operator, "copy", 0, |at| at.cursor == index || at.is_lost).await.is_lost
    };
    let node = machine.start().await;
    // So each backup of the source has all its records.
    node.client().outputs::<u64>(1).register("reader").await.unwrap();
    let file = |record: usize, group: u32| machine.path(&format!("{record}-{group}.snapshot"));
    let saved = [0, 1, 2].map(|record| [0, 1, 2, 3, 4].map(|group| file(record, group)));
    for (record, files) in saved.iter().enumerate() {
        assert!(!sell_and_deliver(&node, record).await);
        for (group, file) in (0..).zip(files) {
            save(operator.for_group(group).export().await.unwrap(), file).await;
        }
        let cluster =
            lovebird_backup::Cluster::new(Arc::new(GrpcTransport::new()), vec![machine.address()], LONG);
        let folder = machine.path(&record.to_string());
        std::fs::create_dir(&folder).unwrap();
        back_up(&cluster, &crate::backups::site::folder(&folder), |_, _| {}).await.unwrap();
    }
    machine.stop().await;
    machine.set_program(program);

    for (source, first, second) in
        [1, 2].into_iter().flat_map(|source| (0..9).map(move |it| (source, it / 3, it % 3)))
    {
        let of_source = machine.path(&format!("{source}/group-0.snapshot"));
        let others = [&saved[2][1], &saved[first][2], &saved[second][3], &saved[CHECKPOINT][4]];
        machine.import(&Vec::from_iter(others.into_iter().cloned().chain([of_source])));
        let node = machine.start().await;
        let goes_on = first.min(second) >= CHECKPOINT && first.max(second) <= source;
        let case = format!("source {source}, targets {first} and {second}");
        assert_eq!(sell_and_deliver(&node, 3).await, !goes_on, "{case}");
        if goes_on {
            let copied = numbers_in(&node.groups::<Shop>("b").await.unwrap()).await;
            let expected = |target: usize| {
                Vec::from_iter((0..=source).chain([3]).map(|record| numbers_of(record)[target]))
            };
            assert_eq!(Vec::from_iter(copied.into_values()), [expected(0), expected(1)], "{case}");
        } else {
            // A reset brings all that no target has, and repeats nothing.
            FeedOperator::new(&operator).reset_at_fork("copy", None).await.unwrap();
            assert!(!sell_and_deliver(&node, 4).await, "{case}");
            let copied = numbers_in(&node.groups::<Shop>("b").await.unwrap()).await;
            let unsent = first.max(second).max(CHECKPOINT) + 1..=source;
            for (target, had) in [first, second].into_iter().enumerate() {
                let records = (0..=had).chain(unsent.clone()).chain([3, 4]);
                let expected = Vec::from_iter(records.map(|record| numbers_of(record)[target]));
                assert_eq!(copied[&(target as u32)], expected, "{case}");
            }
        }
        machine.stop().await;
    }
}
