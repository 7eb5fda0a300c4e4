//! Time, tasks and randomness. All code of this crate gets time, tasks and random numbers from this module.
//!
//! So the simulator can replace everything that is not deterministic. The normal build uses tokio, and one thread for each state machine.
//! The build with `--cfg madsim` uses virtual time and seeded random numbers. The runtime is chosen at compile time. So other code needs no
//! type parameter for the runtime.

mod join;
mod patience;
mod signal;
mod sync;
mod time_limit;
mod waiters;
#[doc(hidden)]
pub mod watch;
pub mod trace;
#[cfg(not(madsim))]
mod ordinary;
#[cfg(madsim)]
mod simulated;

#[cfg(not(madsim))]
use ordinary as chosen;
#[cfg(madsim)]
use simulated as chosen;

use std::any::Any;
use std::future::Future;
use std::time::Duration;

use thiserror::Error;

pub(crate) use chosen::Spawner;
pub use chosen::{Instant, Task, Worker, WorkerPool};
#[doc(hidden)]
pub use join::{join_all, try_join_all};
pub(crate) use patience::{Patience, Reading};
pub(crate) use signal::Signal;
pub(crate) use sync::lock;
pub(crate) use time_limit::TimeLimit;
// The runtime for openraft. It is public only because test suites check it.
#[doc(hidden)]
pub use chosen::Raft;
#[cfg(not(madsim))]
#[doc(hidden)]
pub use ordinary::{after_turn, is_virtual, wait_in_job, within_a_runtime};
#[cfg(madsim)]
pub use simulated::{Clocks, Simulation, work};

/// The error of a future that has timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("timed out")]
pub struct Elapsed;

/// Starts a task. The task continues even if the returned [`Task`] is dropped. [`Task::abort`] ends the task.
pub fn spawn<F>(future: F) -> Task
where
    F: Future<Output = ()> + Send + 'static,
{
    chosen::spawn(future)
}

/// Waits for `duration`.
pub async fn sleep(duration: Duration) {
    chosen::sleep(duration).await;
}

/// Waits for a future, but for at most `duration`. After that time, drops the future.
pub async fn timeout<F: Future>(duration: Duration, future: F) -> Result<F::Output, Elapsed> {
    match chosen::timeout(duration, future).await {
        Ok(output) => Ok(output),
        Err(_) => Err(Elapsed),
    }
}

/// Lets other ready tasks run first.
pub async fn yield_now() {
    chosen::yield_now().await;
}

/// Lets other tasks run if this task has done much work without a pause.
pub(crate) async fn yield_if_busy() {
    #[cfg(not(madsim))]
    tokio::task::coop::consume_budget().await;
}

/// Nanoseconds since the Unix epoch, by this node's clock. That clock may be wrong and may jump.
pub fn unix_time() -> u64 {
    chosen::unix_time()
}

/// Whether [`time_suspended`] sees each suspend. A simulated machine has none.
pub(crate) const SEES_SUSPENDS: bool = cfg!(any(target_os = "linux", madsim));

/// Grows by the time for which the machine is suspended. [`Instant`] skips that time. Works only on Linux.
pub(crate) fn time_suspended() -> Duration {
    cfg_select! {
        all(target_os = "linux", not(madsim)) => { ordinary::suspend::time_suspended() }
        _ => { Duration::ZERO }
    }
}

/// The memory that this process may use: that of its machine, or the limit of its container or service. `None` if the process may
/// not read that.
pub(crate) fn memory_bytes() -> Option<u64> {
    cfg_select! {
        madsim => { None }
        _ => { ordinary::memory_bytes() }
    }
}

/// A random number. Do not use it for secrets.
pub fn random_u64() -> u64 {
    chosen::random_u64()
}

/// Blocks the thread of a [`Worker`] for `duration`. In a simulation, this does nothing.
#[doc(hidden)]
pub fn rest(duration: Duration) {
    chosen::rest(duration);
}

/// Takes the last step of a [`Worker`]'s job, such as handing over its result. In a simulation, that step waits until the time that the job
/// has taken has passed for the tasks, too.
pub(crate) fn end_job_with(step: impl FnOnce() + Send + 'static) {
    cfg_select! {
        madsim => { chosen::end_job_with(step); }
        _ => { step(); }
    }
}

/// Whether tasks run while a [`Worker`] is in a job. In a simulation and in virtual time, a job must not wait for a task.
pub(crate) fn jobs_run_beside_tasks() -> bool {
    cfg_select! {
        madsim => { false }
        _ => { !is_virtual() }
    }
}

/// Makes the thread of a [`Worker`] give way to the other threads, for good. Works only on Linux.
pub(crate) fn give_way() {
    // In virtual time, the whole test waits for this thread.
    #[cfg(all(target_os = "linux", not(madsim)))]
    if !is_virtual() {
        /// With this value, a busy thread gets about a tenth of a core that an ordinary thread needs, too.
        const NICE: i32 = 10;
        // On Linux, each thread has a priority of its own. An error means that the priority is even lower.
        let _ = rustix::process::setpriority_process(None, NICE);
    }
}

/// Runs `job` on a stack as large as that of a [`Worker`]. Blocks this thread until the job has ended.
pub(crate) fn on_large_stack(job: &mut (dyn FnMut() + Send)) {
    chosen::on_large_stack(job);
}

/// Runs a job that may wait for a disk. The job runs on a separate thread, so it does not block other tasks.
///
/// # Panics
/// If `job` panics.
pub async fn blocking<T, F>(job: F) -> T
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    // The job and its result are boxed, so that the code of a task is compiled once, and not for each job.
    let job: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(move || Box::new(job()));
    *chosen::blocking(job).await.downcast().expect("the job returns a `T`")
}
