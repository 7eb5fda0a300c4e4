//! Starts and stops the pumps of one feed in one process.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::collections::SmallMap;
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime::{self, Instant, watch};

use super::board::Board;
use super::runner::{AbortOnDrop, POLL_INTERVAL};
use crate::delivery::isolation::{Isolation, Threads};
use crate::delivery::place::Place;
use crate::delivery::pump::Task;
use crate::delivery::registry::{Entry, Registry};
use crate::{Feed, Mode};

/// A new cluster needs a moment to create its groups. After this time, a feed that waits for them says so.
const PATIENCE: Duration = Duration::from_secs(30);

/// After this time, the node's copy of the registry should show the claim of a new pump.
const CLAIM_TIME: Duration = Duration::from_secs(5);

/// Why a feed cannot run at all.
#[derive(Debug, thiserror::Error)]
enum CannotStart {
    #[error("the program of every node must have a feed, or call `NodeBuilder::live_feeds`")]
    NoRegistry,
    #[error("the cluster has no groups with the name {0:?}")]
    NoSource(String),
    #[error("its source has no group {only}: the groups are 0 to {last}")]
    NoGroup { only: u32, last: usize },
    #[error("{0}")]
    Unreachable(String),
}

/// A pump starts again when this changes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Duty {
    replica: Option<(GroupId, u64)>,
    revision: u64,
    group_count: u32,
}

struct Running {
    duty: Duty,
    stop: watch::Sender<bool>,
    /// The time of its start, and the registry's stamp then.
    started: (Instant, u64),
    _task: AbortOnDrop,
}

impl Running {
    /// Whether the late claim of a former leader has taken the lane. The registry then ignores this pump's troubles.
    fn is_displaced(&self, feed: &Feed, group: u32, place: &Place, registry: &Registry) -> bool {
        let runs = |entry: &&Entry| entry.mode == Mode::Running && entry.definition == feed.definition;
        let named = registry.feeds.get(&feed.name).filter(runs).and_then(|entry| entry.lane(group).node);
        let (started, stamp) = self.started;
        named.zip(place.id()).is_some_and(|(named, own)| named != own)
            && feed.view.is_none()
            && registry.stamp > stamp
            && started.until(Instant::now()) > CLAIM_TIME
    }
}

pub(crate) async fn supervise(feed: Arc<Feed>, place: Arc<Place>, board: Arc<Board>) {
    let (threads, began) = (Arc::<Threads>::default(), Instant::now());
    let (mut pumps, mut has_complained) = (SmallMap::<u32, Running>::new(), false);
    loop {
        let duties = duties(&feed, &place, &board).await;
        let complaint = duties
            .as_ref()
            .err()
            .filter(|_| place.node().is_none() || began.until(Instant::now()) > PATIENCE);
        if std::mem::replace(&mut has_complained, complaint.is_some()) || has_complained {
            board.complain(&feed.name, complaint.map(CannotStart::to_string));
        }
        let duties = duties.unwrap_or_default();
        pumps.retain(|_, pump| !pump.stop.is_closed());
        let registry = board.registry();
        for (group, pump) in &pumps {
            if duties.get(group) != Some(&pump.duty) || pump.is_displaced(&feed, *group, &place, &registry) {
                pump.stop.send_replace(true);
            }
        }
        for (group, duty) in duties {
            pumps.entry(group).or_insert_with(|| {
                let (stop, stopped) = watch::channel(false);
                let (feed, place, board, isolation) = (
                    feed.clone(),
                    place.clone(),
                    board.clone(),
                    Arc::new(Isolation::new(threads.clone(), feed.timeout)),
                );
                let task = Task {
                    feed,
                    group,
                    group_count: duty.group_count,
                    replica: duty.replica,
                    place,
                    board,
                    isolation,
                    began,
                    stop: stopped,
                };
                let started = (Instant::now(), registry.stamp);
                Running { duty, stop, started, _task: AbortOnDrop(runtime::spawn(task.run())) }
            });
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
}

/// The groups for which this process should run a pump.
async fn duties(feed: &Feed, place: &Place, board: &Board) -> Result<SmallMap<u32, Duty>, CannotStart> {
    let (source, is_view) = (&feed.definition.source, feed.view.is_some());
    if !board.terms(feed).delivers || place.is_deleted(source) {
        return Ok(SmallMap::new());
    }
    let ids = match place.node() {
        Some(_) if !is_view && place.ids(FEEDS_NAME).is_none() => return Err(CannotStart::NoRegistry),
        Some(_) => place.ids(source).ok_or_else(|| CannotStart::NoSource(source.clone()))?,
        None if is_view => 0..place.groups(source).await.map_err(CannotStart::Unreachable)?.count(),
        None => {
            0..place
                .registry()
                .await
                .and(place.groups(source).await)
                .map_err(CannotStart::Unreachable)?
                .count()
        }
    };
    if let Some(only) = feed.definition.only_group.filter(|only| *only as usize >= ids.len()) {
        return Err(CannotStart::NoGroup { only, last: ids.len() - 1 });
    }
    let registry = board.registry();
    let entry = registry.feeds.get(&feed.name).filter(|_| !is_view);
    // The registry lets no pump of a paused feed deliver. But a claim brings it this build's cap.
    let rests =
        |entry: &Entry| entry.mode != Mode::Running && entry.hold_bytes == board.terms(feed).hold_bytes;
    if entry.is_some_and(|entry| rests(entry) && entry.definition == feed.definition) {
        return Ok(SmallMap::new());
    }
    let group_count = ids.len() as u32;
    let duty = |(number, id): (u32, GroupId)| {
        let replica = place.node().and_then(|node| node.replica(id));
        let is_mine = is_view || place.node().is_none() || replica.is_some_and(|replica| replica.leads);
        let duty = Duty {
            replica: replica.map(|replica| (id, replica.incarnation)),
            revision: entry.map_or(0, |entry| entry.revision),
            group_count,
        };
        (is_mine && feed.definition.reads(number)).then_some((number, duty))
    };
    Ok((0..).zip(ids).filter_map(duty).collect())
}
