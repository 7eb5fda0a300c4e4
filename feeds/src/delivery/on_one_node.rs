//! Runs a task on the node that leads a group, once for each term. A trial runs none, because a task may reach other systems.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::Turn;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;

use crate::delivery::board::Board;
use crate::delivery::isolation::panic_text;
use crate::delivery::place::Place;
use crate::delivery::runner::{AbortOnDrop, POLL_INTERVAL, Plugin};

const PAUSE_AFTER_PANIC: Duration = Duration::from_secs(1);

pub(crate) type Work = Arc<dyn Fn(u64) -> BoxFuture<'static, ()> + Send + Sync>;

/// A task for the leader of each group of a name.
#[derive(Clone)]
pub(crate) struct LeaderTask {
    pub(crate) name: String,
    pub(crate) work: LeaderWork,
}

type LeaderWork = Arc<dyn Fn(&Turn) -> BoxFuture<'static, ()> + Send + Sync>;

/// The tasks that a program has declared.
#[derive(Clone, Default)]
pub(crate) struct OnOneNode {
    /// These get only a fencing token, and also end if the first group loses its majority.
    pub(crate) works: Vec<Work>,
    pub(crate) leader_tasks: Vec<LeaderTask>,
}

#[async_trait::async_trait]
impl Plugin for OnOneNode {
    async fn run(&self, place: &Arc<Place>, _: &Arc<Board>) {
        let Some(node) = place.node() else { return };
        let works = self.works.iter().map(|work| supervise(node.clone(), work.clone()).boxed());
        let leader_tasks = self.leader_tasks.iter().map(|task| task.supervise(node, place).boxed());
        let all: Vec<BoxFuture<'_, ()>> = works.chain(leader_tasks).collect();
        runtime::join_all(all).await;
    }
}

impl LeaderTask {
    async fn supervise(&self, node: &NodeAccess, place: &Place) {
        let mut running: Vec<Option<(u64, AbortOnDrop)>> = Vec::new();
        loop {
            let groups = place.ids(&self.name).unwrap_or_default();
            running.resize_with(groups.len(), || None);
            for ((shard, group), running) in (0..).zip(groups).zip(&mut running) {
                follow(running, node.term_as_leader(group).filter(|_| !node.is_trial()), |term| {
                    lead(node.clone(), group, shard, term, self.work.clone()).boxed()
                });
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn lead(node: NodeAccess, group: GroupId, shard: u32, term: u64, work: LeaderWork) {
    loop {
        let turn = if node.lacks_quorum(group) { None } else { node.begin_turn(group, shard, term).await };
        let Some(turn) = turn else {
            runtime::sleep(POLL_INTERVAL).await;
            continue;
        };
        let run = async {
            if !panics("on_leader", &|| work(&turn)).await {
                // The task may have passed its handle on to other tasks.
                std::future::pending::<()>().await;
            }
        };
        // Without a quorum, this node would not learn of its successor, whose task may run already.
        let outage = async {
            while !node.lacks_quorum(group) {
                runtime::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = outage => {}
            () = run => {}
        }
        // The next run has the same term, so the fence does not protect it from the commands of this one.
        turn.settle(POLL_INTERVAL).await;
    }
}

pub(crate) async fn supervise(node: NodeAccess, work: Work) {
    let mut running = None;
    loop {
        follow(&mut running, node.leading_term().filter(|_| !node.is_trial()), |term| {
            let work = work.clone();
            async move { while panics("on_one_node", &|| work(term)).await {} }.boxed()
        });
        runtime::sleep(POLL_INTERVAL).await;
    }
}

/// Ends the task of another term, and starts that of this one.
fn follow(
    running: &mut Option<(u64, AbortOnDrop)>,
    term: Option<u64>,
    task: impl FnOnce(u64) -> BoxFuture<'static, ()>,
) {
    if term != running.as_ref().map(|(term, _)| *term) {
        *running = None;
        *running = term.map(|term| (term, AbortOnDrop(runtime::spawn(task(term)))));
    }
}

/// Runs a task once. If it panics, pauses and returns `true`.
async fn panics(method: &str, work: &(dyn Fn() -> BoxFuture<'static, ()> + Sync)) -> bool {
    let Err(panic) = AssertUnwindSafe(async { work().await }).catch_unwind().await else { return false };
    tracing::error!("the task of `{method}` has panicked, and starts again: {}", panic_text(&*panic));
    drop(panic);
    runtime::sleep(PAUSE_AFTER_PANIC).await;
    true
}
