//! The settings that the features of a script give a node. They differ between the nodes, and between their starts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird::FailedRecords;
use lovebird::host::{AutoJoin, Config};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::sometimes::unobserved;

use super::node_settings::has_entries;
use super::{Environment, NodeState};
use crate::lock;
use crate::plan::{Feature, Rng};
use crate::service::Build;

/// The floor of a disk with a size. A node keeps a fiftieth of its disk free.
pub(crate) const FLOOR_BYTES: u64 = 256 << 10;
pub(super) const DISK_BYTES: u64 = 50 * FLOOR_BYTES;

pub(super) fn apply(config: &mut Config, env: &Environment, state: &NodeState, run: u64) {
    let has = |feature| env.features.contains(&feature);
    let mut of_cluster = Rng::new(env.seed, 51);
    let mut of_node = Rng::new(env.seed, 4_000_000 * state.id);
    let mut of_start = Rng::new(env.seed, 4_000_000 * state.id + run);
    let mut election = None;
    if env.has_all_incidents {
        // A few dozen commands cause snapshots and purges. With a long log, a new member meets all records.
        let usual = Config::default();
        config.snapshot_records = *of_cluster.one_of(&[6, 12, 12, 40, 1000]);
        config.keep_records = 4;
        config.heartbeat = usual.heartbeat;
        config.election = usual.election;
        config.snapshot_fetch_timeout = usual.snapshot_fetch_timeout;
        config.keep = usual.keep;
        config.audit_states_every = usual.audit_states_every;
        // Heartbeats are most of the work of a run.
        election = (!has(Feature::DefaultTimeouts)).then_some(600);
    }
    if env.has_diaries {
        config.audit = Config::default().audit;
        config.audit_states_every = Some(40);
        config.clock_jump_max = Duration::from_hours(if has(Feature::FollowsClocks) { 24 } else { 0 });
    }
    if has(Feature::MixedTimeouts) {
        election =
            Some(*of_start.one_of(if env.has_all_incidents { &[400, 600, 2000] } else { &[200, 250, 600] }));
    }
    if let Some(election) = election.map(Duration::from_millis) {
        config.election = election;
        config.heartbeat = config.heartbeat.max(Duration::from_millis(150)).min(election / 4);
    }
    if has(Feature::DefaultTimeouts) {
        config.has_fast_failover = is_fast_in_drill(env.seed, state.id);
    }
    if has(Feature::SlowCommands) {
        // Simulated time passes only in the job of a worker.
        config.applies_in_place = false;
    }
    if has(Feature::NoRepair) {
        config.repairs = false;
    }
    config.log_bytes = has(Feature::SmallLogs).then_some(8 << 10);
    if has(Feature::Stops) {
        config.failed_records = None;
    } else if has(Feature::Parks) && !of_node.once_in(3) {
        config.failed_records = Some(FailedRecords::park());
    }
    if has(Feature::LargeStates) {
        config.delays_snapshots = Some(of_cluster.coin_flip());
        config.waits_for_members = Some(!of_start.once_in(6));
    }
    if has(Feature::SmallDisks) {
        // These are the defaults of a program.
        config.delays_snapshots = Some(true);
        config.waits_for_members = Some(true);
    }
    if has(Feature::SmallKeyMemory) {
        // A diary's key takes about 150 bytes, with its reply and its part of a block.
        config.key_memory_bytes = Some(*of_cluster.one_of(&[3, 4, 6]) << 10);
    }
    if has(Feature::OlderLibrary) && env.has_diaries && *lock(&state.build) == Build::Older {
        // Each of these versions lacks another feature: links, keys, skips, drains or notes. A job's operators delete groups, which
        // needs version 5.
        let version = *Rng::new(env.seed, 55).one_of(&[2, 2, 3, 5, 6, 8, 8]);
        config.library_version = if has(Feature::Jobs) { version.max(5) } else { version };
    }
    if has(Feature::AutoJoin) {
        config.admits_nodes = true;
        // The initial members form their cluster without it, and get it with a later restart.
        let is_initial = *lock(&state.if_empty) == IfEmpty::Form && !state.data_lost.load(Ordering::Relaxed);
        if !is_initial || unobserved(|| has_entries(env, state, run)) {
            config.auto_join = Some(AutoJoin { candidates: Vec::new(), initial_nodes: env.members.len() });
        }
    }
}

/// Whether a node has fast failover in a drill. That holds for all nodes, for some or for none.
pub(crate) fn is_fast_in_drill(seed: u64, node: u64) -> bool {
    match seed % 4 {
        0 => false,
        1 => Rng::new(seed, 40 + node).coin_flip(),
        _ => true,
    }
}
