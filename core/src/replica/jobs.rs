//! Runs jobs on the state machine, one at a time: on the replica's thread, or *in place*, which means in the caller's task.
//!
//! A job in place saves two thread wake-ups, but blocks a thread of the runtime. So a job runs in place only if all of these hold:
//!
//! - The program has allowed it.
//! - The job is small.
//! - No other job runs or waits.
//! - No small job has been slow lately.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;

use super::{AppliedState, Replica, or_halt};
use crate::error::Stopped;
use crate::ports::runtime::{self, Instant, lock};
use crate::replica::stop::Stop;
use crate::service::machine::Machine;
use crate::service::panics::panic_text;

/// A small job has at most this number of commands or queries, and this number of bytes.
const SMALL_ITEMS_MAX: u64 = 1024;
const SMALL_BYTES_MAX: u64 = 256 << 10;

/// A small job is slow if it takes this long.
const SLOW: Duration = Duration::from_millis(1);

/// After a slow job, no job runs in place for this many times its duration. So slow jobs take at most a twentieth of a runtime thread.
const BAN_FACTOR: u32 = 20;

/// Longest time for which a slow job prevents jobs in place. A job may have been slow only because the process was paused.
const BAN_MAX: Duration = Duration::from_secs(60);

/// Says whether a job is small enough to run in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobSize {
    Small,
    Large,
}

impl JobSize {
    pub(crate) fn of(items: u64, bytes: u64) -> JobSize {
        if items <= SMALL_ITEMS_MAX && bytes <= SMALL_BYTES_MAX { JobSize::Small } else { JobSize::Large }
    }
}

/// Decides whether a small job may run in place now.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// `None` if the program has not allowed jobs in place.
    allowed_from: Mutex<Option<Instant>>,
    /// Number of jobs that wait for the replica's thread.
    queued: AtomicUsize,
    /// Number of jobs that the replica's thread has begun.
    begun: AtomicUsize,
}

impl Placement {
    pub(super) fn allows(&self) -> bool {
        self.queued.load(Ordering::SeqCst) == 0
            && lock(&self.allowed_from).is_some_and(|from| from <= Instant::now())
    }

    /// Called at the end of each small job, wherever it ran. So a service that stays slow stays on the replica's thread.
    fn observe(&self, begun: Instant) {
        let now = Instant::now();
        let took = begun.until(now);
        if took >= SLOW
            && let Some(from) = &mut *lock(&self.allowed_from)
        {
            *from = (now + (took * BAN_FACTOR).min(BAN_MAX)).max(*from);
        }
    }
}

impl Replica {
    /// Lets small jobs run in place.
    pub(crate) fn allow_in_place(&self) {
        *lock(&self.applying.placement.allowed_from) = Some(Instant::now());
    }

    /// Runs `job` with the state machine, whose store has committed all applied records. A panic in `job` stops the node.
    pub(super) fn run<T, F>(&self, size: JobSize, job: F) -> impl Future<Output = Result<T, Stopped>>
    where
        T: Send + 'static,
        F: FnOnce(&mut Box<dyn Machine>, &AppliedState) -> T + Send + 'static,
    {
        self.run_in_transaction(size, |machine, applying| {
            or_halt(applying.commit_postponed(machine.as_mut()));
            job(machine, applying)
        })
    }

    /// Like [`Replica::run`], but a store's transaction may be open. Only applying records needs this.
    pub(super) async fn run_in_transaction<T, F>(&self, size: JobSize, job: F) -> Result<T, Stopped>
    where
        T: Send + 'static,
        F: FnOnce(&mut Box<dyn Machine>, &AppliedState) -> T + Send + 'static,
    {
        let stopped = || self.stop.get().unwrap_or(Stopped::Shutdown);
        if size == JobSize::Small
            && self.applying.placement.allows()
            && let Ok(machine) = self.applying.machine.try_lock()
            && lock(&self.applying.undo).is_none()
        {
            crate::sometimes!("a job of the state machine runs in place");
            let outcome =
                catch_unwind(AssertUnwindSafe(|| execute(machine, &self.applying, &self.stop, size, job)));
            return outcome.ok().flatten().ok_or_else(stopped);
        }
        let (done, result) = oneshot::channel();
        let (applying, stop) = (self.applying.clone(), self.stop.clone());
        applying.placement.queued.fetch_add(1, Ordering::SeqCst);
        self.submit(move || {
            // If an earlier job panicked, the lock is poisoned. The state may then be half-changed and must not be used.
            let Ok(machine) = applying.machine.lock() else { return };
            applying.placement.queued.fetch_sub(1, Ordering::SeqCst);
            applying.placement.begun.fetch_add(1, Ordering::SeqCst);
            if let Some(value) = execute(machine, &applying, &stop, size, job) {
                // An error means that the caller no longer waits.
                runtime::end_job_with(move || drop(done.send(value)));
            }
        });
        result.await.map_err(|_| stopped())
    }

    /// Whether one job occupies the state machine for the whole of `patience`. A long queue of jobs does not count.
    pub(crate) async fn is_blocked(&self, patience: Duration) -> bool {
        let begun = || self.applying.placement.begun.load(Ordering::SeqCst);
        let before = begun();
        runtime::timeout(patience, self.run(JobSize::Large, |_, _| ())).await.is_err() && begun() == before
    }

    /// Queues a job for the replica's thread. Drops the job if the replica has ended.
    pub(super) fn submit(&self, job: impl FnOnce() + Send + 'static) {
        if let Some(worker) = &*lock(&self.worker) {
            worker.submit(job);
        }
    }
}

/// Runs a job. Returns `None` if the replica has ended. If the job panics, stops the node and passes the panic on.
fn execute<T>(
    mut held: MutexGuard<'_, Option<Box<dyn Machine>>>,
    applying: &AppliedState,
    stop: &Stop,
    size: JobSize,
    job: impl FnOnce(&mut Box<dyn Machine>, &AppliedState) -> T,
) -> Option<T> {
    let (machine, begun) = (held.as_mut()?, Instant::now());
    let work = || {
        applying.undo_in_memory(machine);
        job(machine, applying)
    };
    let value =
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            let reason = panic.downcast_ref::<Stopped>().cloned();
            stop.set(reason.unwrap_or_else(|| {
                Stopped::Internal(format!("cannot apply the log: {}", panic_text(&*panic)))
            }));
            // This panic poisons the lock, so that no later job uses the state.
            resume_unwind(panic)
        });
    if size == JobSize::Small {
        applying.placement.observe(begun);
    }
    Some(value)
}
