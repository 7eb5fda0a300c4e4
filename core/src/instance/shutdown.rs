//! Shuts a node down. After the shutdown, the node cannot write any more, even if the program still holds a handle to the node. Another
//! node may then use the directory.
//!
//! 1. Consensus stops. Then the node's tasks stop.
//! 2. The state machine is dropped, with everything that it has open.
//! 3. Log, snapshots and metadata are closed for good.
//! 4. The lock on the directory is released.
//!
//! The state machine first finishes the commands or queries that it has begun. Commands and queries run the user's code, which may never
//! return. Two other parts may also have to wait for the user's code. First, if the state machine's queue of committed entries is full,
//! consensus waits. Second, a task of the leader waits while the user's code decodes commands. Therefore the shutdown has a timeout for
//! each of these parts ([`STEP_TIMEOUT`]). Code that still runs after that does no harm, because the stores are closed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use crate::ports::runtime::lock;
use crate::ports::runtime::{self, Task};
use crate::raft::Consensus;
use crate::replica::Replica;

/// Timeout of each step that may have to wait for a busy state machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The shutdown of one node. All callers wait for the same shutdown. The shutdown makes progress only while at least one caller waits.
pub(crate) struct Shutdown(Shared<BoxFuture<'static, ()>>);

impl Shutdown {
    /// Prepares the shutdown. The first call of [`Shutdown::wait`] starts it. Dropping `storage` must close the files.
    pub(crate) fn new(
        consensus: Consensus,
        tasks: Arc<Tasks>,
        replica: Arc<Replica>,
        storage: impl Send + 'static,
    ) -> Shutdown {
        let end = async move {
            let consensus = runtime::timeout(STEP_TIMEOUT, consensus.shutdown()).await;
            let tasks = runtime::timeout(STEP_TIMEOUT, tasks.end()).await;
            let replica = runtime::timeout(STEP_TIMEOUT, replica.end()).await;
            if consensus.is_err() || tasks.is_err() || replica.is_err() {
                tracing::warn!(
                    "the node shuts down while its state machine is still busy with a command or a query"
                );
            }
            runtime::blocking(move || drop(storage)).await;
        };
        Shutdown(end.boxed().shared())
    }

    /// Waits until the shutdown is complete.
    pub(crate) async fn wait(&self) {
        self.0.clone().await;
    }
}

/// The tasks of a node. They end when the node ends.
#[derive(Default)]
pub(crate) struct Tasks(Mutex<State>);

#[derive(Default)]
struct State {
    tasks: Vec<Task>,
    has_ended: bool,
}

impl Tasks {
    /// Adds a task that ends with the others. If the other tasks have already ended, aborts the new task at once.
    pub(crate) fn add(&self, task: Task) {
        let mut state = lock(&self.0);
        if state.has_ended {
            task.abort();
        } else {
            state.tasks.retain(|task| !task.has_ended());
            state.tasks.push(task);
        }
    }

    /// Aborts all tasks. Returns the tasks, so that the caller can wait until they have ended.
    pub(crate) fn abort(&self) -> Vec<Task> {
        let mut state = lock(&self.0);
        state.has_ended = true;
        state.tasks.iter().for_each(Task::abort);
        std::mem::take(&mut state.tasks)
    }

    async fn end(&self) {
        for task in self.abort() {
            task.ended().await;
        }
    }
}
