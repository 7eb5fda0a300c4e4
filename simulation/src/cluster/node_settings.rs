//! The settings and the program with which a plan starts a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::host::{Config, Program};
use lovebird_core::history::Keep;
use lovebird_core::node::Audit;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::{Group, GroupDefinition};
use lovebird_core::sometimes::unobserved;
use lovebird_storage::log::Prepare;
use lovebird_storage::{Log, LogOptions};

use super::changed_build::USUAL_BUILD;
use super::groups::NAME;
use super::{Environment, NodeState, Software, address};
use crate::lock;
use crate::plan::{FIRST_NAMED_GROUP, Groups, Rng};
use crate::service::{Build, Builds, Replica};

/// A group may move away and return during one run of a node. So the checker counts the replicas of each run from
/// the run's number times this number.
const REPLICAS_PER_RUN: u64 = 1000;

/// The settings that an operator would give the node for this run.
pub(super) fn config(env: &Environment, state: &NodeState, run: u64) -> Config {
    let mut config = Config {
        rebalances: env.groups.is_some_and(|groups| groups.rebalances),
        zone: env.zone_of(state.id).map(zone_name),
        leader_zone: env.leader_zone_of(state.id, run).map(zone_name),
        build: state.changed_build_id().unwrap_or(USUAL_BUILD),
        checks_replacement: !state.risks_loss.load(Ordering::Relaxed),
        has_fast_failover: has_fast_failover(env.seed, state.id, run),
        ..with_small_limits(state.machine.config(), env, run)
    };
    if matches!(env.software, Software::Shipped(_)) {
        // Such a run lets hours and days pass by setting all wall clocks ahead.
        config.clock_jump_max = Duration::MAX;
        // The audit compares bytes. The run compares values itself, and names the cause of a difference.
        config.audit = Audit::Warn;
    }
    let if_empty = *lock(&state.if_empty);
    // A member that has lost its disk needs this setting while its log is empty. Later, the operator may remove it.
    let mut rng = Rng::new(env.seed, 2_000_000 * state.id + run);
    config.replaces = if_empty == IfEmpty::Replace
        && !state.lacks_volume.load(Ordering::Relaxed)
        && !(rng.coin_flip() && unobserved(|| has_entries(env, state, run)));
    // If the plan removes members, all initial members may be gone. A node with a new disk then needs other contacts.
    let needs_contacts = if_empty == IfEmpty::Wait
        || (config.replaces && env.removes_members)
        || env.is_forked.load(Ordering::Relaxed);
    if needs_contacts || !env.members.contains_key(&state.id) {
        config.join = env.contacts.iter().filter(|id| **id != state.id).map(|id| address(*id)).collect();
    } else {
        config.members = env.members.clone();
    }
    super::features::apply(&mut config, env, state, run);
    config
}

fn zone_name(zone: usize) -> String {
    format!("zone-{zone}")
}

/// A third of the clusters have fast failover, but some of their starts lack it.
fn has_fast_failover(seed: u64, node: u64, run: u64) -> bool {
    Rng::new(seed, 40).once_in(3) && !Rng::new(seed, 1_000_000 * node + 700_000 + run).once_in(5)
}

/// Whether the first group's log has entries. This opens a copy of the disk, so that it changes nothing.
pub(super) fn has_entries(env: &Environment, state: &NodeState, run: u64) -> bool {
    let copy = Arc::new(state.disk.copy());
    let opened = Log::open_manual(copy, &state.path.join("log"), &log_options(env, state.id, run), || ());
    opened.is_ok_and(|(log, _writer)| log.group(0).state().last.is_some())
}

pub(super) fn log_options(env: &Environment, node: u64, run: u64) -> LogOptions {
    LogOptions {
        segment_bytes: (64 << 10) / limit_divisor(env),
        cache_bytes: if env.has_all_incidents { 1 << 10 } else { 16 << 10 },
        prepare: prepare(env.seed, node, run),
        ..LogOptions::default()
    }
}

