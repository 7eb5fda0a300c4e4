//! Reprocessing. Each round has a new cluster, so that it begins with the same log. Version 1 of the job is always fed.
//!
//! 1. A link and version 2 take turns to catch up on a topic, into the same state machine.
//! 2. Callers write to the topic in a closed loop: in one turn without reprocessing, and in the other while version 3 catches up.
//!
//! Each clock starts when the first records have arrived. After its turn, a reader is checked and paused, so that it costs nothing later.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use lovebird::feeds::FeedOperator;
use lovebird::jobs::JobOperator;
use lovebird::topics::Topic;
use lovebird::{Client, Read};
use tokio::task::JoinSet;

use super::{results, turns};
use crate::load::Value;
use crate::parts::Part;
use crate::parts::feeds::writer::{VALUE_BYTES, batches, record, write_batches};
use crate::parts::feeds::{control, median};
use crate::parts::goals::at_least;
use crate::scale::Scale;
use crate::service::Put;
use crate::system::Outcome;
use crate::systems::GroupCluster;
use crate::systems::feeds::{COPIES, LINK, Tally};
use crate::systems::streams::{JOB, Setup, TOPIC, version_client, version_name};

const LINK_RATIO_MIN: f64 = 0.5;
const LIVE_RATIO_MIN: f64 = 0.7;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let [mut link, mut job, mut alone, mut during, mut loaded_job] = [const { Vec::new() }; 5];
    for number in 0..scale.rounds {
        let mut round = Round::start(&dir.join(number.to_string()), scale).await?;
        for side in turns(number) {
            match side {
                0 => link.push(round.link().await?),
                _ => job.push(round.reprocess().await?),
            }
        }
        for side in turns(number) {
            if side == 0 {
                alone.push(round.write().await?);
            } else {
                let (writes, reprocessed) = round.write_and_reprocess().await?;
                during.push(writes);
                loaded_job.push(reprocessed);
            }
        }
    }
    let goals = vec![
        at_least("reprocessing", "a link", LINK_RATIO_MIN, median(&job), median(&link)),
        at_least(
            "live writes during reprocessing",
            "those without it",
            LIVE_RATIO_MIN,
            median(&during),
            median(&alone),
        ),
    ];
    let lines: [(_, &[f64]); 5] = [
        ("a link", &link),
        ("reprocessing", &job),
        ("reprocessing during live writes", &loaded_job),
        ("live writes", &alone),
        ("live writes during reprocessing", &during),
    ];
    let title = format!("reprocessing, and live writes of {} callers, records/s", scale.streams.live_callers);
    Ok(Part { goals, ..results("reprocessing", &title, &lines) })
}

/// A cluster whose topic has a backlog. The measuring methods return records per second.
struct Round<'a> {
    cluster: GroupCluster,
    topic: Client<Topic<Put>>,
    written: Tally,
    scale: &'a Scale,
}

impl<'a> Round<'a> {
    async fn start(dir: &Path, scale: &'a Scale) -> Outcome<Self> {
        let mut cluster = GroupCluster::start_with_setup(dir, Setup::Job).await?;
        let operator = cluster.operator();
        control::until("the link runs", async || {
            let feeds = FeedOperator::new(&operator).status().await.unwrap_or_default();
            Ok(feeds
                .iter()
                .filter(|feed| feed.name == LINK)
                .flat_map(|feed| &feed.groups)
                .find_map(|group| group.node))
        })
        .await?;
        cluster.settle().await?;
        control::pause(&cluster, &[LINK], scale).await?;
        let (topic, mut written) = (cluster.client(TOPIC).await?.group(0), Tally::default());
        written.extend(write_batches(&topic, batches(1, scale.streams.records, VALUE_BYTES), scale).await?);
        let round = Round { cluster, topic, written, scale };
        round.check(&round.version(1)).await?;
        tokio::time::sleep(scale.feeds.rest).await;
        Ok(round)
    }

    async fn link(&self) -> Outcome<f64> {
        let client = self.cluster.client::<Tally>(COPIES).await?.group(0);
        let target = async || Ok(client.query((), Read::Linearizable).await?.answer);
        target().await?;
        control::resume(&self.cluster, LINK).await?;
        let rate = self.catch_up(&target, reach(&target, 1).await?).await?;
        self.check(&target).await?;
        control::pause(&self.cluster, &[LINK], self.scale).await?;
        Ok(rate)
    }

    async fn reprocess(&self) -> Outcome<f64> {
        let target = self.version(2);
        let rate = self.catch_up(&target, self.begin(2, &target).await?).await?;
        self.end(2).await?;
        Ok(rate)
    }

