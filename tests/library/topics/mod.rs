//! Topics, and the retention of any name.

mod appends;
mod retention;
mod replicas;
mod shortfalls;

use std::ops::Range;
use std::time::Duration;

use lovebird::Client;
use lovebird::settings::Config;
use lovebird::shards::GroupId;
use lovebird::status::Status;
use lovebird::subscriptions::Event;
use lovebird::topics::{Retention, Topic};
use lovebird_core::node::formation::IfEmpty;
use lovebird_tests::in_memory::{LONG, Sum};
use tokio::time::{sleep, timeout};

use crate::groups::support::{Cluster, Groups};

type Lines = Topic<String>;

const NAME: &str = "lines";

/// The first group of the first name.
const GROUP: GroupId = 2;

/// Nodes whose own settings keep almost no log, with a topic of one group.
fn nodes(size: u64, retention: Retention) -> Cluster {
    let options = Config {
        snapshot_records: 20,
        keep_records: 1,
        keep_bytes: 1,
        catch_up_bytes: 1,
        ..Config::default()
    };
    Cluster::new(size, Sum::for_node).with_config(options).with_topic::<String>(NAME, 1, retention)
}

async fn client(cluster: &Cluster) -> Client<Lines> {
    cluster.groups(NAME).await.group(0)
}

/// The item at a log index. With its entry, it counts as about 1,600 bytes.
fn line(index: u64) -> String {
    format!("<{index:_^998}>")
}

/// Appends each item in an entry of its own.
async fn append(cluster: &Cluster, indexes: Range<u64>) {
    let client = client(cluster).await;
    for index in indexes {
        assert_eq!(client.propose(line(index)).await.unwrap().index, index);
    }
}

/// Reads and checks all kept items up to `last`. Returns the first log index.
async fn read_up_to(cluster: &Cluster, last: u64) -> u64 {
    let (mut subscription, mut first) = (client(cluster).await.subscribe_from_oldest(), u64::MAX);
    while subscription.next_index() <= last {
        let Event::Record(record) = timeout(LONG, subscription.next()).await.unwrap().unwrap() else {
            panic!("no record")
        };
        assert_eq!(record.command, line(record.index));
        first = first.min(record.index);
    }
    first
}

async fn status(cluster: &Cluster, node: u64) -> Status {
    cluster.node(node).endpoint().status(GROUP).await.unwrap()
}

/// The log index with which the log of each node begins.
async fn firsts(cluster: &Cluster) -> Vec<u64> {
    let all = cluster.nodes.keys().map(async |node| status(cluster, *node).await.first);
    futures_util::future::join_all(all).await
}

async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

async fn replace_disk(cluster: &mut Cluster, node: u64) {
    cluster.kill(node).await;
    cluster.lose_disk(node);
    cluster.start_again(node, IfEmpty::Replace).await.unwrap();
    let is_known = || cluster.directory().nodes.get(&node).is_some_and(|node| node.disk.incarnation > 1000);
    cluster.until("the directory knows the new disk", is_known).await;
    cluster.until_in_place().await;
}
