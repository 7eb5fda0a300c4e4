//! A node's answers about the status of its feeds, and the metrics.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use futures_util::{StreamExt, stream};
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::extension::Backlog;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::Read;

use super::{Question, decode, encode};
use crate::delivery::board::Board;
use crate::delivery::metrics::FeedFigures;
use crate::delivery::place::Place;
use crate::delivery::registry::{Definition, Lane, Query, Registry};
use crate::delivery::status::{FeedStatus, GroupProgress};
use crate::operations::plan::Plan;
use crate::{Feed, Mode, Start, sources};

const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a node waits for other nodes, at each of two steps. Operators wait longer for the node.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// A feed of the registry or of this node's program, with a lane for each source group.
struct Listed {
    status: FeedStatus,
    lanes: Vec<(u32, Lane)>,
}

fn list(place: &Place, board: &Board, registry: &Registry, own: &[Arc<Feed>]) -> Vec<Listed> {
    let listed = |name: &str, definition: &Definition, mode, hold_bytes, lane: &dyn Fn(u32) -> Lane| {
        let (source, kind, error) =
            (definition.source.clone(), definition.kind.clone(), board.complaint(name));
        let count = place.ids(&source).filter(|_| mode != Mode::Removed).map_or(0, |ids| ids.len() as u32);
        let lanes = (0..count)
            .filter(|number| definition.reads(*number))
            .map(|number| (number, lane(number)))
            .collect();
        Listed {
            status: FeedStatus {
                name: own.iter().find(|own| own.name == name).map_or(name, |own| own.shown_name()).to_owned(),
                source,
                kind,
                mode,
                hold_bytes: board.hold_bytes_max.get().copied().unwrap_or(u64::MAX).min(hold_bytes),
                error,
                groups: Vec::new(),
            },
            lanes,
        }
    };
    let registered = registry.feeds.iter().map(|(name, entry)| {
        let mut feed = listed(name, &entry.definition, entry.mode, entry.hold_bytes, &|number| {
            entry.lane(number).clone()
        });
        // A feed of another process has no node.
        if feed.lanes.iter().any(|(_, lane)| lane.node.is_some()) && own.iter().all(|own| own.name != *name) {
            let advice = format!("deploy it there. If the feed is gone for good, end its hold with `lovebird feeds remove {name}`");
            feed.status.error = Some(format!("the program of node {} lacks the feed: {advice}", place.id().unwrap_or_default()));
        }
        feed
    });
    let others = own
        .iter()
        .filter(|feed| board.terms(feed).holds_log)
        .filter(|feed| feed.view.is_some() || !registry.feeds.contains_key(&feed.name))
        .map(|feed| {
            let of_view = |number| feed.view.as_ref()?.borrow().get(&number).cloned();
            let lane = |number| of_view(number).unwrap_or(Lane { start: feed.start, ..Lane::default() });
            listed(&feed.name, &feed.definition, Mode::Running, feed.hold_bytes, &lane)
        });
    let mut feeds: Vec<Listed> = registered.chain(others).collect();
    // Until it has begun, such a feed needs no particular record, and so no purge can have lost it.
    let takes_any =
        |feed: &Listed| own.iter().any(|own| own.shown_name() == feed.status.name && own.begins_at_oldest);
    for (_, lane) in feeds.iter_mut().filter(|feed| takes_any(feed)).flat_map(|feed| &mut feed.lanes) {
        lane.start = Start::Now;
    }
    feeds
}

/// A group that has slept since a restart does not know its log time.
fn lacks_age(log: &Backlog, lane: &Lane) -> bool {
    log.age_ns.is_none() && lane.index() < log.end.index()
}

/// The age of the record after which this backlog begins, by the first group's clock.
fn age_of(place: &Place, log: Backlog) -> Option<u64> {
    let now = place.node().and_then(NodeAccess::log_time_ns).unwrap_or_else(runtime::unix_time);
    Some(now.saturating_sub(log.time_ns?))
}

pub(crate) async fn answer(
    place: &Place,
    board: &Board,
    plan: &Plan,
    question: &[u8],
) -> Result<Bytes, String> {
    let Question::Status { is_fresh } = decode(question)?;
    let of_sources = sources::operators::list(place, &plan.sources, is_fresh);
    let (feeds, sources) = join(statuses(place, board, &plan.feeds, is_fresh), of_sources).await;
    Ok(encode(&[feeds?, sources].concat()))
}

