//! Runs the leader's planning on the right thread, and measures how long a primary's service has been stuck.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::error::Stopped;
use crate::ports::runtime::lock;
use crate::ports::runtime::{self, Instant, Worker};
use crate::replica::stop::Stop;
use crate::service::Model;
use crate::service::panics::panic_text;
use crate::write::leader_state::{LeaderState, Plan};

const THREAD_NAME: &str = "lovebird-execute";

/// Maximum number of threads that a node abandons in requests that do not return. Each keeps a working copy of the state.
const ABANDONED_THREADS_MAX: usize = 4;

/// Makes a [`Plan`] for each batch. On a primary, planning runs the user's code. This code gets a separate thread.
pub(crate) struct Planner {
    /// `None` in the state machine model.
    executor: Option<Mutex<Executor>>,
    stop: Arc<Stop>,
    /// The term and the time of the first failed attempt to clone the service. `None` after a successful attempt.
    failed_clone: Mutex<Option<(u64, Instant)>>,
}

/// The thread on which a primary executes requests.
struct Executor {
    worker: Worker,
    timer: Arc<ExecutionTimer>,
    /// The timers of earlier threads that were still busy when their leadership ended.
    abandoned: Vec<Arc<ExecutionTimer>>,
}

/// The time at which a primary's service began the current request. `None` if the service is idle.
#[derive(Default)]
pub(crate) struct ExecutionTimer(Mutex<Option<Instant>>);

impl ExecutionTimer {
    fn since(&self) -> Option<Instant> {
        *lock(&self.0)
    }

    pub(super) fn begin(&self) {
        *lock(&self.0) = Some(Instant::now());
    }

    fn end(&self) {
        *lock(&self.0) = None;
    }
}

impl Planner {
    pub(crate) fn new(model: Model, stop: Arc<Stop>) -> Self {
        let start =
            || Executor { worker: Worker::start(THREAD_NAME), timer: Arc::default(), abandoned: Vec::new() };
        let executor = (model == Model::PrimaryBackup).then(start).map(Mutex::new);
        Planner { executor, stop, failed_clone: Mutex::default() }
    }

    /// The time since which the primary of `term` has been busy with one request, or has failed to clone its service.
    pub(crate) fn stuck_since(&self, term: u64) -> Option<Instant> {
        let failed_clone = lock(&self.failed_clone).filter(|(in_term, _)| *in_term == term);
        lock(self.executor.as_ref()?).timer.since().or(failed_clone.map(|(_, since)| since))
    }

    pub(crate) fn clone_failed(&self, term: u64) {
        let mut failed = lock(&self.failed_clone);
        if failed.is_none_or(|(in_term, _)| in_term != term) {
            *failed = Some((term, Instant::now()));
        }
    }

    pub(crate) fn clone_succeeded(&self) {
        *lock(&self.failed_clone) = None;
    }

    /// Starts a new thread if the current one is still busy at the end of a leadership. Otherwise, one request that never returns would
    /// block one primary after another, for good.
    pub(crate) fn abandon_request(&self) {
        let Some(mut executor) = self.executor.as_ref().map(lock) else { return };
        executor.abandoned.retain(|timer| timer.since().is_some());
        if executor.timer.since().is_none() {
            return;
        }
        if executor.abandoned.len() >= ABANDONED_THREADS_MAX {
            return crate::throttled!(
                error,
                "several requests have never returned, so this node cannot be the primary: restart it"
            );
        }
        match Worker::try_start(THREAD_NAME) {
            Ok(worker) => {
                let timer = std::mem::take(&mut executor.timer);
                executor.abandoned.push(timer);
                executor.worker = worker;
            }
            Err(error) => {
                crate::throttled!(warn, %error, "cannot replace the thread of a request that has not returned")
            }
        }
    }

    /// Calls `make` on the right thread, and returns its plan with the state. If a panic occurs outside the user's code, the node stops,
    /// and this function returns `None`.
    pub(crate) async fn plan(
        &self,
        mut state: LeaderState,
        make: impl FnOnce(&mut LeaderState, &ExecutionTimer) -> Plan + Send + 'static,
    ) -> Option<(LeaderState, Plan)> {
        let Some(executor) = &self.executor else {
            let plan = make(&mut state, &ExecutionTimer::default());
            return Some((state, plan));
        };
        let (done, planned) = oneshot::channel();
        let (worker, executing) = {
            let executor = lock(executor);
            (executor.worker.clone(), executor.timer.clone())
        };
        let stop = self.stop.clone();
        worker.submit(move || {
            let planned = catch_unwind(AssertUnwindSafe(|| {
                let plan = make(&mut state, &executing);
                (state, plan)
            }));
            executing.end();
            match planned {
                Ok(planned) => {
                    // An error means that the leadership has ended. The plan is then dropped, and its callers get the outcome `Unknown`.
                    runtime::end_job_with(move || drop(done.send(planned)));
                }
                Err(panic) => {
                    stop.set(Stopped::Internal(format!("cannot plan a batch: {}", panic_text(&*panic))));
                    resume_unwind(panic);
                }
            }
        });
        planned.await.ok()
    }
}
