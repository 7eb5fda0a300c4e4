//! One run of a node, from its start to its end.

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{Either, select};
use lovebird_core::error::{StartError, Stopped};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::{Node, Options, Parts};
use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;
use lovebird_storage::log::Prepare;
use lovebird_storage::{
    DataDirectory, Expected, Log, LogOptions, Origin, SnapshotDirectory, SnapshotOptions,
};
use lovebird_transport::Host;
use madsim::runtime::Handle;
use tokio::sync::Notify;

use super::{NodeState, Replica, Setting, address, lock};
use crate::check::Invariant;
use crate::cluster::sync_latency::take_turns;
use crate::plan::Chance;
use crate::service::{self, Build, Subject, Watched};
use crate::trace::Turn;

const GROUP: u32 = 0;

/// Time limit for the shutdown of a node. This time is long enough even if the node transfers its leadership, its state machine is busy and
/// its disk is slow.
const END: Duration = Duration::from_secs(20);

/// The model of the service: state machine or primary-backup.
const fn model<S: Subject>() -> lovebird_core::service::Model {
    <S::Service as Service>::MODEL
}

/// Creates options with small limits. So even a run of a few seconds has elections, new segments, snapshots and purges. Users may change a
/// node's configuration when they restart the node. So later starts of a simulated node may also get other options.
fn options(seed: u64, node: u64, life: u64) -> Options {
    let mut chance = Chance::new(seed, 1_000_000 * node + life);
    let usual = life == 1 || chance.half();
    let (snapshot_records, keep_records) =
        if usual { (150, 40) } else { (chance.between(20, 400), chance.below(100)) };
    Options {
        snapshot_records,
        keep_records,
        heartbeat: Duration::from_millis(50),
        election: Duration::from_millis(250),
        ..Options::default()
    }
}

/// The process of a node. The process can start the node several times, one run after the other.
pub(super) async fn live<S: Subject>(setting: Arc<Setting>, state: Arc<NodeState<S>>) {
    while let Some(replica) = live_once(&setting, &state).await {
        shut_down(&setting, &state, replica).await;
    }
    state.ended.store(true, Ordering::Relaxed);
    // If this task ended, madsim would end the node. But only the plan may end a node, so this task waits forever.
    std::future::pending::<()>().await;
}

/// Runs a node. Returns `None` after the node has stopped by itself. Returns the running node if it must shut down and start again in the
/// same process.
async fn live_once<S: Subject>(setting: &Arc<Setting>, state: &Arc<NodeState<S>>) -> Option<Replica<S>> {
    let id = state.id;
    let life = state.lives.fetch_add(1, Ordering::Relaxed) + 1;
    setting.checker.life(id, life, Turn::Starts, String::new);
    match open(setting, state, life).await {
        Ok(replica) => {
            setting.checker.life(id, life, Turn::Serves, String::new);
            let reason = match select(pin!(replica.node.stopped()), pin!(state.again.notified())).await {
                Either::Left((reason, _)) => Some(reason),
                Either::Right(_) => None,
            };
            let Some(reason) = reason else { return Some(replica) };
            setting.checker.life(id, life, Turn::Stopped, || reason.to_string());
            let removed = matches!(reason, Stopped::Removed(_) | Stopped::Refused(_));
            if !state.is_removed(removed) && !state.may_stop() && !state.is_outdated(&reason) {
                let sentence = format!("node {id} stopped by itself in run {life}: {reason}");
                setting.checker.violation(Invariant::Steadfast, sentence);
            }
        }
        Err(error) => {
            setting.checker.life(id, life, Turn::Refused, || error.to_string());
            let removed = matches!(error, StartError::Removed { .. });
            let outdated = matches!(&error, StartError::Stopped(reason) if state.is_outdated(reason));
            if !state.is_removed(removed) && !state.may_stop() && !outdated {
                let sentence = format!("node {id} refused to start run {life}: {error}");
                setting.checker.violation(Invariant::Steadfast, sentence);
            }
            // The node refused to start. The `lovebird` crate shuts down such a node in the same way.
            let refused = state.running().take();
            if let Some(refused) = refused {
                setting.network.unregister(&address(id));
                refused.node.abort().await;
            }
        }
    }
    None
}

/// Shuts down a node, but does not end its process. Keeps one handle to the node for some time. The handle is dropped at a random time
/// during the next run of the node.
async fn shut_down<S: Subject>(setting: &Setting, state: &NodeState<S>, replica: Replica<S>) {
    let (id, life) = (state.id, state.life());
    let mut chance = Chance::new(setting.seed, 3_000_000 * id + life);
    // No other task may use the node during the shutdown, so the node is removed from the shared state. `_running` is dropped at the end of
    // this function.
    let _running = state.running().take();
    let end = async {
        match chance.half() {
            true => replica.node.shutdown().await,
            false => replica.node.abort().await,
        }
    };
    if runtime::timeout(END, end).await.is_err() {
        let sentence = format!("node {id}, run {life}, has not shut down within {END:?}");
        setting.checker.violation(Invariant::Liveness, sentence);
    }
    setting.network.unregister(&address(id));
    setting.checker.life(id, life, Turn::Killed, || "shut down, to start again in this process".to_owned());
    let held = Duration::from_millis(chance.below(600));
    runtime::spawn(async move {
        runtime::sleep(held).await;
        drop(replica);
    });
}