    async fn write(&mut self) -> Outcome<f64> {
        let callers = Callers::start(self).await;
        let (rate, ()) = callers.rate_during(tokio::time::sleep(2 * self.scale.slice)).await;
        self.stop(callers).await?;
        Ok(rate)
    }

    /// Returns the rates of the writes and of the reprocessing, while version 3 reads the records from before this turn.
    async fn write_and_reprocess(&mut self) -> Outcome<(f64, f64)> {
        let (callers, target) = (Callers::start(self).await, self.version(3));
        let first = self.begin(3, &target).await?;
        let (writes, reprocessed) = callers.rate_during(self.catch_up(&target, first)).await;
        let reprocessed = reprocessed?;
        self.stop(callers).await?;
        self.end(3).await?;
        Ok((writes, reprocessed))
    }

    fn version(&self, number: u32) -> impl Target + use<> {
        let client = version_client(&self.cluster, number);
        async move || Ok(client.query_all(()).await?[0])
    }

    /// Begins to feed a version, and waits for its first records.
    async fn begin(&self, number: u32, target: &impl Target) -> Outcome<Tally> {
        target().await?;
        JobOperator::new(&self.cluster.operator()).reprocess(JOB, number).await?;
        reach(target, 1).await
    }

    /// Checks a version, and pauses its input.
    async fn end(&self, number: u32) -> Outcome<()> {
        self.check(&self.version(number)).await?;
        let feeds = FeedOperator::new(&self.cluster.operator()).status().await?;
        let input = feeds.iter().find(|feed| feed.name.starts_with(&version_name(number)));
        control::pause(&self.cluster, &[&input.ok_or("the version has no input")?.name], self.scale).await
    }

    async fn stop(&mut self, callers: Callers) -> Outcome<()> {
        self.written.extend(callers.stop().await?);
        self.check(&self.version(1)).await
    }

    /// Times a target that has just answered `first`, until it has passed `self.written`.
    async fn catch_up(&self, target: &impl Target, first: Tally) -> Outcome<f64> {
        let begun = Instant::now();
        let last = reach(target, self.written.records).await?;
        Ok((last.records - first.records) as f64 / begun.elapsed().as_secs_f64())
    }

    async fn check(&self, target: &impl Target) -> Outcome<()> {
        reach(target, self.written.records).await?.check(self.written)
    }
}

/// A linearizable query of the link's target, or of a version.
trait Target: AsyncFn() -> Outcome<Tally> {}

impl<F: AsyncFn() -> Outcome<Tally>> Target for F {}

async fn reach(target: &impl Target, records: u64) -> Outcome<Tally> {
    control::until("the records have arrived", async || {
        Ok(Some(target().await?).filter(|tally| tally.records >= records))
    })
    .await
}

/// Callers that share a client. Each waits for its reply before it writes the next record.
struct Callers {
    /// Each task returns the log indexes and values of its writes.
    tasks: JoinSet<Outcome<Vec<(u64, Value)>>>,
    /// Once all callers have begun, each reply advances this by one.
    next_value: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
}

impl Callers {
    /// Returns after the warm-up.
    async fn start(round: &Round<'_>) -> Callers {
        let next_value = Arc::new(AtomicU64::new(round.written.records + 1));
        let (mut tasks, is_over) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
        for _ in 0..round.scale.streams.live_callers {
            let (topic, next_value, is_over) = (round.topic.clone(), next_value.clone(), is_over.clone());
            tasks.spawn(async move {
                let mut logged = Vec::new();
                while !is_over.load(Ordering::Relaxed) {
                    let value = Value(next_value.fetch_add(1, Ordering::Relaxed));
                    logged.push((topic.propose(record(value, VALUE_BYTES)).await?.index, value));
                }
                Ok(logged)
            });
        }
        tokio::time::sleep(round.scale.warm_up).await;
        Callers { tasks, next_value, is_over }
    }

    async fn rate_during<T>(&self, meanwhile: impl Future<Output = T>) -> (f64, T) {
        let (before, begun) = (self.next_value.load(Ordering::Relaxed), Instant::now());
        let result = meanwhile.await;
        ((self.next_value.load(Ordering::Relaxed) - before) as f64 / begun.elapsed().as_secs_f64(), result)
    }

    /// Returns the written values in the order of the log.
    async fn stop(self) -> Outcome<Vec<Value>> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut logged = self.tasks.join_all().await.into_iter().collect::<Outcome<Vec<_>>>()?.concat();
        logged.sort_unstable_by_key(|(index, _)| *index);
        Ok(logged.into_iter().map(|(_, value)| value).collect())
    }
}
