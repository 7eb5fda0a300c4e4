//! Finds the first offset of a partition, its end, or the first message at or after a time.

use std::time::Duration;

use lovebird_core::client::subscription::reader::Item;
use lovebird_core::error::SubscribeError;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::broker::{Partition, View, unavailable};
use crate::cursor::millis;
use crate::wire::{Code, Each, Response};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NONE: i64 = -1;

/// Each search may have a reader, with its buffers. It takes its place only after its shard has answered.
pub(crate) const SEARCHES_AT_ONCE: usize = 4;

/// After this time, a request takes the answers that it has: the nearest replica's first record, or an offset in the gap before a message.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

pub(crate) async fn answer(view: View<'_>, times: Each<'_, i64>, out: &mut Response) {
    let deadline = Instant::now() + PATIENCE;
    let searches = &Semaphore::new(SEARCHES_AT_ONCE);
    let search = |partition: Partition, time_ms| async move {
        let end = partition.backlog(0, true).await?.end.index() + 1;
        let _place = searches.acquire().await;
        let (time_ms, offset) = find(&partition, time_ms, end, deadline).await?;
        Ok((time_ms, offset, Some(partition.epoch().await?)))
    };
    let found = view.each(times, search).await;
    out.throttle(2).each(&found, |out, found| {
        let (time_ms, offset, epoch) = found.unwrap_or((NONE, NONE, None));
        out.code(Code::of(found)).i64(time_ms).i64(offset).epoch(4, epoch);
    });
}

/// Returns a time and an offset. `end` is the log index of the next record.
async fn find(partition: &Partition, time_ms: i64, end: u64, deadline: Instant) -> Result<(i64, i64), Code> {
    let topic = &partition.topic;
    match time_ms {
        LATEST => return Ok((NONE, topic.offset_of(end))),
        EARLIEST if topic.is_compacted => return Ok((NONE, topic.offset_of(1))),
        EARLIEST => return Ok((NONE, topic.offset_of(earliest(partition, deadline).await?))),
        ..0 => return Err(Code::UnsupportedVersion),
        _ => {}
    }
    // Log time never goes back, so a binary search finds the first record that is late enough.
    let first = partition.first_index().await?;
    let (mut low, mut high) = (first, end);
    while low < high {
        let middle = low.midpoint(high);
        let time_ns = partition.backlog(middle, false).await?.time_ns;
        match millis(time_ns.ok_or_else(|| unavailable("the log was purged during a search"))?) < time_ms {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    // Nobody knows when the rows before the log were written.
    if topic.is_compacted && low == first && first > 1 {
        return Ok((time_ms, topic.offset_of(1)));
    }
    // Another replica may have earlier records, and a record may have no message.
    let from = if low == first { earliest(partition, deadline).await? } else { low };
    let mut reader = partition.reader(from);
    for index in from..end {
        let Item::Record(record) = reader.next().await.map_err(unavailable)? else { break };
        let found_ms = millis(record.time_ns);
        if found_ms >= time_ms && (topic.items(record).next().is_some() || Instant::now() > deadline) {
            return Ok((found_ms, topic.offset_of(index)));
        }
    }
    Ok((NONE, NONE))
}

/// The first record that any replica has. Each one purges its own log.
pub(crate) async fn earliest(partition: &Partition, deadline: Instant) -> Result<u64, Code> {
    let nearest = partition.first_index().await?;
    if nearest == 1 {
        return Ok(1);
    }
    Ok(match timeout_at(deadline, partition.reader(1).next()).await {
        Ok(Ok(_)) => 1,
        Ok(Err(SubscribeError::Purged { first, .. })) => first,
        Ok(Err(_)) | Err(_) => nearest,
    })
}
