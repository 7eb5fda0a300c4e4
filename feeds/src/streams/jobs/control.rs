//! Begins and deletes the versions of jobs, and tells their groups what the catalog has decided.

use std::time::Duration;

use futures_util::future::join4;
use lovebird_core::client::subscription::reader::Reader;
use lovebird_core::error::SubscribeError;
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime::{self, join_all, try_join_all};
use lovebird_core::ports::transport::Read;

use super::VersionId;
use super::catalog::{Catalog, Change, JOBS_NAME, Refusal};
use super::host::{Host, label, lanes_of};
use super::progress::{Lane, LaneId, Lanes, Order};
use super::version::Declared;
use crate::delivery::registry::{self, Definition};
use crate::delivery::runner::POLL_INTERVAL;
use crate::delivery::scan::Scan;

/// The time that a source has for its first record.
const FIRST_RECORD_TIMEOUT: Duration = Duration::from_secs(30);

/// Keeps this node's copy of the catalog up to date. While the node leads the catalog, it also looks after each version.
pub(crate) async fn run(host: &Host) {
    let follow = async {
        loop {
            drop(host.catalog(Read::Stale).await);
            runtime::sleep(POLL_INTERVAL).await;
        }
    };
    let look_after = host.declared.iter().map(|declared| async move {
        loop {
            let replica =
                host.place.ids(JOBS_NAME).and_then(|mut ids| host.place.node()?.replica(ids.next()?));
            if replica.is_some_and(|replica| replica.leads) && exists(host, &declared.id) {
                let catalog = host.known_catalog();
                let done = match catalog.jobs.contains_key(&declared.id.job) {
                    true => tell(host, &catalog, &declared.id).await,
                    false => begin_first(host, declared).await,
                };
                if let Err(Refusal::NotYet(reason) | Refusal::Final(reason)) = done {
                    lovebird_core::throttled!(info, "the job {} waits: {reason}", declared.id);
                }
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    });
    join4(follow, join_all(look_after), super::flaws::publish(host), super::figures::publish(host)).await;
}

fn exists(host: &Host, id: &VersionId) -> bool {
    host.place.ids(&id.to_string()).is_some_and(|ids| !ids.is_empty())
}

/// Brings the catalog's decision to the groups of a version, if that is due.
pub(super) async fn tell(host: &Host, catalog: &Catalog, id: &VersionId) -> Result<(), Refusal> {
    let Some((entry, version)) = catalog.jobs.get(&id.job).zip(catalog.version(id)) else { return Ok(()) };
    let Some(turn) = version.untold else { return Ok(()) };
    let is_live = entry.live == Some(id.number);
    // While the former version answers, the new one must not read on: a later read could see less.
    if let Some(former) = entry.former.filter(|_| is_live) {
        return Err(format!("some groups of version {former} do not know of the switch yet").into());
    }
    // A group that was created anew must not begin again, because it would repeat its output.
    let lanes = if version.has_begun { Lanes::new() } else { version.lanes.clone() };
    host.order(id, &Order::Go { turn, is_live, lanes }).await?;
    host.change(id, Change::Told { turn }).await.map(drop)
}

/// Begins the lowest version of a new job with what its sources still have.
async fn begin_first(host: &Host, declared: &Declared) -> Result<(), Refusal> {
    let siblings = host.declared.iter().map(|other| &other.id);
    let mut candidates = Vec::new();
    for id in siblings.filter(|id| id.job == declared.id.job && !host.place.is_deleted(&id.to_string())) {
        // If the catalog was created anew, the groups still know which version is live.
        let was_live = exists(host, id)
            && host.progress(id, Read::Linearizable).await?.iter().any(|group| group.is_live);
        candidates.push((!was_live, id));
    }
    if candidates.into_iter().min().is_some_and(|(_, first)| *first == declared.id) {
        let (lanes, backlog_bytes) = beginnings(host, declared).await?;
        host.change(&declared.id, Change::Begin { lanes, backlog_bytes, only_as_first: true }).await?;
        tell(host, &*host.catalog(Read::Linearizable).await?, &declared.id).await?;
    }
    Ok(())
}

pub(super) async fn reprocess(host: &Host, id: &VersionId, allows_less: bool) -> Result<(), Refusal> {
    let (declared, catalog) = (host.declared(id)?, host.catalog(Read::Linearizable).await?);
    let entry = catalog
        .jobs
        .get(&id.job)
        .ok_or_else(|| format!("the first version of {} has not begun yet", id.job))?;
    match catalog.version(id) {
        Some(version) if version.is_deleted => return Err(deleted(id)),
        Some(_) => {}
        None if !exists(host, id) => {
            return Err(format!(
                "the groups of {id} exist only when the programs of all nodes have that version"
            )
            .into());
        }
        None => {
            let (lanes, backlog_bytes) = beginnings(host, declared).await?;
            let live = entry.live.and_then(|live| entry.versions.get(&live));
            let needed = |id| live.and_then(|live| live.lanes.get(id)).map_or(0, Lane::passed);
            if let Some((lane, kept)) =
                lanes.iter().find(|(id, lane)| lane.passed() > needed(*id) && !allows_less)
            {
                return Err(Refusal::Final(format!(
                    "the log no longer reaches back far enough: {} begins with record {}, but the job needs it from record {}. Nothing has begun. \
                     `--from-kept` begins with what is left",
                    label(lane),
                    kept.passed() + 1,
                    needed(lane) + 1
                )));
            }
            host.change(id, Change::Begin { lanes, backlog_bytes, only_as_first: false }).await?;
        }
    }
    tell(host, &*host.catalog(Read::Linearizable).await?, id).await
}

pub(super) fn deleted(id: &VersionId) -> Refusal {
    Refusal::Final(format!("version {} of {} was deleted: give the code a new number", id.number, id.job))
}

/// The oldest place in each source, and the size of the longest log after it.
async fn beginnings(host: &Host, declared: &Declared) -> Result<(Lanes, u64), String> {
    let (mut lanes, mut bytes_max) = (Lanes::new(), 0);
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
    // Only a reader knows how far back any replica reaches. Events count only if the log has their records: one node may still remember others.
    let mut before = purged_before(client.reader(), lane).await?.unwrap_or(0);
    if source.reads_events && before < log.end.index() {
        before = purged_before(client.reader_from(before + 1).with_outputs(), lane).await?.unwrap_or(before);
    }
    let time_ns = client.backlog(before, false).await?.time_ns.filter(|_| before > 0);
    Ok((Position::new(log.end.log(), before, time_ns.unwrap_or(0)), log.bytes))
}

/// The last purged record, if the reader's first one is purged.
async fn purged_before(mut reader: Reader, lane: &LaneId) -> Result<Option<u64>, String> {
    match runtime::timeout(FIRST_RECORD_TIMEOUT, reader.next()).await {
        Ok(Ok(_)) => Ok(None),
        Ok(Err(SubscribeError::Purged { first, .. })) => Ok(Some(first.saturating_sub(1))),
        Ok(Err(error)) => Err(format!("{} cannot be read: {error}", label(lane))),
        Err(_) => Err(format!("{} has not sent its first record in time", label(lane))),
    }
}

/// Ends a version and its feeds. The operator then deletes its groups.
pub(super) async fn retire(host: &Host, id: &VersionId, even_if_live: bool) -> Result<(), Refusal> {
    if host.catalog(Read::Linearizable).await?.version(id).is_none() {
        host.declared(id)?;
    }
    host.change(id, Change::Delete { even_if_live }).await?;
    let name = id.to_string();
    for (feed, entry) in host.registry().await?.feeds {
        if entry.definition.names().any(|used| used == name) {
            let order = registry::Command::Order {
                feed,
                id: runtime::random_u64().max(1),
                order: registry::Order::Remove,
            };
            host.place.registry().await?.propose(order).await.map_err(|error| error.to_string())?.reply?;
        }
    }
    Ok(())
}
