//! Brings two versions of a job to the same place in their sources, to switch between them or to compare them. [The module](super) has the steps.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use lovebird_core::ports::runtime::{self, Instant, try_join_all};
use lovebird_core::ports::transport::Read;
use serde::{Deserialize, Serialize};

use super::VersionId;
use super::catalog::{Change, Refusal};
use super::control::{deleted, tell};
use super::host::{Host, clients_of, ends_of, label};
use super::progress::{Cut, Lanes, Order, Positions};
use crate::Mode;
use crate::delivery::registry::{Entry, Registry};

/// Nothing is stopped unless both versions, and the feeds of the live one, catch up within this time.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);

/// The versions wait for each other no longer than this, even if the node that has stopped them dies.
const STOP_MAX: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The answers of two versions that have read the same records. Each group gives one, as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Comparison {
    /// The number of the live version.
    pub live_version: u32,
    /// Its answers, by group.
    pub live: Vec<String>,
    /// Those of the other version.
    pub other: Vec<String>,
}

/// A version and the live one.
struct Pair<'a> {
    host: &'a Host,
    live: Option<VersionId>,
    other: &'a VersionId,
    /// The lanes of both.
    lanes: Lanes,
    deadline: Instant,
}

pub(super) async fn switch(host: &Host, id: &VersionId, caller: u64) -> Result<(), Refusal> {
    let mut pair = Pair::of(host, id).await?;
    if pair.live.as_ref() != Some(id) {
        pair.check_outputs().await?;
        pair.reach(&pair.ends().await?).await?;
        pair.drain().await?;
        let turn = pair.stop(caller).await?;
        let ready = async {
            pair.align(turn, true).await?;
            pair.drain().await
        };
        let ready = ready.await;
        let gone = pair.go(turn, ready.is_ok()).await;
        ready.and(gone)?;
        tracing::info!("version {} of the job {} is live", id.number, id.job);
    }
    tell(host, &*host.catalog(Read::Linearizable).await?, id).await
}

pub(super) async fn compare(
    host: &Host,
    id: &VersionId,
    caller: u64,
    query: &str,
) -> Result<Comparison, Refusal> {
    let mut pair = Pair::of(host, id).await?;
    let Some(live) = pair.live.clone().filter(|live| live != id) else {
        return Err(Refusal::Final(format!(
            "a comparison needs a live version of {}, and the number of another one",
            id.job
        )));
    };
    let mut askings = Vec::new();
    for id in [&live, id] {
        let ask = host.declared(id)?.ask;
        let groups = clients_of(&host.place, id).await?.into_iter().map(|group| ask(group, query));
        let unfit = |error| Refusal::Final(format!("this is no query of version {}: {error}", id.number));
        askings.push(try_join_all(groups.collect::<Result<Vec<_>, _>>().map_err(unfit)?));
    }
    pair.reach(&pair.ends().await?).await?;
    let turn = pair.stop(caller).await?;
    let answers = async {
        pair.align(turn, false).await?;
        try_join_all(askings).await
    };
    let answers = answers.await;
    let has_lasted = pair.go(turn, false).await;
    let mut answers = answers?;
    has_lasted.map(|()| Comparison {
        live_version: live.number,
        other: answers.remove(1),
        live: answers.remove(0),
    })
}

/// Waits until the live version of one job can end in favour of another job: `new` has read its sources, and the output of `old` is
/// delivered. Nothing is stopped, because the two jobs have outputs of their own, and so need no common cut.
pub(super) async fn hand_over(host: &Host, old: &VersionId, new: &VersionId) -> Result<(), Refusal> {
    let new = Pair::of(host, new).await?;
    new.reach(&new.ends().await?).await?;
    Pair::of(host, old).await?.drain().await
}

/// The feeds that read a version's output.
fn outputs<'a>(registry: &'a Registry, id: &VersionId) -> Vec<(&'a String, &'a Entry)> {
    registry
        .feeds
        .iter()
        .filter(|(_, feed)| feed.definition.source == id.to_string() && feed.mode != Mode::Removed)
        .collect()
}

