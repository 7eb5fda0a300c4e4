//! The life of an instance. It is the same for the first group, the directory and the groups of a name.
//!
//! 1. [`Lifecycle::open`] builds the parts. The instance answers calls, but neither votes nor follows a leader.
//! 2. [`Lifecycle::watch`] makes sure that the whole instance stops if one part fails.
//! 3. [`Lifecycle::take_part`] asks the other members whether this instance may take part. Then it votes and follows.
//! 4. [`Lifecycle::close`] refuses all requests.
//! 5. [`Lifecycle::end`] stops consensus, then the tasks. Then it drops the state machine, and at last the storage.
//!
//! The state machine first finishes the commands or queries that it has begun. They run the user's code, which may never return. Two other
//! parts may also have to wait for the user's code. First, if the state machine's queue of committed entries is full, consensus waits.
//! Second, a task of the leader waits while the user's code decodes commands. Therefore the end has a timeout for each of these parts
//! ([`STEP_TIMEOUT`]). Code that still runs after that does no harm, because the node closes the stores.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::sync::oneshot;

use super::{Foundation, Instance, Servers, Tasks};
use crate::error::{StartError, Stopped};
use crate::ports::runtime::{self, lock};
use crate::service::Erased;
use crate::service::on_disk::live::LiveStore;

/// Timeout of each step of the end that may have to wait for a busy state machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The open files of an instance, until somebody takes them to close them.
type Storage = Arc<Mutex<Option<Box<dyn Send>>>>;

/// The owner of an instance. Dropping it stops the instance as in a crash.
pub(crate) struct Lifecycle {
    pub(crate) instance: Arc<Instance>,
    pub(crate) servers: Arc<Servers>,
    /// The tasks that end with the instance.
    pub(crate) tasks: Arc<Tasks>,
    /// All callers wait for the same end. It makes progress only while at least one caller waits.
    end: Shared<BoxFuture<'static, ()>>,
    storage: Storage,
    /// Dropping the sender stops consensus. Otherwise a dropped leader would send heartbeats for as long as one of its clients exists.
    alive: Mutex<Option<oneshot::Sender<()>>>,
}

impl Lifecycle {
    /// Opens an instance. Returns when its replica has applied all records that it knows to be committed. `storage` is dropped after
    /// everything else has ended, or if the instance cannot open.
    pub(crate) async fn open(
        foundation: Foundation,
        service: Erased,
        storage: impl Send + 'static,
    ) -> Result<Self, StartError> {
        let tasks = Arc::new(Tasks::default());
        let store = service.0.store().cloned();
        let storage = (store.clone().map(CloseStore), storage);
        let servers = match foundation.start(service, &tasks).await {
            // The replay has met a damaged store. As after damage in any other file, the caller can repair it with a second attempt.
            Err(StartError::Stopped(Stopped::Storage(text)))
                if store.as_ref().is_some_and(|store| store.has_stopped_at_damage()) =>
            {
                return Err(StartError::Storage(io::Error::new(io::ErrorKind::InvalidData, text)));
            }
            started => Arc::new(started?),
        };
        let instance = servers.instance.clone();
        let ((alive, dropped), consensus) = (oneshot::channel(), instance.consensus.clone());
        // Nothing is ever sent, so the receiver completes when the sender is dropped.
        runtime::spawn(dropped.then(async move |_| consensus.shutdown().await));
        let storage: Storage = Arc::new(Mutex::new(Some(Box::new(storage))));
        let end = end(instance.clone(), tasks.clone(), storage.clone()).boxed().shared();
        Ok(Lifecycle { instance, servers, tasks, end, storage, alive: Mutex::new(Some(alive)) })
    }

    /// Starts the task that waits until the instance stops or one of its parts fails. The task then calls `on_stop` with the reason.
    pub(crate) fn watch(&self, on_stop: impl FnOnce(Stopped) + Send + 'static) {
        let instance = self.instance.clone();
        self.tasks.add(runtime::spawn(async move {
            let reason = tokio::select! {
                biased;
                reason = instance.stop.wait() => reason,
                // openraft reports only that something failed. If the log has failed, the log knows the reason. A panic of the state
                // machine is already recorded.
                fatal = instance.consensus.stopped() => match instance.log.failure().or_else(|| instance.consensus.failed_read()) {
                    Some(failure) => {
                        crate::sometimes!("a log fails, and its node stops");
                        Stopped::Storage(failure)
                    }
                    None => {
                        tracing::debug!(fatal, "consensus has ended");
                        Stopped::Internal("its consensus has ended; start the node again".to_owned())
                    }
                },
            };
            let reason = close(&instance, reason);
            let has_failed = reason != Stopped::Shutdown;
            on_stop(reason);
            // A broken instance could otherwise remain leader without answering clients, and the others would not elect a working one.
            if has_failed {
                instance.consensus.shutdown().await;
            }
        }));
    }

    /// Lets the instance vote, stand for election and follow a leader, unless another member objects.
    pub(crate) async fn take_part(&self) -> Result<(), StartError> {
        let Instance { formation, consensus, peers, stop, .. } = &*self.instance;
        // The instance may stop meanwhile, for example because it learns of its removal. That reason says more than "raft stopped".
        formation.take_part(consensus, peers).await.map_err(|error| match (error, stop.get()) {
            (StartError::Internal(_), Some(reason)) => StartError::Stopped(reason),
            (error, _) => error,
        })
    }

    /// Refuses new requests, and ends the waiting ones with an error. Returns the first reason for which the instance has stopped.
    pub(crate) fn close(&self) -> Stopped {
        close(&self.instance, Stopped::Shutdown)
    }

    /// Closes the instance, and stops its consensus and its tasks without waiting for them.
    pub(crate) fn halt(&self) {
        self.close();
        drop((lock(&self.alive).take(), self.tasks.abort()));
    }

    /// Closes the files without waiting for the other parts. This may wait for the disk.
    pub(crate) fn close_storage(&self) {
        close_storage(&self.storage);
    }

    /// Closes the instance, and waits until all its parts have ended.
    pub(crate) async fn end(&self) {
        self.close();
        self.end.clone().await;
    }
}

impl Drop for Lifecycle {
    fn drop(&mut self) {
        self.halt();
    }
}

/// Closes a state on disk when it is dropped, which is before the node releases its directory.
struct CloseStore(Arc<LiveStore>);

impl Drop for CloseStore {
    fn drop(&mut self) {
        self.0.close();
    }
}

fn close(Instance { stop, queue, .. }: &Instance, reason: Stopped) -> Stopped {
    stop.set(reason.clone());
    let reason = stop.get().unwrap_or(reason);
    queue.close(&stop.summary(&reason));
    reason
}

async fn end(instance: Arc<Instance>, tasks: Arc<Tasks>, storage: Storage) {
    let consensus = runtime::timeout(STEP_TIMEOUT, instance.consensus.shutdown()).await;
    let tasks = runtime::timeout(STEP_TIMEOUT, tasks.end()).await;
    let replica = runtime::timeout(STEP_TIMEOUT, instance.replica.end()).await;
    if consensus.is_err() || tasks.is_err() || replica.is_err() {
        tracing::warn!("the node shuts down while its state machine is still busy with a command or a query");
    }
    // Closing files may wait for the disk.
    runtime::blocking(move || close_storage(&storage)).await;
}

/// Holds the lock meanwhile, so that no second caller returns before the files are closed.
fn close_storage(storage: &Storage) {
    *lock(storage) = None;
}