/// Returns the incarnation number for a new disk.
fn incarnation<S: Subject>(state: &NodeState<S>) -> u64 {
    let (random, former) = (runtime::random_u64(), state.former.load(Ordering::Relaxed));
    if planted::is(Bug::ReuseLife) && former > 0 { former } else { random }
}

/// The members in the configuration of a node. The configuration of an initial member contains all initial members. The configuration of a
/// node that joins later contains only this node.
fn members<S: Subject>(setting: &Setting, state: &NodeState<S>) -> BTreeMap<u64, String> {
    if setting.members.contains_key(&state.id) && *lock(&state.if_empty) != IfEmpty::Wait {
        return setting.members.clone();
    }
    BTreeMap::from([(state.id, address(state.id))])
}

/// The `if_empty` option of a node. If a member has lost its disk, its first start on the new disk needs `Replace`. After this start, the
/// log is not empty any more. So for later starts, the operator may keep this option or remove it.
fn if_empty<S: Subject>(state: &NodeState<S>, seed: u64, life: u64, is_empty: bool) -> IfEmpty {
    match *lock(&state.if_empty) {
        IfEmpty::Replace if !is_empty && Chance::new(seed, 2_000_000 * state.id + life).half() => {
            IfEmpty::Form
        }
        if_empty => if_empty,
    }
}

/// Checks that a node never returns to a lower term.
fn check_vote<S: Subject>(setting: &Setting, state: &NodeState<S>, term: u64) {
    let seen = state.term.load(Ordering::Relaxed);
    if term < seen && !state.lost.load(Ordering::Relaxed) {
        let sentence = format!("node {} was in term {seen}, but its disk says term {term}", state.id);
        setting.checker.violation(Invariant::VoteIsKept, sentence);
    }
}

/// Opens and starts a node, in the same way as the `lovebird` crate.
async fn open<S: Subject>(
    setting: &Setting,
    state: &NodeState<S>,
    life: u64,
) -> Result<Replica<S>, StartError> {
    let own = address(state.id);
    let path = Path::new("/data");
    let disk = state.node_disk();
    let expected = Expected {
        cluster_name: "simulated".to_owned(),
        node: state.id,
        origin: Origin::Initial(setting.members.keys().copied().collect()),
        model: model::<S>(),
    };
    let mut directory = DataDirectory::open(disk.clone(), path, &expected, incarnation(state))?;
    state.incarnation.store(directory.identity().id.incarnation, Ordering::Relaxed);
    let log_options = LogOptions {
        segment_bytes: 64 << 10,
        cache_bytes: 16 << 10,
        missing: directory.missing_log(),
        prepare: Prepare::Reserve,
        ..LogOptions::default()
    };
    let work = Arc::new(Notify::new());
    let more = work.clone();
    let opened = Log::open_in_turns(disk.clone(), &path.join("log"), &log_options, move || more.notify_one());
    let (log, turns) = opened.map_err(StartError::Storage)?;
    runtime::spawn(take_turns(turns, work, state.sync_latency.clone()));
    let snapshots = SnapshotDirectory::open(disk, &path.join("snapshots"), GROUP, SnapshotOptions::default())
        .map_err(StartError::Storage)?;
    directory.count_start()?;
    let group = log.group(GROUP);
    check_vote(setting, state, group.state().vote.map_or(0, |vote| vote.term));
    let parts = Parts {
        identity: directory.identity().clone(),
        group: GROUP,
        members: members(setting, state),
        contacts: setting.contacts.iter().filter(|id| **id != state.id).map(|id| address(*id)).collect(),
        if_empty: if_empty(state, setting.seed, life, group.state().last.is_none()),
        log: group.clone(),
        snapshots,
        metadata: Arc::new(directory.metadata()),
        transport: Arc::new(setting.network.transport(&own)),
        guard: Box::new(directory),
    };
    let replica = service::Replica { node: state.id, life, model: model::<S>() };
    let build = *lock(&state.build);
    state.was_newer.fetch_or(build == Build::Newer, Ordering::Relaxed);
    let service = S::service(Watched::new(setting.checker.clone(), replica), build);
    let node = Node::open(service, parts, options(setting.seed, state.id, life)).await?;
    let here = Handle::current().get_node(madsim::plugin::node()).unwrap_or_else(|| {
        panic!("the task of node {} runs on no node", state.id);
    });
    let host: Arc<dyn Host> = Arc::new(move |task| drop(here.spawn(task)));
    setting.network.register_on(&own, node.endpoint(), host);
    let replica = Replica { node, log: group };
    *state.running() = Some(replica.clone());
    replica.node.join().await?;
    Ok(replica)
}
