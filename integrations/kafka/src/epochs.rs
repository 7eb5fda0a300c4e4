//! Leader epochs, by which a client notices that a restore has taken back records that it has read.
//!
//! A partition's epoch is the [era] of its group. An election does not change it, because clients see only
//! committed records. Each offset that a client gets comes with the epoch in which it was valid. After a restore:
//!
//! 1. The client's next fetch names the old epoch, and is refused.
//! 2. The client learns the new epoch from the metadata, and asks where the old one has ended.
//! 3. If its offset is beyond that end, it goes back there, or reports a truncation.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use lovebird_core::client::subscription::reader::Item;
use lovebird_core::format::era;
use lovebird_core::format::identity::GroupId;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, timeout};

use crate::broker::{Partition, View, unavailable};
use crate::seek;
use crate::wire::request::EpochQuestion;
use crate::wire::{Code, Each, Epoch, Response};

/// Metadata waits this long for the replicas. A client needs it most when a node does not answer.
const REFRESH_TIME: Duration = Duration::from_millis(500);

/// The epoch that each group has last shown to this node.
#[derive(Default)]
pub(crate) struct KnownEpochs(Mutex<BTreeMap<GroupId, Epoch>>);

impl KnownEpochs {
    /// Asks the groups of these topics, and returns all epochs. An outdated one only makes a client ask again.
    pub(crate) async fn refresh(&self, view: View<'_>, topics: &[&str]) -> BTreeMap<GroupId, Epoch> {
        // The commands and the events of a name share their groups.
        let mut partitions = BTreeMap::new();
        for name in topics {
            let groups = view.topic(name).map_or(0..0, |(_, groups)| groups);
            for (number, group) in (0..).zip(groups) {
                partitions.insert(group, ((*name, number), ()));
            }
        }
        let asked = partitions.into_values().collect();
        let asking = view.each(asked, |partition, ()| self.ask(partition));
        drop(timeout(REFRESH_TIME, asking).await);
        self.0.lock().await.clone()
    }

    async fn ask(&self, partition: Partition) -> Result<(), Code> {
        let epoch = partition.epoch().await?;
        self.0.lock().await.insert(partition.group, epoch);
        Ok(())
    }
}

pub(crate) fn of_term(term: u64) -> Epoch {
    Epoch::try_from(era::of(term)).unwrap_or(Epoch::MAX)
}

/// Refuses a client that believes in another epoch. Older clients name none.
pub(crate) fn check(believed: Option<Epoch>, current: Epoch) -> Result<(), Code> {
    match believed.map_or(Ordering::Equal, |believed| believed.cmp(&current)) {
        Ordering::Less => Err(Code::FencedLeaderEpoch),
        Ordering::Equal => Ok(()),
        Ordering::Greater => Err(Code::UnknownLeaderEpoch),
    }
}

/// Answers `OffsetForLeaderEpoch`.
pub(crate) async fn answer(view: View<'_>, asked: Each<'_, EpochQuestion>, out: &mut Response) {
    let searches = Semaphore::new(seek::SEARCHES_AT_ONCE);
    let found = view.each(asked, |partition, question| find(partition, question, &searches)).await;
    out.throttle(2).by_topic(&found, |out, number, found| {
        let end = found.ok().flatten();
        out.code(Code::of(found)).i32(number).epoch(1, end.map(|(epoch, _)| epoch));
        out.i64(end.map_or(-1, |(_, offset)| offset));
    });
}

async fn find(
    partition: Partition,
    question: EpochQuestion,
    searches: &Semaphore,
) -> Result<Option<(Epoch, i64)>, Code> {
    let last = partition.backlog(0, true).await?.end.index();
    let current = partition.epoch().await?;
    check(question.believed, current)?;
    let Some(epoch) = question.wanted.filter(|wanted| *wanted <= current) else { return Ok(None) };
    let _place = searches.acquire().await;
    let end = if epoch == current { last + 1 } else { first_after(&partition, epoch, last).await? };
    Ok(Some((epoch, partition.topic.offset_of(end))))
}

/// Whether a restore has taken back the record that a client has read at this log index, in this epoch.
pub(crate) async fn is_taken_back(partition: &Partition, index: u64, epoch: Epoch) -> Result<bool, Code> {
    if epoch >= partition.epoch().await? {
        return Ok(false);
    }
    let last = partition.backlog(0, true).await?.end.index();
    Ok(index > last || first_after(partition, epoch, index).await? <= index)
}

/// The log index of the first kept record of a later epoch, or `last + 1` if there is none up to `last`.
pub(crate) async fn first_after(partition: &Partition, epoch: Epoch, last: u64) -> Result<u64, Code> {
    let mut low = seek::earliest(partition, Instant::now() + seek::PATIENCE).await?;
    let mut high = last + 1;
    // Most partitions have no new record yet, so the binary search begins at the end.
    let mut probe = last;
    while low < high {
        let Item::Record(record) = partition.command_reader(probe).next().await.map_err(unavailable)? else {
            return Err(unavailable("the log was purged during a search"));
        };
        if of_term(record.term) > epoch {
            high = probe;
        } else {
            low = probe + 1;
        }
        probe = low.midpoint(high);
    }
    Ok(high)
}
