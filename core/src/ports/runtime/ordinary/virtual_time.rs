//! Lets nodes follow tokio's paused clock, for tests in virtual time.
//!
//! A paused clock jumps to the next timer whenever the runtime has no ready task. tokio knows nothing of a [`Worker`]'s thread, so a test
//! would time out while that thread still works. Therefore each worker gets a task that hands over one job at a time, and blocks the
//! runtime until the job has ended. A job thus takes no time, but keeps its thread and its large stack.
//!
//! A job can still wait for a timer or for the test: [`wait_in_job`] passes a future to the worker's task, and the runtime continues.
//!
//! Only tokio's feature `test-util` can pause a clock. Without a paused clock, this module costs one check for each new worker.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::OnceLock;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::{BoxFuture, FutureExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc::unbounded_channel;

use super::{Job, Threads, Worker};

/// A job that takes more real time than this waits for something that the blocked runtime would have to do.
const JOB_MAX: Duration = Duration::from_secs(120);

/// After this many jobs at one instant, a worker pauses. Otherwise a test that queries in a loop would keep the clock from moving, and
/// would wait for ever.
const JOBS_AT_ONE_INSTANT_MAX: u32 = 50;

/// Both clocks of the system, at the moment when this process first met a paused clock.
static ORIGIN: OnceLock<(Instant, SystemTime)> = OnceLock::new();

/// What a job waits for. The job continues when the sender is dropped.
type Wait = (BoxFuture<'static, ()>, mpsc::Sender<()>);

thread_local! {
    /// Leads to the task of the worker whose job runs on this thread.
    static WAITS: RefCell<Option<mpsc::Sender<Wait>>> = const { RefCell::new(None) };
}

/// Whether the clock of the current runtime is paused.
pub fn is_virtual() -> bool {
    // tokio does not tell. But only a paused clock stands still while the system's clock moves.
    let (before, real) = (tokio::time::Instant::now(), Instant::now());
    while Instant::now() == real {}
    let is_paused = tokio::time::Instant::now() == before;
    if is_paused {
        ORIGIN.get_or_init(|| (real, SystemTime::now()));
    }
    is_paused
}

/// The wall clock in virtual time. `None` in real time.
#[inline]
pub(super) fn wall_clock() -> Option<SystemTime> {
    let (origin, wall) = *ORIGIN.get().filter(|_| is_virtual())?;
    let now = tokio::time::Instant::now().into_std();
    Some(wall + now.saturating_duration_since(origin) - origin.saturating_duration_since(now))
}

/// In a job in virtual time, blocks the job's thread until `future` has ended, and lets time pass. Anywhere else, returns `false` at once.
pub fn wait_in_job(future: impl Future<Output = ()> + Send + 'static) -> bool {
    let Some(waits) = WAITS.with_borrow(Clone::clone) else { return false };
    let (resume, resumed) = mpsc::channel();
    // If the runtime has ended, `resume` is dropped, too.
    drop(waits.send((future.boxed(), resume)));
    let _ = resumed.recv();
    true
}

/// In virtual time, wraps `worker` so that the clock stands still during its jobs.
pub(super) fn follow(worker: Worker) -> Worker {
    if !is_virtual() {
        return worker;
    }
    let (jobs, mut queue) = unbounded_channel::<Job>();
    super::spawn(async move {
        let (mut instant, mut jobs_then) = (tokio::time::Instant::now(), 0);
        while let Some(job) = queue.recv().await {
            let now = tokio::time::Instant::now();
            (instant, jobs_then) = (now, if now == instant { jobs_then + 1 } else { 0 });
            if jobs_then == JOBS_AT_ONE_INSTANT_MAX {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            run(&worker, job).await;
            tokio::task::yield_now().await;
        }
    });
    Worker(Threads::Virtual(jobs))
}

async fn run(worker: &Worker, job: Job) {
    let ((waits, waited), runtime) = (mpsc::channel(), Handle::current());
    worker.submit(move || {
        // Inside the runtime, the job reads the paused clock.
        let _entered = runtime.enter();
        WAITS.set(Some(waits));
        let outcome = catch_unwind(AssertUnwindSafe(job));
        WAITS.take();
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
    });
    loop {
        let wait = waited.recv_timeout(JOB_MAX);
        match wait {
            Ok((future, _resume)) => future.await,
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => panic!(
                "the service has blocked its thread for {JOB_MAX:?}. In virtual time, nothing else runs during a call of \
                 the service. If the service waits for the test, remove `start_paused = true` from the test"
            ),
        }
    }
}
