//! One producer appends the same batches to a topic and to the cluster of the part `log`, in turns. Neither purges its log.

use std::path::Path;
use std::time::Instant;

use lovebird::topics::Topic;
use lovebird::{Client, Event, StateMachine};

use super::{results, turns};
use crate::parts::Part;
use crate::parts::feeds::median;
use crate::parts::feeds::writer::{VALUE_BYTES, batches, write_batches};
use crate::parts::goals::at_least;
use crate::scale::Scale;
use crate::service::Put;
use crate::system::Outcome;
use crate::systems::feeds::Tally;
use crate::systems::streams::{Setup, TOPIC};
use crate::systems::{GroupCluster, Lovebird, Settings};

const RATIO_MIN: f64 = 0.9;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let (plain_dir, settings) =
        (dir.join("plain"), Settings { snapshots_by_hand: true, ..Settings::default() });
    let (system, cluster) = tokio::try_join!(
        Lovebird::start(&plain_dir, settings),
        GroupCluster::start_with_setup(dir, Setup::Topic)
    )?;
    let mut plain = Log::warm(system.client().await?, scale).await?;
    let mut topic = Log::warm(cluster.client::<Topic<Put>>(TOPIC).await?.group(0), scale).await?;
    for side in (0..scale.rounds).flat_map(turns) {
        match side {
            0 => plain.take_turn(scale).await?,
            _ => topic.take_turn(scale).await?,
        }
    }
    plain.check().await?;
    topic.check().await?;

    let goal =
        |figure, ours, theirs| at_least(figure, "the plain log", RATIO_MIN, median(ours), median(theirs));
    let goals = vec![
        goal("appends to a topic", &topic.rates, &plain.rates),
        goal("appends to a topic, with a session", &topic.session_rates, &plain.session_rates),
    ];
    let lines: [(_, &[f64]); 4] = [
        ("plain log", &plain.rates),
        ("topic", &topic.rates),
        ("plain log, with a session", &plain.session_rates),
        ("topic, with a session", &topic.session_rates),
    ];
    Ok(Part { goals, ..results("topic", "appends in batches, records/s", &lines) })
}

/// One side of the comparison.
struct Log<S: StateMachine> {
    client: Client<S>,
    written: Tally,
    rates: Vec<f64>,
    session_rates: Vec<f64>,
}

impl<S: StateMachine<Command = Put>> Log<S> {
    async fn warm(client: Client<S>, scale: &Scale) -> Outcome<Self> {
        let mut log = Log { client, written: Tally::default(), rates: Vec::new(), session_rates: Vec::new() };
        log.append(scale.streams.records / 10, scale).await?;
        Ok(log)
    }

    async fn take_turn(&mut self, scale: &Scale) -> Outcome<()> {
        let rate = self.append(scale.streams.records, scale).await?;
        self.rates.push(rate);
        let mut with_session = scale.clone();
        with_session.feeds.batches_have_session = true;
        let rate = self.append(scale.streams.records, &with_session).await?;
        self.session_rates.push(rate);
        Ok(())
    }

    /// Returns the acknowledged records per second.
    async fn append(&mut self, count: u64, scale: &Scale) -> Outcome<f64> {
        let prepared: Vec<_> = batches(self.written.records + 1, count, VALUE_BYTES).collect();
        // The slowest follower may still work on the turn before.
        tokio::time::sleep(scale.warm_up).await;
        let begun = Instant::now();
        let values = write_batches(&self.client, prepared, scale).await?;
        let took = begun.elapsed();
        self.written.extend(values);
        Ok(count as f64 / took.as_secs_f64())
    }

    async fn check(&self) -> Outcome<()> {
        let (mut subscription, mut tally) = (self.client.subscribe(1), Tally::default());
        while tally.records < self.written.records {
            match subscription.next().await? {
                Event::Record(logged) => tally.add(&logged.command),
                _ => return Err("the log no longer has all records".into()),
            }
        }
        tally.check(self.written)
    }
}
