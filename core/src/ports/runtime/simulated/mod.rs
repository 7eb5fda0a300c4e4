//! The runtime for simulation: madsim's tasks and virtual time. Each node has its own clock and its own random numbers.
//!
//! One seed decides everything: the order of ready tasks, all random numbers, and when a clock drifts. Virtual time does not advance while
//! a task runs. When no task is ready, time jumps to the next timer. So a simulated hour takes only a moment.
//!
//! - A [`Simulation`] is one run. All functions of this module work only inside [`Simulation::block_on`]. They act for the node whose task
//!   calls them.
//! - [`Clocks`] makes nodes' clocks run fast or slow ([`node`]).
//! - The simulation starts no threads. A [`Worker`] is a task of its node. It runs its jobs in order, and lets other tasks run between two
//!   jobs. [`blocking`] starts a task, too. Both kinds of task continue if their caller is dropped, in the same way as a thread. They end
//!   when their node ends. A worker's job takes no time, unless it calls [`work`].
//! - A panic in a task ends the whole run on purpose: the run's seed then replays the panic. A panic in a job ends only the worker, because
//!   a node must be able to handle a state machine that panics.
//!
//! Some things are not deterministic even in madsim, so callers must avoid them: `select!` without `biased`, tokio's watch channel with
//! several waiters, and rand's thread-local generator. [`yield_now`] lets only *some* ready tasks run, in an order that the seed chooses.
//! If code needs another task to run, it must wait for that task's result.

mod instant;
mod job;
mod node;
mod raft;
mod simulation;
mod sleep;
mod task;

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use super::Elapsed;

pub use instant::Instant;
pub(super) use job::end_job_with;
pub use job::work;
pub use node::Clocks;
pub use raft::Raft;
pub use simulation::Simulation;
pub use task::{Task, Worker, WorkerPool};

pub(super) fn spawn<F>(future: F) -> Task
where
    F: Future<Output = ()> + Send + 'static,
{
    Task::start(future)
}

/// Stands for the runtime. A simulation has only one, and new tasks belong to the calling node.
#[derive(Debug)]
pub(crate) struct Spawner;

impl Spawner {
    pub(crate) fn current() -> Self {
        Spawner
    }

    pub(crate) fn within<T>(&self, start: impl FnOnce() -> T) -> T {
        start()
    }
}

pub(super) async fn sleep(duration: Duration) {
    sleep::Sleep::new(duration).await;
}

pub(super) fn timeout<F: Future>(
    duration: Duration,
    future: F,
) -> impl Future<Output = Result<F::Output, Elapsed>> {
    sleep::Timeout::new(future, sleep::Sleep::new(duration))
}

pub(super) async fn yield_now() {
    YieldOnce { has_yielded: false }.await;
}

pub(super) fn rest(_: Duration) {}

pub(super) fn unix_time() -> u64 {
    node::current().unix_time()
}

pub(super) fn coarse_tick() -> Option<u64> {
    None
}

pub(super) fn random_u64() -> u64 {
    node::current().random_u64()
}

pub(super) fn on_large_stack(job: &mut (dyn FnMut() + Send)) {
    job();
}

pub(super) async fn blocking<T, F>(job: F) -> T
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    match task::spawn_job(job).await {
        Some(Ok(value)) => value,
        Some(Err(panic)) => std::panic::resume_unwind(panic),
        // The node was killed, and so was the task that waits for this result.
        None => std::future::pending().await,
    }
}

/// A future that is pending at its first poll and ready at its second poll.
struct YieldOnce {
    has_yielded: bool,
}

impl Future for YieldOnce {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.has_yielded {
            return Poll::Ready(());
        }
        self.has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }
}
