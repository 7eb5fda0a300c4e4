//! One run of a node, from its start to its end.

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{Either, select};
use lovebird_core::error::{StartError, Stopped};
use lovebird_core::history::Keep;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::{Node, Options, Parts};
use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;
use lovebird_storage::log::Prepare;
use lovebird_storage::{
    DataDirectory, ExpectedIdentity, GroupFiles, Log, LogOptions, Origin, SnapshotDirectory, SnapshotOptions,
};
use lovebird_transport::Host;
use madsim::runtime::Handle;
use tokio::sync::Notify;

use super::groups::{Files, hosting};
use super::{Environment, NodeState, Replica, address};
use crate::check::Invariant;
use crate::cluster::sync_latency::drive_writer;
use crate::lock;
use crate::plan::Rng;
use crate::service::{self, Build, Subject, Wrapper};
use crate::trace::Transition;
use crate::workload::Workload;

const GROUP: u32 = 0;

/// Time limit for the shutdown of a node. This time is long enough even if the node transfers its leadership, its state machine is busy and
/// its disk is slow.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// The model of the service: state machine or primary-backup.
const fn model<S: Subject>() -> lovebird_core::service::Model {
    <S::Service as Service>::MODEL
}

/// Creates options with small limits. So even a run of a few seconds has elections, new segments, snapshots and purges. Users may change a
/// node's configuration when they restart the node. So later starts of a simulated node may also get other options.
fn options<S: Subject>(env: &Environment, node: u64, run: u64) -> Options {
    let mut rng = Rng::new(env.seed, 1_000_000 * node + run);
    let usual = run == 1 || rng.coin_flip();
    let (snapshot_records, keep_records) =
        if usual { (150, 40) } else { (rng.between(20, 400), rng.below(100)) };
    let divisor = limit_divisor(env);
    Options {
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
        audit_states_every: <S::Load as Workload>::HAS_EQUAL_SNAPSHOTS.then_some(100 / divisor),
        ..Options::default()
    }
}

/// Many groups share the commands of a run. So they need smaller limits to take snapshots, and to make the log write entries forward.
fn limit_divisor(env: &Environment) -> u64 {
    if env.groups.is_some() { 4 } else { 1 }
}

/// Most starts reuse segments, as in production. The other starts have no spare, so a full disk stops them sooner.
fn prepare(seed: u64, node: u64, run: u64) -> Prepare {
    let mut rng = Rng::new(seed, 1_000_000 * node + 500_000 + run);
    if rng.below(3) == 0 { Prepare::Reserve } else { Prepare::Reuse }
}

/// The process of a node. The process can start the node several times, one run after the other.
pub(super) async fn run_process<S: Subject>(env: Arc<Environment>, state: Arc<NodeState<S>>) {
    while let Some(replica) = run_node(&env, &state).await {
        shut_down(&env, &state, replica).await;
    }
    state.ended.store(true, Ordering::Relaxed);
    // If this task ended, madsim would end the node. But only the plan may end a node, so this task waits forever.
    std::future::pending::<()>().await;
}

/// Runs a node. Returns `None` after the node has stopped by itself. Returns the running node if it must shut down and start again in the
/// same process.
async fn run_node<S: Subject>(env: &Arc<Environment>, state: &Arc<NodeState<S>>) -> Option<Replica<S>> {
    let id = state.id;
    let run = state.runs.fetch_add(1, Ordering::Relaxed) + 1;
    env.checker.on_lifecycle(id, run, Transition::Start, String::new);
    match open(env, state, run).await {
        Ok(replica) => {
            env.checker.on_lifecycle(id, run, Transition::Ready, String::new);
            let reason =
                match select(pin!(replica.node.stopped()), pin!(state.restart_signal.notified())).await {
                    Either::Left((reason, _)) => Some(reason),
                    Either::Right(_) => None,
                };
            let Some(reason) = reason else { return Some(replica) };
            env.checker.on_lifecycle(id, run, Transition::Stopped, || reason.to_string());
            let removed = matches!(reason, Stopped::Removed(_) | Stopped::Refused(_));
            if !state.is_removed(removed) && !state.may_stop() && !state.is_outdated(&reason, &env.checker) {
                let message = format!("node {id} stopped by itself in run {run}: {reason}");
                env.checker.violation(Invariant::NoUnexpectedStop, message);
            }
        }
        Err(error) => {
            env.checker.on_lifecycle(id, run, Transition::Refused, || error.to_string());
            let removed =
                matches!(error, StartError::Removed { .. } | StartError::Stopped(Stopped::Removed(_)));
            let outdated =
                matches!(&error, StartError::Stopped(reason) if state.is_outdated(reason, &env.checker));
            if !state.is_removed(removed) && !state.may_stop() && !outdated {
                let message = format!("node {id} refused to start run {run}: {error}");
                env.checker.violation(Invariant::NoUnexpectedStop, message);
            }
            // The node refused to start. The `lovebird` crate shuts down such a node in the same way.
            let refused = state.running().take();
            if let Some(refused) = refused {
                env.network.unregister(&address(id));
                refused.node.abort().await;
            }
        }
    }
    None
}

