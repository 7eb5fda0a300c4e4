//! Runs the replays of a node on a few threads. The threads give way to those that serve commands and queries.
//!
//! A job keeps its thread until it is done. Jobs that find no free thread wait in the order of their arrival, but not for ever.
//! A replay stays warm after its job, even if the caller has given up. So a retry continues where the last attempt ended.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::explorer::Explorer;
use super::jobs::Job;
use super::replay::{ReplayError, Source};
use crate::ports::budget::Account;
use crate::ports::runtime::{self, Instant, Signal, Worker, lock};

/// A replay and its thread end after one to two times this long without a job.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// A job waits this long for a thread. Then its caller should ask another node. With a short wait, a burst of queries would leave a replay
/// that is loading its snapshot, and start a new one on each node.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(15);

/// Limits on the replays of one node, for all its groups together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplayLimits {
    /// Number of replays that exist at the same time. By default 2. With 0, the node refuses all replays.
    pub count: usize,
    /// Size of the states of one replay, as a snapshot encodes them before compression. By default 1 GiB. A state usually takes several
    /// times as much in memory. The node refuses a replay of a larger state. A replay of a state of up to half this size keeps a second
    /// copy, with which it goes back quickly.
    pub state_bytes: u64,
}

crate::setters::setters!(ReplayLimits { with_count(count: usize), with_state_bytes(state_bytes: u64) });

impl Default for ReplayLimits {
    fn default() -> Self {
        ReplayLimits { count: 2, state_bytes: 1 << 30 }
    }
}

/// The threads for the replays of one node.
pub(crate) struct ReplayPool {
    pub(super) limits: ReplayLimits,
    turns: Arc<Semaphore>,
    /// The threads without a job, the longest idle first.
    idle: Mutex<Vec<Thread>>,
    /// Raised when a thread becomes idle.
    returns: Signal,
}

struct Thread {
    worker: Worker,
    explorer: Option<Explorer>,
    used: Instant,
}

/// Dropping a state may take long, so its own thread does it.
impl Drop for Thread {
    fn drop(&mut self) {
        let explorer = self.explorer.take();
        self.worker.submit(move || drop(explorer));
    }
}

/// A thread with a job. It travels with each slice of the job, so it counts as busy as long as the service's code runs.
struct Lease {
    pool: Arc<ReplayPool>,
    thread: Option<Thread>,
    _turn: OwnedSemaphorePermit,
    /// The connection's turn. A caller that gives up on a slow query must not get a second thread for its retry.
    _own_turn: Option<OwnedSemaphorePermit>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut idle = lock(&self.pool.idle);
        if let Some(mut thread) = self.thread.take().filter(|_| !self.pool.turns.is_closed()) {
            thread.used = Instant::now();
            idle.push(thread);
            self.pool.returns.raise();
        }
    }
}

/// The right to run jobs on one replay. Nobody else uses that replay until this value is dropped.
pub(crate) struct Seat {
    lease: Lease,
    worker: Worker,
    source: Arc<Source>,
}

impl Seat {
    /// Runs a job to its end. Calls `progress` with the replay's log index. If you drop the future, the job ends after its current slice.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        mut job: Job<T>,
        progress: impl Fn(u64),
    ) -> Result<(T, Seat), ReplayError> {
        let Seat { mut lease, worker, source } = self;
        while !lease.pool.turns.is_closed() {
            let ((done, ended), own_source) = (oneshot::channel(), source.clone());
            worker.submit(move || {
                let (bytes_max, thread) =
                    (lease.pool.limits.state_bytes, lease.thread.as_mut().expect("a lease has its thread"));
                let own =
                    thread.explorer.take().filter(|explorer| Arc::ptr_eq(&explorer.source, &own_source));
                let mut explorer = own.unwrap_or_else(|| Explorer::new(own_source, bytes_max));
                let (result, index) = (explorer.work(&mut job), explorer.index());
                thread.explorer = Some(explorer);
                // An error means that the caller has given up.
                let _ = done.send((lease, job, result, index));
            });
            let (result, index);
            (lease, job, result, index) =
                ended.await.map_err(|_| ReplayError::failed("the replay has panicked"))?;
            match result? {
                Some(result) => return Ok((result, Seat { lease, worker, source })),
                None => progress(index.unwrap_or(0)),
            }
        }
        Err(ReplayError::Interrupted)
    }
}

impl ReplayPool {
    pub(crate) fn new(limits: ReplayLimits) -> Self {
        let turns = Arc::new(Semaphore::new(limits.count.min(Semaphore::MAX_PERMITS)));
        ReplayPool { limits, turns, idle: Mutex::default(), returns: Signal::default() }
    }

    /// Waits for a thread whose replay is near the log index `near`, or for any other.
    pub(super) async fn enter(
        self: &Arc<Self>,
        source: Arc<Source>,
        account: &Account,
        near: u64,
    ) -> Result<Seat, ReplayError> {
        let leased = runtime::timeout(WAIT_MAX, self.lease(&source, account, near)).await;
        let (lease, worker) = leased.map_err(|_| ReplayError::Busy)??;
        Ok(Seat { lease, worker, source })
    }

    /// Waits until fewer jobs run than the limit allows.
    pub(super) async fn turn(&self) -> Result<OwnedSemaphorePermit, ReplayError> {
        if self.limits.count == 0 {
            return Err(ReplayError::failed("this node allows no replays: see `NodeBuilder::replays`"));
        }
        self.turns.clone().acquire_owned().await.map_err(|_| ReplayError::Interrupted)
    }

    /// Waits for a thread. Prefers the one whose replay is nearest to `near`, then a new one, then the longest idle.
    async fn lease(
        self: &Arc<Self>,
        source: &Arc<Source>,
        account: &Account,
        near: u64,
    ) -> Result<(Lease, Worker), ReplayError> {
        let own_turn = account.replay_turn().await;
        let turn = self.turn().await?;
        let distance = |thread: &Thread| {
            thread.explorer.as_ref().filter(|explorer| Arc::ptr_eq(&explorer.source, source))?.distance(near)
        };
        let mut idle = lock(&self.idle);
        let nearest = (0..idle.len()).filter_map(|place| Some((distance(&idle[place])?, place))).min();
        let is_full = idle.len() > self.turns.available_permits();
        let thread = match nearest.map(|(_, place)| place).or(is_full.then_some(0)) {
            Some(place) => idle.remove(place),
            None => {
                let worker = Worker::try_start("lovebird-replay")
                    .map_err(|error| ReplayError::caused("no thread can be started", error))?;
                worker.submit(runtime::give_way);
                Thread { worker, explorer: None, used: Instant::now() }
            }
        };
        let worker = thread.worker.clone();
        Ok((Lease { pool: self.clone(), thread: Some(thread), _turn: turn, _own_turn: own_turn }, worker))
    }

    /// Ends the replays that nobody uses. Runs for ever.
    pub(crate) async fn tidy(self: Arc<Self>) {
        loop {
            self.returns.until(|| (!lock(&self.idle).is_empty()).then_some(())).await;
            runtime::sleep(IDLE_MAX).await;
            lock(&self.idle).retain(|thread| thread.used.until(Instant::now()) < IDLE_MAX);
        }
    }

    /// Ends all replays, and refuses new ones. A running job ends after its current slice.
    pub(crate) fn close(&self) {
        let mut idle = lock(&self.idle);
        self.turns.close();
        idle.clear();
    }
}
