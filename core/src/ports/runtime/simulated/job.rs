//! Jobs that take time.
//!
//! A job is a function, so true time stands still while it runs. Instead, the job runs ahead: after [`work`], its own readings of the
//! clock are later than those of its node's tasks. Its worker then waits until the node's clock has caught up.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::sleep::Sleep;

pub(super) type Job = Box<dyn FnOnce() + Send + 'static>;

#[derive(Default)]
struct Running {
    /// How far the job is ahead of its node's clock.
    lead: Duration,
    /// What must happen only when that time has passed.
    last_steps: Vec<Job>,
}

thread_local! {
    /// `None` outside the job of a worker.
    static RUNNING: RefCell<Option<Running>> = const { RefCell::new(None) };
}

/// Lets the current job of a [`Worker`](super::Worker) take `duration` longer. All other tasks and workers go on meanwhile. Outside such a
/// job, it does nothing.
pub fn work(duration: Duration) {
    RUNNING.with_borrow_mut(|running| {
        if let Some(running) = running {
            running.lead += duration;
        }
    });
}

/// The time that the current job has taken so far.
pub(super) fn lead() -> Duration {
    RUNNING.with_borrow(|running| running.as_ref().map_or(Duration::ZERO, |running| running.lead))
}

pub(in crate::ports::runtime) fn end_job_with(step: impl FnOnce() + Send + 'static) {
    if lead().is_zero() {
        return step();
    }
    RUNNING.with_borrow_mut(|running| {
        running.as_mut().expect("only a job has a lead").last_steps.push(Box::new(step));
    });
}

/// Runs a job, and waits for as long as it has worked. Returns `false` if it has panicked.
pub(super) async fn run(job: Job) -> bool {
    RUNNING.set(Some(Running::default()));
    let has_returned = catch_unwind(AssertUnwindSafe(job)).is_ok();
    let Running { lead, last_steps } = RUNNING.take().expect("jobs do not nest");
    if !lead.is_zero() {
        Sleep::new(lead).await;
    }
    for step in last_steps {
        step();
    }
    has_returned
}