/// Shuts down a node, but does not end its process. Keeps one handle to the node for some time. The handle is dropped at a random time
/// during the next run of the node.
async fn shut_down<S: Subject>(env: &Environment, state: &NodeState<S>, replica: Replica<S>) {
    let (id, run) = (state.id, state.run());
    let mut rng = Rng::new(env.seed, 3_000_000 * id + run);
    // No other task may use the node during the shutdown, so the node is removed from the shared state. `_running` is dropped at the end of
    // this function.
    let _running = state.running().take();
    let end = async {
        match rng.coin_flip() {
            true => replica.node.shutdown().await,
            false => replica.node.abort().await,
        }
    };
    if runtime::timeout(SHUTDOWN_TIMEOUT, end).await.is_err() {
        let message = format!("node {id}, run {run}, has not shut down within {SHUTDOWN_TIMEOUT:?}");
        env.checker.violation(Invariant::Liveness, message);
    }
    env.network.unregister(&address(id));
    env.checker
        .on_lifecycle(id, run, Transition::Killed, || "shut down, to start again in this process".to_owned());
    let held = Duration::from_millis(rng.below(600));
    runtime::spawn(async move {
        runtime::sleep(held).await;
        drop(replica);
    });
}

/// Returns the incarnation number for a new disk.
fn incarnation<S: Subject>(state: &NodeState<S>) -> u64 {
    let (random, previous_incarnation) =
        (runtime::random_u64(), state.previous_incarnation.load(Ordering::Relaxed));
    if planted::is(Bug::ReuseLife) && previous_incarnation > 0 { previous_incarnation } else { random }
}

/// The members in the configuration of a node. The configuration of an initial member contains all initial members. The configuration of a
/// node that joins later contains only this node.
fn members<S: Subject>(env: &Environment, state: &NodeState<S>) -> BTreeMap<u64, String> {
    if env.members.contains_key(&state.id) && *lock(&state.if_empty) != IfEmpty::Wait {
        return env.members.clone();
    }
    BTreeMap::from([(state.id, address(state.id))])
}

/// The `if_empty` option of a node. If a member has lost its disk, its first start on the new disk needs `Replace`. After this start, the
/// log is not empty any more. So for later starts, the operator may keep this option or remove it.
fn if_empty<S: Subject>(state: &NodeState<S>, seed: u64, run: u64, is_empty: bool) -> IfEmpty {
    match *lock(&state.if_empty) {
        IfEmpty::Replace if !is_empty && Rng::new(seed, 2_000_000 * state.id + run).coin_flip() => {
            IfEmpty::Form
        }
        if_empty => if_empty,
    }
}

/// Checks that a node never returns to a lower term.
fn check_vote<S: Subject>(env: &Environment, state: &NodeState<S>, term: u64) {
    let reported_term = state.term.load(Ordering::Relaxed);
    if term < reported_term && !state.data_lost.load(Ordering::Relaxed) {
        let message = format!("node {} was in term {reported_term}, but its disk says term {term}", state.id);
        env.checker.violation(Invariant::VoteIsKept, message);
    }
}

