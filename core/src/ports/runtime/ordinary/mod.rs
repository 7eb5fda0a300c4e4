//! The runtime for production: tokio, the system's clock, and one thread for each [`Worker`].
//!
//! No other module of this crate reads clocks or starts threads. If a test pauses tokio's clock, all of this follows ([`virtual_time`]).

mod pool;
mod raft;
mod spare;
#[cfg(target_os = "linux")]
pub(super) mod suspend;
mod turns;
mod virtual_time;

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::ops::Add;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use pool::WorkerPool;
pub use raft::Raft;
pub use spare::within_a_runtime;
pub use turns::after_turn;
pub use virtual_time::{is_virtual, wait_in_job};

/// A point in time. The clock never goes back. The value has no meaning outside this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(std::time::Instant);

impl Instant {
    /// The current time.
    pub fn now() -> Self {
        Instant(tokio::time::Instant::now().into_std())
    }

    /// The current time of the system, even in virtual time.
    fn real() -> Self {
        Instant(std::time::Instant::now())
    }

    /// The time from `self` until `later`. Zero if `later` is not after `self`.
    pub fn until(self, later: Instant) -> Duration {
        later.0.saturating_duration_since(self.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, duration: Duration) -> Instant {
        // If this type cannot represent the deadline, use a time in thirty years.
        const FAR: Duration = Duration::from_secs(1_000_000_000);
        Instant(self.0.checked_add(duration).unwrap_or_else(|| self.0 + FAR))
    }
}

/// A running task.
#[derive(Debug)]
pub struct Task(tokio::task::JoinHandle<()>);

impl Task {
    /// Ends the task at its next await.
    pub fn abort(&self) {
        self.0.abort();
    }

    /// Whether the task has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.is_finished()
    }

    /// Waits until the task has ended, for any reason.
    pub async fn ended(self) {
        // An error means that the task was aborted or has panicked. Either way the task has ended, and a panic has been printed already.
        let _ = self.0.await;
    }
}

pub(super) fn spawn<F>(future: F) -> Task
where
    F: Future<Output = ()> + Send + 'static,
{
    Task(within_a_runtime(|| raft::spawn(future)))
}

/// Remembers a runtime, so that code on any thread can start tasks there.
#[derive(Debug)]
pub(crate) struct Spawner(tokio::runtime::Handle);

impl Spawner {
    /// The runtime of the calling task.
    pub(crate) fn current() -> Self {
        Spawner(within_a_runtime(tokio::runtime::Handle::current))
    }

    /// Calls `start`. Its new tasks run in this runtime.
    pub(crate) fn within<T>(&self, start: impl FnOnce() -> T) -> T {
        let _entered = self.0.enter();
        start()
    }
}

pub(super) async fn sleep(duration: Duration) {
    within_a_runtime(|| tokio::time::sleep(duration)).await;
}

pub(super) fn timeout<F: Future>(duration: Duration, future: F) -> tokio::time::Timeout<F> {
    within_a_runtime(|| tokio::time::timeout(duration, future))
}

pub(super) async fn yield_now() {
    tokio::task::yield_now().await;
}

pub(super) fn unix_time() -> u64 {
    let now = virtual_time::wall_clock().unwrap_or_else(SystemTime::now);
    let since = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// A value that changes with each tick of the system's coarse clock. `None` if the system has no such clock, and in virtual time.
#[inline]
pub(super) fn coarse_tick() -> Option<u64> {
    if virtual_time::wall_clock().is_some() {
        return None;
    }
    cfg_select! {
        target_os = "linux" => {
            let now = rustix::time::clock_gettime(rustix::time::ClockId::MonotonicCoarse);
            Some((now.tv_sec as u64) << 30 | now.tv_nsec as u64)
        }
        _ => { None }
    }
}

pub(super) fn memory_bytes() -> Option<u64> {
    use sysinfo::{Pid, ProcessRefreshKind, ProcessesToUpdate, System};
    let own = Pid::from_u32(std::process::id());
    let mut system = System::new().ok()?;
    system.refresh_memory();
    system.refresh_processes_specifics(
        ProcessesToUpdate::Some(&[own]),
        false,
        ProcessRefreshKind::nothing().without_tasks(),
    );
    let limit = system.process(own).and_then(|process| process.cgroup_limits());
    Some(limit.map_or(system.total_memory(), |limit| limit.total_memory)).filter(|bytes| *bytes > 0)
}

pub(super) fn random_u64() -> u64 {
    use openraft_rt::AsyncRuntime;
    use rand::Rng;
    Raft::thread_rng().next_u64()
}

pub(super) async fn blocking<T, F>(job: F) -> T
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    match within_a_runtime(|| tokio::task::spawn_blocking(job)).await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, so nobody will see the result of this future.
            Err(_) => std::future::pending().await,
        },
    }
}

