//! Starts, pauses and resumes the feeds of a cluster, and waits for their deliveries.

use std::path::Path;
use std::time::{Duration, Instant};

use lovebird::feeds::{FeedOperator, GroupProgress};

use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::GroupCluster;
use crate::systems::feeds::{Delivery, Journal, Tally};

/// Far longer than any goal, so that a missed goal is still measured.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(120);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Calls `probe` until it returns a value.
pub(crate) async fn until<T>(what: &str, mut probe: impl AsyncFnMut() -> Outcome<Option<T>>) -> Outcome<T> {
    let begun = Instant::now();
    while begun.elapsed() < WAIT_MAX {
        match probe().await? {
            Some(found) => return Ok(found),
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
    Err(format!("timed out after {WAIT_MAX:?}, waiting until {what}").into())
}

/// Waits until each feed meets `condition` in each of its groups.
pub(super) async fn until_all(
    cluster: &GroupCluster,
    what: &str,
    condition: fn(&GroupProgress) -> bool,
) -> Outcome<()> {
    let operator = cluster.operator();
    until(what, async || {
        let Ok(feeds) = FeedOperator::new(&operator).status().await else { return Ok(None) };
        Ok(feeds
            .iter()
            .all(|feed| !feed.groups.is_empty() && feed.groups.iter().all(condition))
            .then_some(()))
    })
    .await
}

/// Starts a cluster, and waits until these feeds run.
pub(super) async fn start(dir: &Path, groups: u32, feeds: &[&str]) -> Outcome<GroupCluster> {
    let mut cluster = GroupCluster::start_with_feeds(dir, groups, feeds).await?;
    until_all(&cluster, "all feeds run", |group| group.node.is_some()).await?;
    cluster.settle().await?;
    Ok(cluster)
}

/// Pauses feeds, so that the next writes become their backlog. On a busy machine, a pump may still deliver some of them.
pub(crate) async fn pause(cluster: &GroupCluster, feeds: &[&str], scale: &Scale) -> Outcome<()> {
    for feed in feeds {
        FeedOperator::new(&cluster.operator()).pause(feed).await?;
    }
    tokio::time::sleep(scale.feeds.rest).await;
    Ok(())
}

pub(crate) async fn resume(cluster: &GroupCluster, feed: &str) -> Outcome<()> {
    Ok(FeedOperator::new(&cluster.operator()).resume(feed).await?)
}

/// Waits until the journal's last delivery meets `condition`, and returns that delivery.
pub(super) async fn delivery(journal: &Journal, condition: impl Fn(&Delivery) -> bool) -> Outcome<Delivery> {
    until("the feed delivers", async || Ok(journal.last()?.filter(&condition))).await
}

/// Waits until all written records are delivered, and checks them. Returns the last delivery.
pub(super) async fn delivered(journal: &Journal, written: Tally) -> Outcome<Delivery> {
    let last = delivery(journal, |last| last.tally.records >= written.records).await?;
    last.tally.check(written).map(|()| last)
}