/// Opens and starts a node, in the same way as the `lovebird` crate.
async fn open<S: Subject>(
    env: &Environment,
    state: &NodeState<S>,
    run: u64,
) -> Result<Replica<S>, StartError> {
    let own = address(state.id);
    let path = Path::new("/data");
    let disk = state.node_disk();
    let expected = ExpectedIdentity {
        cluster_name: "simulated".to_owned(),
        node: state.id,
        origin: Origin::Initial(env.members.keys().copied().collect()),
        model: model::<S>(),
    };
    let mut directory = DataDirectory::open(disk.clone(), path, &expected, incarnation(state))?;
    state.incarnation.store(directory.identity().id.incarnation, Ordering::Relaxed);
    let log_options = LogOptions {
        segment_bytes: (64 << 10) / limit_divisor(env),
        cache_bytes: 16 << 10,
        missing: directory.missing_log(),
        prepare: prepare(env.seed, state.id, run),
        ..LogOptions::default()
    };
    let work = Arc::new(Notify::new());
    let more = work.clone();
    let opened = Log::open_manual(disk.clone(), &path.join("log"), &log_options, move || more.notify_one());
    let (log, writer) = opened.map_err(StartError::Storage)?;
    runtime::spawn(drive_writer(writer, work, state.sync_latency.clone()));
    let snapshots_path = path.join("snapshots");
    let snapshots = SnapshotDirectory::open(disk.clone(), &snapshots_path, GROUP, SnapshotOptions::default())
        .map_err(StartError::Storage)?;
    directory.count_start()?;
    let group = log.group(GROUP);
    check_vote(env, state, group.state().vote.map_or(0, |vote| vote.term));
    let parts = Parts {
        identity: directory.identity().clone(),
        group: GROUP,
        members: members(env, state),
        contacts: env.contacts.iter().filter(|id| **id != state.id).map(|id| address(*id)).collect(),
        if_empty: if_empty(state, env.seed, run, group.state().last.is_none()),
        log: group,
        snapshots,
        metadata: Arc::new(directory.metadata()),
        transport: Arc::new(env.network.transport(&own)),
        guard: Box::new(directory),
    };
    let files = env.groups.map(|_| {
        let stores = GroupFiles::new(log.clone(), disk, &snapshots_path, SnapshotOptions::default());
        Files { log, stores: Arc::new(stores), before_erase: state.before_erase.clone() }
    });
    start(env, state, run, parts, files).await
}

/// Starts a node whose files are open.
async fn start<S: Subject>(
    env: &Environment,
    state: &NodeState<S>,
    run: u64,
    parts: Parts,
    files: Option<Files>,
) -> Result<Replica<S>, StartError> {
    let (build, log) = (*lock(&state.build), parts.log.clone());
    let newest = build.newest::<<S::Load as Workload>::Machine>();
    let replica = service::Replica { node: state.id, run, model: model::<S>(), newest };
    state.was_newer.fetch_or(build == Build::Newer, Ordering::Relaxed);
    let service = S::service(Wrapper::new(env.checker.clone(), replica), build);
    let hosting = env
        .groups
        .zip(files.as_ref())
        .map(|(groups, files)| hosting::<S>(groups, files, &env.checker, replica, build));
    let (runner, hosting) = match (&env.feeds, hosting) {
        (Some(feeds), Some(mut hosting)) => {
            hosting.definitions.extend(feeds.targets.iter().map(|(definition, _)| definition.clone()));
            let plan = feeds.plan(state.id);
            plan.check_on_node(&hosting.definitions)?;
            let (runner, hosting) = plan.prepare(&parts, hosting);
            (Some(runner), hosting)
        }
        (_, hosting) => (None, hosting),
    };
    let extras = runner.as_ref().map(|runner| runner.extras()).unwrap_or_default();
    let node =
        Node::open_with_extras(service, parts, options::<S>(env, state.id, run), hosting, extras).await?;
    let checker = env.checker.clone();
    node.replay_with(move || S::service(Wrapper::for_replay(checker.clone(), replica), build));
    runner.into_iter().for_each(|runner| runner.start(&node.access()));
    let host_node = Handle::current().get_node(madsim::plugin::node()).unwrap_or_else(|| {
        panic!("the task of node {} runs on no node", state.id);
    });
    let host: Arc<dyn Host> = Arc::new(move |task| drop(host_node.spawn(task)));
    env.network.register_on(&address(state.id), node.endpoint(), host);
    let replica = Replica { node, group: GROUP, log, files };
    *state.running() = Some(replica.clone());
    replica.node.join().await?;
    Ok(replica)
}