type Job = Box<dyn FnOnce() + Send + 'static>;

/// Stack size of a [`Worker`] in bytes. Only the used part takes memory. The stack is larger than in release 0.1. So a replica can decode
/// everything that a replica of release 0.1 could decode.
const STACK_BYTES: usize = 64 << 20;

thread_local! {
    /// Whether this thread has a stack of [`STACK_BYTES`].
    static IS_DEEP: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn rest(duration: Duration) {
    if !wait_in_job(sleep(duration)) {
        thread::sleep(duration);
    }
}

pub(super) fn on_large_stack(job: &mut (dyn FnMut() + Send)) {
    let is_done = !IS_DEEP.get()
        && thread::scope(|scope| {
            // If the system cannot start a thread, this thread runs the job itself.
            let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, &mut *job);
            // Dropping the handle would detach the thread. `start_thread` says why that must not meet its end.
            thread
                .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .is_ok()
        });
    if !is_done {
        job();
    }
}

/// Starts a thread with a large stack.
fn start_thread(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let thread = thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES);
    // If a thread ends while it is being detached, glibc's `pthread_detach` reads its freed stack. A stack of this size
    // is unmapped at once, so the process would crash. The thread therefore stays until this function has returned.
    let (_starting, started) = std::sync::mpsc::channel::<()>();
    let run = move || {
        IS_DEEP.set(true);
        run();
        let _ = started.recv();
    };
    thread.spawn(run).map(drop)
}

/// Runs jobs in order, on a thread of its own or on the threads of a [`WorkerPool`]. Its own thread ends when the last handle is dropped
/// and the queue is empty.
#[derive(Clone)]
pub struct Worker(Threads);

#[derive(Clone)]
enum Threads {
    Own(mpsc::Sender<Job>),
    Shared(Arc<pool::JobQueue>),
    /// A task passes the jobs to another worker.
    Virtual(tokio::sync::mpsc::UnboundedSender<Job>),
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker").finish_non_exhaustive()
    }
}

impl Worker {
    /// Starts the thread.
    ///
    /// # Panics
    /// Panics if the system cannot start another thread.
    pub fn start(name: &str) -> Worker {
        Worker::try_start(name).expect("the system cannot start a thread for the state machine")
    }

    /// Starts the thread.
    ///
    /// # Errors
    /// Returns an error if the system cannot start another thread.
    pub fn try_start(name: &str) -> io::Result<Worker> {
        let (jobs, queue) = mpsc::channel::<Job>();
        start_thread(name, move || queue.into_iter().for_each(|job| job()))?;
        Ok(virtual_time::follow(Worker(Threads::Own(jobs))))
    }

    /// Queues a job. If a job panics, the worker ends and drops all later jobs.
    pub fn submit(&self, job: impl FnOnce() + Send + 'static) {
        match &self.0 {
            // An error means that the thread has ended after a panic. The job is then dropped, and code that waits for it notices that.
            Threads::Own(jobs) => _ = jobs.send(Box::new(job)),
            Threads::Shared(queue) => queue.submit(Box::new(job)),
            Threads::Virtual(jobs) => _ = jobs.send(Box::new(job)),
        }
    }
}
