//! How far each version of each job has come.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join;
use lovebird_core::ports::runtime::{self, join_all};
use lovebird_core::ports::transport::Read;
use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Version};
use super::flaws::Flaws;
use super::host::{Host, ends_of, label};
use super::version::Declared;
use super::{VersionId, start, time_of};
use crate::Mode;
use crate::delivery::registry::Registry;

/// The time that a node waits for other nodes, at each of two steps.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// What a version of a job does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Stage {
    /// The program has it, and it has not begun.
    Waiting,
    /// It reads its sources, but emits nothing, and does not answer under the job's name.
    Standby,
    /// It reads, emits and answers.
    Live,
    /// It is gone, and the program can drop it.
    Deleted,
}

/// One version of a job, as `lovebird jobs` shows it. The figures may be a fraction of a second old.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VersionStatus {
    /// The name of the job.
    pub job: String,
    /// The number of the version.
    pub version: u32,
    /// What it does.
    pub stage: Stage,
    /// Number of the sources' records that all its groups have passed.
    pub read_records: u64,
    /// Number of the later ones. `None` if it is not fed, or a group has not answered.
    pub lag_records: Option<u64>,
    /// The lowest watermark of its groups, once they all have one.
    pub watermark: Option<SystemTime>,
    /// The source group that holds this watermark back, such as `views/3`.
    pub slowest_source: Option<String>,
    /// What keeps the version or its output from advancing, and why its results may be wrong.
    pub trouble: Option<String>,
    /// Number of records that its sources had deleted when it began, or that operators have skipped since the
    /// last reset.
    #[serde(default)]
    pub missed_records: u64,
    /// Number of source groups in which an operator has reset its input. It may have missed records there, or
    /// read them twice.
    #[serde(default)]
    pub reset_inputs: u64,
}

pub(super) async fn list(host: &Host) -> Vec<VersionStatus> {
    if host.declared.is_empty() {
        return Vec::new();
    }
    // Without a majority, old figures are better than none.
    let (_, registry) = join(
        runtime::timeout(ASK_TIMEOUT, host.catalog(Read::Linearizable)),
        runtime::timeout(ASK_TIMEOUT, host.registry()),
    )
    .await;
    let registry = registry.ok().and_then(Result::ok).map_or_else(|| host.board.registry(), Arc::new);
    let catalog = host.known_catalog();
    let mut versions: Vec<&Declared> = host.declared.iter().map(|declared| &**declared).collect();
    versions.sort_by_key(|declared| &declared.id);
    let statuses: Vec<_> =
        versions.into_iter().map(|declared| status(host, &catalog, &registry, declared)).collect();
    join_all(statuses).await
}

async fn status(host: &Host, catalog: &Catalog, registry: &Registry, declared: &Declared) -> VersionStatus {
    let id = &declared.id;
    let stage = match catalog.version(id) {
        None => Stage::Waiting,
        Some(version) if version.is_deleted => Stage::Deleted,
        Some(_) if catalog.live(&id.job) == Some(id.number) => Stage::Live,
        Some(_) => Stage::Standby,
    };
    let flaws = Flaws::of(declared, catalog, registry);
    let mut status = VersionStatus {
        job: id.job.clone(),
        version: id.number,
        stage,
        read_records: 0,
        lag_records: None,
        watermark: None,
        slowest_source: None,
        trouble: trouble(host, catalog, registry, id),
        missed_records: flaws.missed_records,
        reset_inputs: flaws.reset_inputs,
    };
    if let Some(version) = catalog.version(id).filter(|version| !version.is_deleted) {
        let measured = runtime::timeout(ASK_TIMEOUT, measure(host, id, version, &mut status)).await;
        let silent =
            |_| Err("one of its groups or sources does not answer; see `lovebird groups`".to_owned());
        status.trouble = measured.unwrap_or_else(silent).err().or(status.trouble);
    } else if stage == Stage::Waiting {
        let reason = runtime::timeout(ASK_TIMEOUT, start::reason_to_wait(host, catalog, declared)).await;
        status.trouble = reason.ok().and_then(Result::ok).flatten();
    }
    status.trouble = match (status.trouble, flaws.warning()) {
        (Some(stopped), Some(wrong)) => Some(format!("{stopped}. Also, {wrong}")),
        (stopped, wrong) => stopped.or(wrong),
    };
    status
}

async fn measure(
    host: &Host,
    id: &VersionId,
    version: &Version,
    status: &mut VersionStatus,
) -> Result<(), String> {
    let groups = host.progress(id, Read::Stale).await?;
    let ends = ends_of(&host.place, version.lanes.keys().cloned().collect(), false).await?;
    for ((lane, first), end) in version.lanes.iter().zip(ends.values()) {
        let passed =
            groups.iter().map(|group| group.lanes.get(lane).unwrap_or(first).passed()).min().unwrap_or(0);
        status.read_records += passed.saturating_sub(first.passed());
        *status.lag_records.get_or_insert(0) += end.index().saturating_sub(passed);
    }
    status.watermark = groups.iter().map(|group| group.watermark).min().filter(|time| *time > 0).map(time_of);
    let streams = groups.iter().flat_map(|group| &group.lanes).filter(|(_, lane)| !lane.is_table);
    status.slowest_source = streams.min_by_key(|(_, lane)| lane.watermark()).map(|(id, _)| label(id));
    Ok(())
}

fn trouble(host: &Host, catalog: &Catalog, registry: &Registry, id: &VersionId) -> Option<String> {
    let name = id.to_string();
    let version = catalog.version(id)?;
    if version.is_deleted {
        return (!host.place.is_deleted(&name)).then(|| "its groups still exist: delete it again".to_owned());
    }
    let mut feeds =
        registry.feeds.iter().filter(|(_, feed)| feed.definition.names().any(|used| used == name));
    let of_feeds = feeds.find_map(|(feed, entry)| match entry.mode {
        Mode::Paused => Some(format!("the feed {feed} is paused")),
        Mode::Removed => (entry.definition.source != name).then(|| format!("the feed {feed} was removed")),
        Mode::Running => (0..host.place.ids(&entry.definition.source)?.len() as u32).find_map(|group| {
            Some(format!(
                "the feed {feed} has stopped in group {group}: {}",
                entry.lane(group).trouble.as_ref()?.text
            ))
        }),
    });
    let is_stopped =
        catalog.jobs[&id.job].stop.as_ref().is_some_and(|stop| stop.versions.contains(&id.number));
    of_feeds.or_else(|| {
        (is_stopped || version.untold.is_some())
            .then(|| "it waits for the end of an operator's command".to_owned())
    })
}