/// Gives a node small limits. So even a run of a few seconds has elections, new segments, snapshots and purges. Users may change a
/// node's configuration when they restart the node. So later starts of a simulated node may also get other limits.
fn with_small_limits(config: Config, env: &Environment, run: u64) -> Config {
    let mut rng = Rng::new(env.seed, 1_000_000 * config.id + run);
    let usual = run == 1 || rng.coin_flip();
    let (snapshot_records, keep_records) =
        if usual { (150, 40) } else { (rng.between(20, 400), rng.below(100)) };
    let divisor = limit_divisor(env);
    Config {
        snapshot_records: snapshot_records / divisor,
        keep_records: keep_records / divisor,
        heartbeat: Duration::from_millis(50),
        election: Duration::from_millis(250),
        applies_in_place: rng.below(4) == 0,
        snapshot_fetch_timeout: rng.once_in(3).then(|| Duration::from_millis(rng.between(20, 2000))),
        keep: rng.once_in(4).then(|| Keep {
            time: Duration::from_millis(rng.between(500, 20_000)),
            bytes: rng.between(8 << 10, 256 << 10),
            records: rng.between(20, 400) / divisor,
        }),
        audit_states_every: env.software.has_equal_snapshots().then_some(100 / divisor),
        ..config
    }
}

/// Many groups share the commands of a run. So they need smaller limits to take snapshots, and to make the log write entries forward.
/// The runs of a shipped program have few commands, too.
fn limit_divisor(env: &Environment) -> u64 {
    if env.groups.is_some() || matches!(env.software, Software::Shipped(_)) { 4 } else { 1 }
}

/// Most starts reuse segments, as in production. The other starts have no spare, so a full disk stops them sooner.
fn prepare(seed: u64, node: u64, run: u64) -> Prepare {
    let mut rng = Rng::new(seed, 1_000_000 * node + 500_000 + run);
    if rng.below(3) == 0 { Prepare::Reserve } else { Prepare::Reuse }
}

/// The services and the feeds of one run of a node.
pub(super) fn program(env: &Environment, node: u64, run: u64, build: Build) -> Program {
    let builds = match &env.software {
        Software::Wrapped(builds) => *builds,
        Software::Shipped(releases) => return releases.program(node, run, build),
    };
    let Builds { model, newest, make, make_for_replay, .. } = builds;
    let replica = Replica { node, run, model, newest: newest(build) };
    let checker = env.checker.clone();
    let mut program = Program::new(model, Arc::new(move || make(checker.clone(), replica, build)));
    let checker = env.checker.clone();
    program.make_for_replay = Arc::new(move || make_for_replay(checker.clone(), replica, build));
    program.groups.extend(env.groups.map(|groups| definition(env, builds, groups, replica, build)));
    if let Some(feeds) = &env.feeds {
        program.groups.extend(feeds.targets.iter().map(|(definition, _)| definition.clone()));
        program.feeds = feeds.plan(node);
    }
    program
}

/// The further groups of the workload's service. Each of them reports to a checker of its own.
fn definition(
    env: &Environment,
    builds: Builds,
    groups: Groups,
    replica: Replica,
    build: Build,
) -> GroupDefinition {
    let Builds { model, make, make_for_replay, .. } = builds;
    let checker = env.checker.clone();
    let next_run = AtomicU64::new(replica.run * REPLICAS_PER_RUN);
    let of_replica = Arc::new(move |group: &Group| {
        let replica = Replica { run: next_run.fetch_add(1, Ordering::Relaxed), ..replica };
        make(checker.of_group(FIRST_NAMED_GROUP + group.number), replica, build)
    });
    let checker = env.checker.clone();
    let of_replay = Arc::new(move |group: &Group| {
        make_for_replay(checker.of_group(FIRST_NAMED_GROUP + group.number), replica, build)
    });
    let mut definition = GroupDefinition::erased(NAME.to_owned(), groups.count, model, of_replica, of_replay);
    definition.replicas = groups.replicas;
    definition
}
