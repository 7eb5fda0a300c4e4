//! Finds where a version of a job would begin in its sources, and whether it may begin there.

use std::time::Duration;

use lovebird_core::client::subscription::reader::Reader;
use lovebird_core::error::SubscribeError;
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime::{self, try_join_all};
use lovebird_core::ports::transport::Read;

use super::VersionId;
use super::catalog::Catalog;
use super::host::{Host, label, lanes_of};
use super::progress::{Lane, LaneId, Lanes};
use super::version::Declared;
use crate::delivery::registry::Definition;
use crate::delivery::scan::Scan;

/// The longest wait for the first record of a source.
const FIRST_RECORD_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether this is the version with which its job begins, if the catalog does not have the job.
pub(super) async fn is_first(host: &Host, version: &VersionId) -> Result<bool, String> {
    let siblings = host.declared.iter().map(|other| &other.id);
    let mut candidates = Vec::new();
    for id in siblings.filter(|id| id.job == version.job && !host.place.is_deleted(&id.to_string())) {
        // If the catalog was created anew, the groups still know which version is live.
        let was_live = host.has_groups(id)
            && host.progress(id, Read::Linearizable).await?.iter().any(|group| group.is_live);
        candidates.push((!was_live, id));
    }
    Ok(candidates.into_iter().min().is_some_and(|(_, first)| first == version))
}

/// Why the first version of a new job will not begin by itself. `None` if it will, and for any other version.
pub(super) async fn reason_to_wait(
    host: &Host,
    catalog: &Catalog,
    declared: &Declared,
) -> Result<Option<String>, String> {
    let id = &declared.id;
    let is_new = !catalog.jobs.contains_key(&id.job) && host.has_groups(id);
    if declared.allows_partial_input || !is_new || !is_first(host, id).await? {
        return Ok(None);
    }
    let (lanes, _) = beginnings(host, declared).await?;
    refused_late_start(host, declared, &lanes).await
}

/// Names a stream that has deleted records before `lanes`, if the version refuses to begin without them.
pub(super) async fn refused_late_start(
    host: &Host,
    declared: &Declared,
    lanes: &Lanes,
) -> Result<Option<String>, String> {
    let refusal = shortfall(&declared.id, lanes, &Lanes::new()).filter(|_| !declared.allows_partial_input);
    if refusal.is_none() {
        return Ok(None);
    }
    // If the catalog was created anew, groups that have begun go on where they are.
    let has_begun = host.progress(&declared.id, Read::Linearizable).await?.iter().any(|group| group.turn > 0);
    Ok(refusal.filter(|_| !has_begun))
}

/// Names a stream that begins later in `lanes` than in `needed`. A stream that is not in `needed` is needed from its first record.
pub(super) fn shortfall(id: &VersionId, lanes: &Lanes, needed: &Lanes) -> Option<String> {
    let needed = |lane| needed.get(lane).map_or(0, Lane::passed);
    let (lane, kept) = lanes.iter().find(|(lane, kept)| kept.passed() > needed(*lane))?;
    Some(format!(
        "the log no longer reaches back far enough: {} begins with record {}, but the job needs it from record {}. Nothing has begun. \
         `lovebird jobs reprocess {} {} --from-kept` begins with what is left",
        label(lane),
        kept.passed() + 1,
        needed(lane) + 1,
        id.job,
        id.number
    ))
}

/// The oldest place in each source, and the size of the longest log after it.
pub(super) async fn beginnings(host: &Host, declared: &Declared) -> Result<(Lanes, u64), String> {
    let mut lanes = Lanes::new();
    let mut bytes_max = 0;
    for (source, is_table) in &declared.sources {
        let ids = lanes_of(&host.place, source).await?;
        let found = try_join_all(ids.iter().map(|id| beginning(host, source, *is_table, id))).await?;
        for (id, (position, bytes)) in ids.into_iter().zip(found) {
            lanes.insert(id, Lane::new(*is_table, position));
            bytes_max = bytes_max.max(bytes);
        }
    }
    Ok((lanes, bytes_max))
}

async fn beginning(
    host: &Host,
    source: &Definition,
    is_table: bool,
    lane: &LaneId,
) -> Result<(Position, u64), String> {
    let client = host.place.groups(&source.source).await?.client(lane.1)?;
    let log = client.backlog(0, true).await?;
    if is_table || log.end.index() == 0 {
        return Ok((Scan::begin(log.end), 0));
    }
    // Use a reader to find the oldest record that any replica still has, because `backlog` asks only one node. Look for events only from
    // that record on, although one node may still have the events of purged records.
    let mut before = purged_before(client.reader(), lane).await?.unwrap_or(0);
    if source.reads_events && before < log.end.index() {
        before = purged_before(client.reader_from(before + 1).with_outputs(), lane).await?.unwrap_or(before);
    }
    let time_ns = client.backlog(before, false).await?.time_ns.filter(|_| before > 0);
    Ok((Position::new(log.end.log(), before, time_ns.unwrap_or(0)), log.bytes))
}

/// The log index of the last purged record, if the record at which the reader begins is purged.
async fn purged_before(mut reader: Reader, lane: &LaneId) -> Result<Option<u64>, String> {
    match runtime::timeout(FIRST_RECORD_TIMEOUT, reader.next()).await {
        Ok(Ok(_)) => Ok(None),
        Ok(Err(SubscribeError::Purged { first, .. })) => Ok(Some(first.saturating_sub(1))),
        Ok(Err(error)) => Err(format!("{} cannot be read: {error}", label(lane))),
        Err(_) => Err(format!("{} has not sent its first record in time", label(lane))),
    }
}