impl<'a> Pair<'a> {
    async fn of(host: &'a Host, other: &'a VersionId) -> Result<Pair<'a>, Refusal> {
        let catalog = host.catalog(Read::Linearizable).await?;
        let VersionId { job, number } = other;
        let mut lanes = match catalog.version(other) {
            Some(version) if version.is_deleted => return Err(deleted(other)),
            Some(version) => version.lanes.clone(),
            None => {
                host.declared(other)?;
                return Err(Refusal::Final(format!(
                    "version {number} of {job} has not begun: run `lovebird jobs reprocess {job} {number}` first"
                )));
            }
        };
        let live = catalog.live(job).map(|live| VersionId::new(job, live));
        lanes
            .extend(live.iter().filter_map(|live| catalog.version(live)).flat_map(|live| live.lanes.clone()));
        Ok(Pair { host, live, other, lanes, deadline: Instant::now() + CATCH_UP_MAX })
    }

    fn both(&self) -> Vec<&VersionId> {
        self.live.iter().chain([self.other]).collect()
    }

    /// A forgotten feed would lose the output without a sign.
    async fn check_outputs(&self) -> Result<(), Refusal> {
        let (Some(live), registry) = (&self.live, self.host.registry().await?) else { return Ok(()) };
        let [old, mut new] = [live, self.other]
            .map(|id| outputs(&registry, id).into_iter().map(|(name, _)| name).collect::<BTreeSet<_>>());
        new.extend(
            self.host.declared(self.other)?.outputs.iter().filter(|name| !registry.feeds.contains_key(*name)),
        );
        if new.len() < old.len() {
            return Err(Refusal::Final(format!(
                "the output of {live} goes to the feeds {old:?}, but that of {} only to {new:?}: add the missing feed, or end it with `lovebird feeds remove`",
                self.other
            )));
        }
        Ok(())
    }

    /// The ends of all sources. Those of the tables are taken last, so they have the rows for all records before the others.
    async fn ends(&self) -> Result<Positions, String> {
        let mut ends = Positions::new();
        for is_table in [false, true] {
            let lanes =
                self.lanes.iter().filter(|(_, lane)| lane.is_table == is_table).map(|(id, _)| id.clone());
            let lanes = lanes.collect();
            ends.extend(ends_of(&self.host.place, lanes, true).await?);
        }
        Ok(ends)
    }

    /// Repeats a check until it passes. At the deadline, returns its reason.
    async fn until<'f>(&self, check: impl Fn() -> BoxFuture<'f, Result<(), String>>) -> Result<(), Refusal> {
        loop {
            match check().await {
                Err(_) if Instant::now() < self.deadline => runtime::sleep(POLL_INTERVAL).await,
                ended => return Ok(ended?),
            }
        }
    }

    /// Waits until all groups of both versions have read up to these places.
    async fn reach(&self, ends: &Positions) -> Result<(), Refusal> {
        self.until(|| {
            Box::pin(async move {
                for id in self.both() {
                    for group in self.host.progress(id, Read::Linearizable).await? {
                        if let Some(lane) = group.behind(ends) {
                            let (read, end) = (group.lanes[lane].passed(), ends[lane].index());
                            return Err(format!(
                                "{id} has read {} only up to record {read} of {end}",
                                label(lane)
                            ));
                        } else if group.turn == 0 {
                            return Err(format!("a group of {id} has not begun, or was created anew"));
                        }
                    }
                }
                Ok(())
            })
        })
        .await
    }

    /// Waits until the feeds of the live version have delivered what it has emitted so far. So the outputs of two versions keep their order.
    async fn drain(&self) -> Result<(), Refusal> {
        let Some(live) = &self.live else { return Ok(()) };
        let groups = (0..self.host.place.groups(&live.to_string()).await?.count())
            .map(|number| (live.to_string(), number))
            .collect();
        let (ends, declared) =
            (&ends_of(&self.host.place, groups, true).await?, &self.host.declared(live)?.outputs);
        self.until(|| {
            Box::pin(async move {
                let registry = self.host.registry().await?;
                let is_behind = |feed: &Entry| {
                    ends.iter().any(|((_, group), end)| {
                        feed.definition.reads(*group) && feed.lane(*group).index() < end.index()
                    })
                };
                let behind = outputs(&registry, live)
                    .into_iter()
                    .find(|(_, feed)| is_behind(feed))
                    .map(|(name, _)| name);
                match behind.or(declared.iter().find(|name| !registry.feeds.contains_key(*name))) {
                    Some(feed) => Err(format!("the feed {feed} has not delivered the output of {live}")),
                    None => Ok(()),
                }
            })
        })
        .await
    }

    /// Gets the right to stop both versions, and returns its turn.
    async fn stop(&mut self, caller: u64) -> Result<u64, Refusal> {
        self.deadline = Instant::now() + STOP_MAX;
        let live = self.live.as_ref().map(|live| live.number);
        self.host.change(self.other, Change::Stop { caller, live, time: STOP_MAX }).await
    }

    /// Brings all groups to one cut. A comparison leaves the watermarks alone, because it must not change the live version's results.
    async fn align(&self, turn: u64, with_watermarks: bool) -> Result<(), Refusal> {
        let stop_at = |positions, watermark| async move {
            let order =
                Order::Stop { turn, cut: Cut { positions, watermark: with_watermarks.then_some(watermark) } };
            let orders: Vec<_> = self.both().into_iter().map(|id| self.host.order(id, &order)).collect();
            try_join_all(orders).await
        };
        let highest = stop_at(Positions::new(), 0).await?.iter().flatten().map(|group| group.watermark).max();
        // No group can be beyond ends that are taken after all have stopped.
        let ends = self.ends().await?;
        stop_at(ends.clone(), highest.unwrap_or(0)).await?;
        self.reach(&ends).await
    }

    /// Ends the stop. Fails if the catalog has ended it earlier.
    async fn go(&self, turn: u64, becomes_live: bool) -> Result<(), Refusal> {
        self.host.change(self.other, Change::Go { turn, becomes_live }).await?;
        // The catalog's leader would do this a moment later.
        for id in self.both() {
            tell(self.host, &*self.host.catalog(Read::Linearizable).await?, id).await?;
        }
        Ok(())
    }
}
