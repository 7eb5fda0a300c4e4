//! Format 3 adds the feeds' own group, the cursors of links, and the texts that sinks store. A directory that was written in it opens whole.

use std::fs;
use std::path::{Path, PathBuf};

use lovebird::feeds::{FIRST, FeedOperator, Mode};
use lovebird::{Client, Read};

use super::restores::Site;
use crate::promises::data::{pack, unpack};
use lovebird_tests::services::shop::*;

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-3")
}

#[tokio::test]
async fn feeds_continue_from_the_fixture() {
    let mut site = Site::new();
    unpack(&fixture().join("data"), &site.machine.data());
    let (source, cursor) = (source_id().await, fs::read_to_string(fixture().join("cursor.txt")).unwrap());
    site.report.stored().cursors.insert(source, cursor.parse().unwrap());
    site.machine.start().await;
    let operator = site.operator();
    let mail = until_feed(&operator, "mail", 0, |at| at.cursor == 3).await;
    assert_eq!((mail.skipped[0].0, mail.last_error.unwrap().as_str()), (2, "record 2: no such customer"));
    let feeds = FeedOperator::new(&operator);
    assert_eq!(
        feeds.status().await.unwrap().iter().map(|feed| feed.mode).collect::<Vec<_>>(),
        [Mode::Running, Mode::Paused, Mode::Running]
    );
    feeds.resume("mail").await.unwrap();
    site.sell(&[6]).await;
    assert_eq!(site.delivered().await, [vec![6], vec![5, 6], vec![1, 2, 3, 4, 5, 6]]);

    // A link that lost its cursor would continue, too. But its total would then be wrong, and so would its next restore.
    site.restore_now().await;
    site.sell(&[7]).await;
    site.machine.stop().await;
}

#[tokio::test]
async fn the_items_of_the_fixture_keep_their_ids() {
    let mut site = Site::new();
    unpack(&fixture().join("data"), &site.machine.data());
    let node = site.machine.start().await;
    let text = fs::read_to_string(fixture().join("ids.txt")).unwrap();
    assert_eq!(ids(&site, &node.client()).await, text);
    site.machine.stop().await;
}

/// Only a feed can create one.
async fn source_id() -> lovebird::feeds::SourceId {
    let mut site = Site::new();
    site.machine.start().await;
    site.sell(&[1]).await;
    site.machine.stop().await;
    site.report.stored().cursors.keys().next().unwrap().clone()
}

/// The ids of the first five events. A feed in this process, which is no node, gets them.
async fn ids(site: &Site, client: &Client<Shop>) -> String {
    client.query((), Read::Linearizable).await.unwrap();
    let ids = lovebird::feeds::InMemory::new(|ids: &mut Vec<String>, id, _: u64| ids.push(id.to_string()));
    let view = sales(FIRST).view("ids", ids.clone());
    let process = tokio::spawn(lovebird::feeds::run("shop", [site.machine.address()], [view.feed()]));
    view.with_timeout(lovebird_tests::in_memory::LONG).wait(0, 4).await.unwrap();
    process.abort();
    ids.read(0, |ids| ids[..5].join("\n"))
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture().exists(), "the fixture exists");
    let mut site = Site::new();
    let (node, operator) = (site.machine.start().await, site.operator());
    let feeds = FeedOperator::new(&operator);
    site.sell(&[1, 2]).await;
    site.mails.refuse(|number| number == 3);
    node.client().propose(sell([3])).await.unwrap();
    until_feed(&operator, "mail", 0, |at| at.failing_record == Some(2)).await;
    feeds.skip("mail", 0, 2).await.unwrap();
    site.sell(&[4]).await;
    for group in [2, 3] {
        operator.for_group(group).take_snapshot().await.unwrap();
    }
    feeds.pause("mail").await.unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    node.client().propose(sell([5])).await.unwrap();
    for feed in ["report", "copy"] {
        until_feed(&operator, feed, 0, |at| at.cursor == 4).await;
    }
    fs::create_dir(fixture()).unwrap();
    fs::write(fixture().join("ids.txt"), ids(&site, &node.client()).await).unwrap();
    fs::write(
        fixture().join("cursor.txt"),
        site.report.stored().cursors.values().next().unwrap().to_string(),
    )
    .unwrap();
    site.machine.stop().await;
    pack(&site.machine.data(), &fixture().join("data"));
}
