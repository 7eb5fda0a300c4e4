//! Carries the committed offsets into a reshaped cluster.
//!
//! A reshaped group loses its log, and its children continue at its last log index. So an offset moves to the first
//! new record, in the parent's partition and in those of its children. If a consumer has not read all messages of the
//! parent, its offset stays there. Its client then finds it out of range, as after any purge.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::client::subscription::reader::Item;
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime;
use lovebird_core::service::NoService;
use lovebird_core::service::state_machine::Snapshot;

use crate::Port;
use crate::offsets::{Committed, Consumer};
use crate::topic::Topic;

/// A consumer counts as running for this time after its last commit.
const RUNNING_FOR: Duration = Duration::from_secs(60);

/// The time in which the records after one offset must be read.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The groups of a name that lose their logs.
#[derive(Debug)]
pub struct ReshapedLogs {
    /// The name in the new cluster.
    pub name: String,
    /// The number of groups there.
    pub count: u32,
    /// Each old group, and the log index of its last record.
    pub parents: Vec<(Client<NoService>, u64)>,
}

/// The offsets of the new cluster.
#[derive(Debug)]
pub struct CarriedOffsets {
    consumers: BTreeMap<String, Consumer>,
    /// The `group.id` of each consumer that will miss messages.
    pub behind: BTreeSet<String>,
    /// Whether one of these seems to run, and may still catch up.
    pub is_worth_waiting: bool,
}

impl CarriedOffsets {
    /// Writes the state of a snapshot.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        self.consumers.write(out)
    }
}

impl Port {
    /// Computes the new offsets from the state of a snapshot. The old cluster must still run.
    #[doc(hidden)]
    pub async fn carry_offsets(
        &self,
        version: u32,
        old: &mut (dyn Read + Send),
        logs: &[ReshapedLogs],
    ) -> io::Result<CarriedOffsets> {
        let mut consumers: BTreeMap<String, Consumer> = Snapshot::read(version, old)?;
        let (mut behind, mut is_worth_waiting) = (BTreeSet::new(), false);
        let now = Duration::from_nanos(runtime::unix_time());
        for (id, consumer) in &mut consumers {
            for ((name, number), committed) in consumer.offsets.clone() {
                let Some(topic) = self.topics.get(&name) else { continue };
                let Some(logs) = logs.iter().find(|logs| logs.name == topic.groups) else { continue };
                let Some((parent, end)) = logs.parents.get(number as usize) else { continue };
                let reading =
                    runtime::timeout(READ_TIMEOUT, has_read_all(topic, parent, committed.offset, *end));
                let is_done = reading.await.unwrap_or(false);
                if !is_done {
                    behind.insert(id.clone());
                    is_worth_waiting |= now < Duration::from_secs(consumer.committed_s) + RUNNING_FOR;
                }
                // No log time is later than that of this position, so it stands for any snapshot that ends there.
                let after = Position::new(0, *end, u64::MAX);
                let moved = Committed { offset: topic.offset_of(end + 1), after, ..committed };
                let children =
                    (number..logs.count as i32).step_by(logs.parents.len()).skip(usize::from(!is_done));
                consumer.offsets.extend(children.map(|child| ((name.clone(), child), moved.clone())));
            }
        }
        Ok(CarriedOffsets { consumers, behind, is_worth_waiting })
    }
}

/// Whether a log that ends at the index `end` has no message from `offset` on.
async fn has_read_all(topic: &Topic, log: &Client<NoService>, offset: i64, end: u64) -> bool {
    let first = topic.index_of(offset).max(1);
    let reader = log.reader_from(first);
    let mut reader = if topic.has_events { reader.with_outputs() } else { reader };
    for index in first..=end {
        let Ok(Item::Record(record)) = reader.next().await else { return false };
        if (topic.offset_of(index)..).zip(topic.items(record)).any(|(at, _)| at >= offset) {
            return false;
        }
    }
    true
}
