//! Checks an operator's order against the source's logs, and passes it to the registry.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird_core::error::ProposeError;
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::ports::extension::Backlog;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::{Change, ResetAtFork, at_fork, decode, encode};
use crate::delivery::place::Place;
use crate::delivery::registry::{Command, Order, Query};
use crate::delivery::runner::POLL_INTERVAL;
use crate::operations::plan::Plan;
use crate::{Start, sources};

/// A reset asks so many groups at the same time.
const GROUPS_AT_ONCE: usize = 32;

/// An error makes the operator try again, so a final refusal is an answer.
pub(crate) async fn obey(place: &Place, plan: &Plan, change: &[u8]) -> Result<Bytes, String> {
    let plain = || decode(change).map(|change| ResetAtFork { change, is_at_fork: false });
    let ResetAtFork { change: Change { feed, id, order }, is_at_fork } =
        decode(change).or_else(|_| plain())?;
    let own = plan.feeds.iter().find(|own| own.shown_name() == feed);
    if own.is_none()
        && !is_at_fork
        && sources::operators::list(place, &plan.sources, false).await.iter().any(|it| it.name == feed)
    {
        return Ok(encode(&sources::operators::obey(place, &feed, id, order).await?));
    }
    let feed = own.map_or(feed, |own| own.name.clone());
    let refuse = |reason: &str| Ok(encode(&Err::<(), _>(reason)));
    if place.ids(FEEDS_NAME).is_none() {
        return refuse("the cluster has no feeds that take orders");
    }
    tracing::info!(feed, ?order, "an operator changes a feed");
    if let (true, Order::Reset { group, .. }) = (is_at_fork, order) {
        return Ok(encode(&at_fork::reset(place, &feed, own.map(|own| &**own), id, group).await?));
    }
    let registry = place.registry().await?;
    // Such a reset would destroy the cursors, and leave the feed lost.
    if let Order::Reset { group, start: Start::First } = order
        && own.is_none_or(|own| !own.begins_at_oldest)
        && let Some((group, _)) = logs(place, &feed, group).await?.iter().find(|(_, log)| log.is_purged)
    {
        return refuse(&format!(
            "the log of group {group} no longer has its first record: begin {feed} now, or with a state"
        ));
    }
    let committed = registry.propose(Command::Order { feed: feed.clone(), id, order }).await;
    let reply = committed.map_err(|error| error.to_string())?.reply.map(drop);
    if let (Ok(()), Order::Reset { group, start: Start::Now }) = (&reply, order) {
        // "Now" must come after the last delivery of the old pumps, and before this call returns, even if no new pump starts.
        runtime::sleep(5 * POLL_INTERVAL).await;
        let ends =
            logs(place, &feed, group).await?.into_iter().map(|(group, log)| (group, log.end)).collect();
        match registry.propose(Command::Ends { feed, ends }).await {
            // During an upgrade, the registry has version 1. Then only the pumps choose.
            Err(error @ ProposeError::NotCommitted { .. }) if !error.is_retryable() => {}
            stored => _ = stored.map_err(|error| error.to_string())?,
        }
    }
    Ok(encode(&reply))
}

/// The logs that a feed reads, or one of them, with all acknowledged commands. The registry refuses an unknown feed or group later.
async fn logs(place: &Place, feed: &str, only: Option<u32>) -> Result<Vec<(u32, Backlog)>, String> {
    let answered = place.registry().await?.query(Query::State, Read::Linearizable).await;
    let mut registry = answered.map_err(|error| error.to_string())?.answer.state().unwrap_or_default();
    let Some(entry) = registry.feeds.remove(feed) else { return Ok(Vec::new()) };
    let source = place.groups(&entry.definition.source).await?;
    let is_meant = |group: &u32| entry.definition.reads(*group) && only.is_none_or(|only| only == *group);
    let groups: Vec<u32> = (0..source.count()).filter(is_meant).collect();
    let describe = |group| {
        let client = source.client(group);
        async move { Ok((group, client?.backlog(0, true).await?)) }
    };
    stream::iter(groups).map(describe).buffered(GROUPS_AT_ONCE).try_collect().await
}
