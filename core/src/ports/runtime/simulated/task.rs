//! Tasks of a simulated node. Some of them replace the threads of the normal build.

use std::any::Any;
use std::future::Future;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::future::BoxFuture;
use madsim::task::JoinHandle;
use tokio::sync::{mpsc, oneshot};

use super::job::{self, Job};
use super::{node, sleep, yield_now};

/// Starts a task. The task is boxed, so that madsim's code is not compiled again for each kind of task.
pub(super) fn spawn<T: Send + 'static>(task: BoxFuture<'static, T>) -> JoinHandle<T> {
    madsim::task::spawn(task)
}

/// A running task. The task also ends when its node is killed.
#[derive(Debug)]
pub struct Task(JoinHandle<()>);

impl Task {
    pub(super) fn start<F>(future: F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Task(spawn(Box::pin(future)))
    }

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
        // The error means that the task was aborted or its node was killed. In both cases the task has ended.
        let _ = self.0.await;
    }
}

/// Runs jobs in order, like a thread of the normal build. It is a task of the node, and lets other tasks run between two jobs. The task
/// ends with its node, or when its last handle is dropped and its queue is empty.
#[derive(Clone, Debug)]
pub struct Worker(mpsc::UnboundedSender<Job>);

impl Worker {
    /// Starts the task.
    pub fn start(name: &str) -> Worker {
        let (jobs, mut queue) = mpsc::unbounded_channel::<Job>();
        let run = async move {
            while let Some(job) = queue.recv().await {
                let busy = node::current().busy_for();
                if !busy.is_zero() {
                    sleep::Sleep::new(busy).await;
                }
                if !job::run(job).await {
                    // The panic has been printed. This return drops the queue and all later jobs in it. Code that waits for these jobs
                    // notices that.
                    return;
                }
                // Let other tasks run between two jobs, as they could if this worker were a thread.
                yield_now().await;
            }
        };
        madsim::task::Builder::new().name(name).spawn(run);
        Worker(jobs)
    }

    /// Like [`Worker::start`]. In a simulation, this function never fails.
    pub fn try_start(name: &str) -> io::Result<Worker> {
        Ok(Worker::start(name))
    }

    /// Queues a job. If a job panics, the task ends and drops all later jobs.
    pub fn submit(&self, job: impl FnOnce() + Send + 'static) {
        // An error means that the task has ended, either by a panic or with its node. The job is then dropped, and code that waits for the
        // job notices that.
        let _ = self.0.send(Box::new(job));
    }
}

/// Creates workers. In a simulation, each of them is a task of its own.
#[derive(Clone, Debug)]
pub struct WorkerPool(&'static str);

impl WorkerPool {
    /// Creates a pool whose tasks have this name.
    pub fn new(name: &'static str) -> Self {
        WorkerPool(name)
    }

    /// Starts a worker.
    pub fn worker(&self) -> Worker {
        Worker::start(self.0)
    }
}

/// Runs a job in a separate task. The task starts at once, even if nobody polls the future. The future returns `None` if the node was
/// killed before the job ran.
pub(super) fn spawn_job<T, F>(job: F) -> impl Future<Output = Option<Result<T, Box<dyn Any + Send>>>> + Send
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let (done, result) = oneshot::channel();
    spawn(Box::pin(async move {
        // An error means that the caller no longer waits for the result.
        let _ = done.send(catch_unwind(AssertUnwindSafe(job)));
    }));
    async move { result.await.ok() }
}
