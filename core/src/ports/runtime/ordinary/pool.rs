//! Threads that many [`Worker`]s share.
//!
//! The pool starts one thread for each core. A job may block its thread for long. So if a worker has waited for [`WAIT_MAX`], the pool
//! starts another thread. If all threads are blocked, the pool grows by half. At worst, each busy worker has a thread of its own. Idle
//! threads end.
//!
//! A wake costs more than a short job. So a busy pool wakes one thread for all jobs of a [turn](after_turn). A thread calls for help after
//! each [`HELP_INTERVAL`] of work. If it blocks, or the turn does not end, the watcher wakes the others.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::{Job, Threads, Worker, after_turn, rest, start_thread, virtual_time};
use crate::ports::runtime::{Instant, lock};

/// Longest time for which a worker waits for a thread, before the pool starts another one.
const WAIT_MAX: Duration = Duration::from_millis(4);

/// A thread that has worked for this time wakes another one, if workers still wait.
const HELP_INTERVAL: Duration = Duration::from_micros(300);

/// A thread ends after this time without work.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// Creates workers that share threads. A slow worker delays the others by a few milliseconds.
#[derive(Clone)]
pub struct WorkerPool(Arc<Pool>);

impl std::fmt::Debug for WorkerPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("WorkerPool").field(&self.0.name).finish()
    }
}

impl WorkerPool {
    /// Creates a pool whose threads have this name. It starts no thread before the first job.
    pub fn new(name: &'static str) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        WorkerPool(Arc::new(Pool { name, cores, state: Mutex::default(), has_work: Condvar::new() }))
    }

    /// Creates a worker.
    pub fn worker(&self) -> Worker {
        let queue = JobQueue { pool: self.0.clone(), state: Mutex::default() };
        virtual_time::follow(Worker(Threads::Shared(Arc::new(queue))))
    }
}

struct Pool {
    name: &'static str,
    cores: usize,
    state: Mutex<PoolState>,
    has_work: Condvar,
}

#[derive(Default)]
struct PoolState {
    /// The workers that wait for a thread, each with the time at which it began to wait.
    ready: VecDeque<(Instant, Arc<JobQueue>)>,
    threads: usize,
    /// Threads that have no job, including those that are starting.
    idle: usize,
    /// Number of jobs that have ended.
    finished: u64,
    /// Whether a thread runs [`Pool::watch`].
    is_watched: bool,
}

impl Pool {
    fn schedule(self: &Arc<Self>, queue: Arc<JobQueue>) {
        let mut state = lock(&self.state);
        state.ready.push_back((Instant::real(), queue));
        let (is_first, lacks_threads) = (state.ready.len() == 1, state.idle < state.ready.len());
        if lacks_threads && state.threads < self.cores {
            self.add_thread(&mut state);
        }
        if (lacks_threads || !is_first) && !state.is_watched {
            let pool = self.clone();
            // If the system refuses the thread, the next job tries again.
            state.is_watched = start_thread(self.name, move || pool.watch()).is_ok();
        }
        let is_watched = state.is_watched;
        drop(state);
        if !is_watched {
            self.has_work.notify_one();
        } else if is_first {
            let pool = self.clone();
            after_turn(move || pool.has_work.notify_one());
        }
    }

    fn add_thread(self: &Arc<Self>, state: &mut PoolState) {
        let pool = self.clone();
        match start_thread(self.name, move || pool.work()) {
            Ok(()) => (state.threads, state.idle) = (state.threads + 1, state.idle + 1),
            Err(error) => crate::throttled!(error, %error, "cannot start a thread for the state machines"),
        }
    }

