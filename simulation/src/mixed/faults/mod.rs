//! The incidents of a script: faults and tasks of the operator that take several steps. They run at the same time as
//! each other, and as the timed faults of the plan.
//!
//! A new kind is one file, and an entry in [`KINDS`] or [`OF_DIARIES`]. Seeds then draw it, plans can name it, `shrink` removes it, and a
//! sweep counts its pairs. If it destroys data, it asks [`Scene::claim`](crate::mixed::scene::Scene::claim) for the budget first. It need not check what
//! follows, because the invariants hold in every run, and the cluster must serve in the end.

pub(crate) mod slowness;
pub(crate) mod uneven_links;
pub(crate) mod deposed_leader;
pub(crate) mod long_pause;
pub(crate) mod straggler;
pub(crate) mod failing_disk;
pub(crate) mod clock_jump;
pub(crate) mod tight_disks;
pub(crate) mod flood;
pub(crate) mod poison;
pub(crate) mod failing_caller;
pub(crate) mod changed_build;
pub(crate) mod damage;
pub(crate) mod store_damage;
pub(crate) mod short_log;
pub(crate) mod lost_file;
pub(crate) mod lost_disk;
pub(crate) mod empty_mounts;
pub(crate) mod missing_volumes;
pub(crate) mod lost_shard;
pub(crate) mod lost_majority;
pub(crate) mod lost_cluster;
pub(crate) mod backup;
pub(crate) mod archive_trouble;
pub(crate) mod restore;
pub(crate) mod reshape;
mod far_member;
pub(crate) mod storm;
pub(crate) mod failover_drill;
pub(crate) mod slow_drill;
pub(crate) mod overload_drill;

pub(crate) use crate::mixed::scene::Kind;
use crate::plan::Rng;

pub(crate) const KINDS: &[Kind] = &[
    slowness::KIND,
    uneven_links::KIND,
    deposed_leader::KIND,
    long_pause::KIND,
    straggler::KIND,
    failing_disk::KIND,
    clock_jump::KIND,
    tight_disks::KIND,
    flood::KIND,
    poison::KIND,
    damage::KIND,
    store_damage::KIND,
    short_log::KIND,
    lost_file::KIND,
    lost_disk::KIND,
    empty_mounts::KIND,
    lost_shard::KIND,
    lost_majority::KIND,
    lost_cluster::KIND,
    backup::KIND,
    archive_trouble::KIND,
    restore::KIND,
    reshape::KIND,
];

/// These can show no mistake of a user's service, so only the diaries meet them.
pub(crate) const OF_DIARIES: &[Kind] = &[failing_caller::KIND, changed_build::KIND, missing_volumes::KIND];

/// Only their own presets draw these. A storm makes a run dear, and a drill asserts times.
const OF_PRESETS: &[Kind] = &[storm::KIND, failover_drill::KIND, slow_drill::KIND, overload_drill::KIND];

/// The address of the clients that incidents bring along.
pub(crate) const VISITOR: u64 = 140;

impl Kind {
    pub(crate) fn named(name: &str) -> Result<&'static Kind, String> {
        KINDS.iter().chain(OF_DIARIES).chain(OF_PRESETS).find(|kind| kind.name == name).ok_or_else(|| {
            let known: Vec<&str> = KINDS.iter().chain(OF_DIARIES).map(|kind| kind.name).collect();
            format!("unknown incident {name:?}: expected one of {}", known.join(", "))
        })
    }
}

/// Chooses `count` of these nodes.
fn some_of(nodes: &[u64], count: u64, rng: &mut Rng) -> Vec<u64> {
    let first = rng.below(nodes.len() as u64) as usize;
    nodes.iter().copied().cycle().skip(first).take(nodes.len().min(count as usize)).collect()
}
