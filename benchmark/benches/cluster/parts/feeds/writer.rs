//! Writes numbered records to one group, and keeps the tally that a reader of this group must reach.

use std::time::{Duration, Instant, SystemTime};

use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird::{Client, Service};
use tokio::task::JoinSet;

use crate::load::Value;
use crate::parts::log::{BATCH, IN_FLIGHT};
use crate::scale::Scale;
use crate::service::{Put, Values};
use crate::system::Outcome;
use crate::systems::feeds::Tally;
use crate::systems::{GroupCluster, VALUES};

/// Size of a value, unless a row says otherwise.
pub(crate) const VALUE_BYTES: usize = 100;

/// The only writer of a group of `values`.
pub(super) struct Writer {
    pub(super) client: Client<Values>,
    pub(super) written: Tally,
}

/// An acknowledged write.
pub(super) struct Reply {
    index: u64,
    value: Value,
    pub(super) took: Duration,
    pub(super) at: SystemTime,
}

impl Writer {
    pub(super) async fn connect(cluster: &GroupCluster, group: u32) -> Outcome<Writer> {
        Ok(Writer { client: cluster.client::<Values>(VALUES).await?.group(group), written: Tally::default() })
    }

    /// Writes further records in batches. Returns their values in the order of the log.
    pub(super) async fn append(&mut self, count: u64, bytes: usize, scale: &Scale) -> Outcome<Vec<Value>> {
        let values =
            write_batches(&self.client, batches(self.written.records + 1, count, bytes), scale).await?;
        self.written.extend(values.iter().copied());
        Ok(values)
    }

    /// Writes `rate` single records a second, without waiting for replies, until `meanwhile` ends. Writes at least one. Returns the result
    /// of `meanwhile`, and the replies in the order of the log.
    pub(super) async fn pace<T>(
        &mut self,
        rate: f64,
        meanwhile: impl Future<Output = Outcome<T>>,
    ) -> Outcome<(T, Vec<Reply>)> {
        let (mut meanwhile, mut writes, begun) = (Box::pin(meanwhile), JoinSet::new(), Instant::now());
        let mut ticks = tokio::time::interval(Duration::from_millis(1));
        let result = loop {
            for number in writes.len() as u64..=(begun.elapsed().as_secs_f64() * rate) as u64 {
                writes.spawn(write(self.client.clone(), Value(self.written.records + number + 1)));
            }
            tokio::select! {
                biased;
                result = &mut meanwhile => break result?,
                _ = ticks.tick() => {}
            }
        };
        let mut replies = writes.join_all().await.into_iter().collect::<Outcome<Vec<_>>>()?;
        replies.sort_by_key(|reply| reply.index);
        self.written.extend(replies.iter().map(|reply| reply.value));
        Ok((result, replies))
    }
}

pub(crate) fn record(value: Value, bytes: usize) -> Put {
    Put { key: 0, value: value.bytes(0, bytes) }
}

async fn write(client: Client<Values>, value: Value) -> Outcome<Reply> {
    let begun = Instant::now();
    let index = client.propose(record(value, VALUE_BYTES)).await?.index;
    Ok(Reply { index, value, took: begun.elapsed(), at: SystemTime::now() })
}

/// Makes `count` records with the numbers from `first` on. Each batch comes with the number of its first record.
pub(crate) fn batches(first: u64, count: u64, bytes: usize) -> impl Iterator<Item = (u64, Vec<Put>)> {
    (first..first + count).step_by(BATCH as usize).map(move |from| {
        (from, (from..(from + BATCH).min(first + count)).map(|number| record(Value(number), bytes)).collect())
    })
}

/// Writes batches like the producer of the part `log`. Returns their values in the order of the log.
pub(crate) async fn write_batches<S: Service>(
    client: &Client<S>,
    batches: impl IntoIterator<Item = (u64, Vec<S::Proposal>)>,
    scale: &Scale,
) -> Outcome<Vec<Value>> {
    let client = &if scale.feeds.batches_have_session { client.clone() } else { client.without_session() };
    let writes = stream::iter(batches).map(|(first, batch)| async move {
        let outcomes = client.propose_all(&batch).await?.into_iter().zip(first..);
        outcomes.map(|(outcome, number)| Ok((outcome?.index, number))).collect::<Outcome<Vec<_>>>()
    });
    let mut logged: Vec<(u64, u64)> = writes.buffer_unordered(IN_FLIGHT).try_concat().await?;
    logged.sort();
    Ok(logged.into_iter().map(|(_, number)| Value(number)).collect())
}