    fn work(&self) {
        let (mut state, mut worked) = (lock(&self.state), Duration::ZERO);
        loop {
            let waited = self.has_work.wait_timeout_while(state, IDLE_MAX, |state| state.ready.is_empty());
            (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            state.idle -= 1;
            let Some((_, queue)) = state.ready.pop_front() else { return state.threads -= 1 };
            let others_wait = !state.ready.is_empty();
            drop(state);
            if !others_wait {
                worked = Duration::ZERO;
            } else if worked >= HELP_INTERVAL {
                worked = Duration::ZERO;
                self.has_work.notify_one();
            }
            let begun = Instant::real();
            let unfinished = queue.run_one();
            worked += begun.until(Instant::real());
            state = lock(&self.state);
            (state.idle, state.finished) = (state.idle + 1, state.finished + 1);
            state.ready.extend(unfinished.map(|queue| (Instant::real(), queue)));
        }
    }

    /// Wakes and adds threads while workers wait too long. Ends when no worker has waited for a while.
    fn watch(self: &Arc<Self>) {
        let (mut last_wait, mut finished) = (Instant::real(), 0);
        loop {
            rest(WAIT_MAX / 2);
            let (mut state, now) = (lock(&self.state), Instant::real());
            let is_blocked = std::mem::replace(&mut finished, state.finished) == state.finished;
            if state.ready.front().is_some_and(|(since, _)| since.until(now) >= WAIT_MAX / 2) {
                let wanted = if is_blocked && state.idle < state.threads { state.ready.len() } else { 1 };
                (0..wanted.min(state.idle)).for_each(|_| self.has_work.notify_one());
            }
            match state.ready.get(state.idle) {
                Some((since, _))
                    if since.until(now) >= WAIT_MAX && (state.idle < state.threads || state.threads == 0) =>
                {
                    let wanted = if is_blocked { state.threads / 2 } else { 1 };
                    (0..wanted.clamp(1, state.ready.len() - state.idle))
                        .for_each(|_| self.add_thread(&mut state));
                }
                Some(_) => {}
                None if state.ready.len() > 1 => {}
                None if state.ready.is_empty() && last_wait.until(now) > IDLE_MAX / 10 => {
                    return state.is_watched = false;
                }
                None => continue,
            }
            last_wait = now;
        }
    }
}

/// The jobs of one worker.
pub(super) struct JobQueue {
    pool: Arc<Pool>,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<Job>,
    /// Whether the worker waits for a thread, or runs on one.
    is_scheduled: bool,
    has_panicked: bool,
}

impl JobQueue {
    pub(super) fn submit(self: &Arc<Self>, job: Job) {
        let mut state = lock(&self.state);
        if state.has_panicked {
            return drop((state, job));
        }
        state.jobs.push_back(job);
        if !std::mem::replace(&mut state.is_scheduled, true) {
            drop(state);
            self.pool.schedule(self.clone());
        }
    }

    /// Runs the next job. Returns this queue if it has more jobs.
    fn run_one(self: Arc<Self>) -> Option<Arc<Self>> {
        let job = lock(&self.state).jobs.pop_front()?;
        let has_panicked = catch_unwind(AssertUnwindSafe(job)).is_err();
        let mut state = lock(&self.state);
        let dropped = if has_panicked { std::mem::take(&mut state.jobs) } else { VecDeque::new() };
        (state.has_panicked, state.is_scheduled) = (has_panicked, !state.jobs.is_empty());
        let has_more = state.is_scheduled;
        drop((state, dropped));
        has_more.then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    #[test]
    fn blocked_workers_do_not_stop_another_one() {
        let pool = WorkerPool::new("test");
        let gates: Vec<mpsc::Sender<()>> = (0..pool.0.cores + 8)
            .map(|_| {
                let (gate, closed) = mpsc::channel();
                pool.worker().submit(move || _ = closed.recv());
                gate
            })
            .collect();
        let (done, ran) = mpsc::channel();
        pool.worker().submit(move || done.send(()).unwrap());
        ran.recv_timeout(LONG).unwrap();
        drop(gates);
    }

    #[tokio::test]
    async fn jobs_that_wait_for_each_other_run_although_the_turn_never_ends() {
        let pool = WorkerPool::new("test");
        // Without a wake, a thread still finds the job after `IDLE_MAX`. So all rounds share one deadline.
        let deadline = Instant::real() + LONG;
        for _ in 0..50 {
            let (barrier, (done, ran)) = (Arc::new(std::sync::Barrier::new(4)), mpsc::channel());
            for (barrier, done) in vec![(barrier, done); 4] {
                pool.worker().submit(move || _ = done.send(barrier.wait()));
            }
            (0..4).for_each(|_| _ = ran.recv_timeout(Instant::real().until(deadline)).unwrap());
        }
    }

    #[test]
    fn each_worker_runs_its_jobs_in_order_and_ends_at_a_panic() {
        let pool = WorkerPool::new("test");
        let (broken, sound) = (pool.worker(), pool.worker());
        let (done, ran) = mpsc::channel();
        broken.submit(|| std::panic::resume_unwind(Box::new(())));
        for n in 0..1000 {
            let (wrong, right) = (done.clone(), done.clone());
            broken.submit(move || wrong.send(-1).unwrap());
            sound.submit(move || right.send(n).unwrap());
        }
        drop(done);
        assert!(ran.into_iter().eq(0..1000));
    }
}