async fn statuses(
    place: &Place,
    board: &Board,
    own: &[Arc<Feed>],
    is_fresh: bool,
) -> Result<Vec<FeedStatus>, String> {
    let mut registry = Registry::default();
    if place.ids(FEEDS_NAME).is_some() {
        // Without a majority, old figures are better than none.
        let client = place.registry().await?.with_timeout(ASK_TIMEOUT);
        let answered =
            match client.query(Query::State, if is_fresh { Read::Linearizable } else { Read::Stale }).await {
                Err(_) => client.query(Query::State, Read::Stale).await,
                fresh => fresh,
            };
        registry = answered.map_err(|error| error.to_string())?.answer.state().unwrap_or_default();
    }
    let (mut feeds, deadline) = (Vec::new(), Instant::now() + ASK_TIMEOUT);
    for Listed { status, lanes } in list(place, board, &registry, own) {
        let is_target_deleted = matches!(&status.kind, crate::Kind::Link(target) if place.is_deleted(target));
        if place.is_deleted(&status.source) || (is_target_deleted && status.mode == Mode::Removed) {
            continue;
        }
        let (source, hold_bytes) = (&status.source, status.hold_bytes);
        let describe = |(group, lane): (u32, Lane)| async move {
            let backlog =
                runtime::timeout(Instant::now().until(deadline), place.backlog(source, group, lane.index()))
                    .await;
            let mut backlog = backlog.ok().and_then(Result::ok);
            if let Some(log) = backlog.as_mut().filter(|log| lacks_age(log, &lane)) {
                let next = runtime::timeout(
                    Instant::now().until(deadline),
                    place.backlog(source, group, lane.index() + 1),
                )
                .await;
                log.age_ns = next.ok().and_then(|next| age_of(place, next.ok()?));
            }
            GroupProgress::of(group, lane, backlog, hold_bytes, runtime::unix_time())
        };
        let groups = stream::iter(lanes).map(describe).buffered(256).collect().await;
        feeds.push(FeedStatus { groups, ..status });
    }
    Ok(feeds)
}

/// Each node answers for the groups that it leads, and for its views. So the sum over the nodes counts each group once.
pub(crate) async fn publish_figures(node: &NodeAccess, place: &Place, board: &Board, plan: &Plan) {
    loop {
        let own = &plan.now().feeds.clone();
        for Listed { status, lanes } in list(place, board, &board.registry(), own) {
            let first = place.ids(&status.source).map_or(0, |ids| ids.start);
            let trouble =
                status.error.as_ref().map(|error| format!("the feed {} cannot start: {error}", status.name));
            let mut figures =
                FeedFigures { stopped: trouble.is_some().into(), trouble, ..FeedFigures::default() };
            let is_mine = |group: u32| {
                status.kind == crate::Kind::View
                    || node.replica(first + group).is_some_and(|replica| replica.leads)
            };
            for (group, lane) in lanes.into_iter().filter(|(group, _)| is_mine(*group)) {
                let mut backlog = node.backlog(first + group, lane.index());
                if let Some(log) = backlog.as_mut().filter(|log| lacks_age(log, &lane)) {
                    log.age_ns =
                        node.backlog(first + group, lane.index() + 1).and_then(|next| age_of(place, next));
                }
                let progress =
                    GroupProgress::of(group, lane, backlog, status.hold_bytes, runtime::unix_time());
                figures.lag_records += progress.lag_records.unwrap_or(0);
                figures.lag = figures.lag.max(progress.lag);
                figures.held_bytes += progress.held_bytes;
                if let Some(error) = progress.last_error.filter(|_| progress.is_stopped) {
                    figures.stopped += 1;
                    figures.trouble =
                        Some(format!("the feed {} has stopped in group {group}: {error}", status.name));
                }
            }
            let letters = own
                .iter()
                .find(|feed| feed.shown_name() == status.name)
                .and_then(|feed| feed.dead_letters.as_ref());
            figures.dead_letters = letters.map_or(0, |letters| letters.posted());
            figures.publish(node, &status.name);
        }
        runtime::sleep(PUBLISH_INTERVAL).await;
    }
}
