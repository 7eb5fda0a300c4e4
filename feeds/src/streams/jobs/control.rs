//! Begins and deletes the versions of jobs, and tells their groups what the catalog has decided.

use futures_util::future::join4;
use lovebird_core::ports::runtime::{self, join_all};
use lovebird_core::ports::transport::Read;

use super::catalog::{Catalog, Change, JOBS_NAME, Refusal};
use super::host::Host;
use super::progress::{Lanes, Order};
use super::version::Declared;
use super::{VersionId, start, switch};
use crate::delivery::registry;
use crate::delivery::runner::POLL_INTERVAL;

/// Keeps this node's copy of the catalog up to date. While the node leads the catalog, it also looks after each version.
pub(crate) async fn run(host: &Host) {
    let follow = async {
        loop {
            drop(host.catalog(Read::Stale).await);
            runtime::sleep(POLL_INTERVAL).await;
        }
    };
    let versions = join_all(host.declared.iter().map(|declared| look_after(host, declared)));
    join4(follow, versions, super::flaws::publish(host), super::figures::publish(host)).await;
}

async fn look_after(host: &Host, declared: &Declared) {
    let id = &declared.id;
    // Deleted records do not come back, and each attempt to begin would wake the sources.
    let mut waits_for_operator = false;
    loop {
        let replica = host.place.ids(JOBS_NAME).and_then(|mut ids| host.place.node()?.replica(ids.next()?));
        if replica.is_some_and(|replica| replica.leads) && host.has_groups(id) {
            let catalog = host.known_catalog();
            let done = match catalog.jobs.contains_key(&id.job) {
                true => tell(host, &catalog, id).await,
                false if waits_for_operator => Ok(()),
                false => begin_first(host, declared, false).await,
            };
            match done {
                Ok(()) => {}
                Err(Refusal::NotYet(reason)) => {
                    lovebird_core::throttled!(info, "the job {id} waits: {reason}")
                }
                Err(Refusal::Final(reason)) => {
                    tracing::warn!("the job {id} waits for an operator: {reason}");
                    waits_for_operator = true;
                }
            }
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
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

/// Begins the lowest version of a new job with what its sources still have. Does nothing for another version.
async fn begin_first(host: &Host, declared: &Declared, allows_less: bool) -> Result<(), Refusal> {
    if !start::is_first(host, &declared.id).await? {
        return Ok(());
    }
    let (lanes, backlog_bytes) = start::beginnings(host, declared).await?;
    if !allows_less && let Some(reason) = start::refused_late_start(host, declared, &lanes).await? {
        return Err(Refusal::Final(reason));
    }
    host.change(&declared.id, Change::Begin { lanes, backlog_bytes, only_as_first: true }).await?;
    tell(host, &*host.catalog(Read::Linearizable).await?, &declared.id).await
}

pub(super) async fn reprocess(host: &Host, id: &VersionId, allows_less: bool) -> Result<(), Refusal> {
    let declared = host.declared(id)?;
    let mut catalog = host.catalog(Read::Linearizable).await?;
    // A first version that refuses a late start begins only here.
    if !catalog.jobs.contains_key(&id.job) && host.has_groups(id) {
        begin_first(host, declared, allows_less).await?;
        catalog = host.catalog(Read::Linearizable).await?;
    }
    let entry = catalog
        .jobs
        .get(&id.job)
        .ok_or_else(|| format!("the first version of {} has not begun yet", id.job))?;
    match catalog.version(id) {
        Some(version) if version.is_deleted => return Err(deleted(id)),
        Some(_) => {}
        None if !host.has_groups(id) => {
            return Err(format!(
                "the groups of {id} exist only when the programs of all nodes have that version"
            )
            .into());
        }
        None => {
            let (lanes, backlog_bytes) = start::beginnings(host, declared).await?;
            if !allows_less {
                let live = entry.live.and_then(|live| entry.versions.get(&live));
                let needed = live.map(|live| live.lanes.clone()).unwrap_or_default();
                let refused = start::refused_late_start(host, declared, &lanes).await?;
                if let Some(reason) = refused.or_else(|| start::shortfall(id, &lanes, &needed)) {
                    return Err(Refusal::Final(reason));
                }
            }
            host.change(id, Change::Begin { lanes, backlog_bytes, only_as_first: false }).await?;
        }
    }
    tell(host, &*host.catalog(Read::Linearizable).await?, id).await
}

pub(super) fn deleted(id: &VersionId) -> Refusal {
    Refusal::Final(format!("version {} of {} was deleted: give the code a new number", id.number, id.job))
}

/// Ends a version and its feeds. The operator then deletes its groups.
pub(super) async fn retire(host: &Host, id: &VersionId, is_forced: bool) -> Result<(), Refusal> {
    let catalog = host.catalog(Read::Linearizable).await?;
    let even_if_live = match catalog.version(id) {
        // The catalog takes the first version of a new job for live, because such a version is usually about to begin.
        None => {
            let declared = host.declared(id)?;
            is_forced || start::reason_to_wait(host, &catalog, declared).await?.is_some()
        }
        Some(_) if !is_forced && catalog.live(&id.job) == Some(id.number) => {
            switch::hand_over(host, id, successor(host, &catalog, id)?).await?;
            true
        }
        Some(_) => is_forced,
    };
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

/// The live version of the job that replaces the job of `old`.
fn successor<'a>(host: &'a Host, catalog: &Catalog, old: &VersionId) -> Result<&'a VersionId, Refusal> {
    let VersionId { job, number } = old;
    let successors: Vec<&VersionId> = host
        .declared
        .iter()
        .filter(|other| other.replaced_jobs.contains(job))
        .map(|other| &other.id)
        .collect();
    if let Some(live) = successors.iter().find(|new| catalog.live(&new.job) == Some(new.number)) {
        return Ok(live);
    }
    let advice = match successors.first() {
        Some(new) => format!("{new}, which replaces it, is not live yet; see `lovebird jobs`"),
        None => "first switch to another version, or add a job that calls `JobVersion::replaces`".to_owned(),
    };
    Err(Refusal::Final(format!(
        "version {number} of {job} is live: {advice}. `--force` deletes it anyway, with its undelivered output"
    )))
}
