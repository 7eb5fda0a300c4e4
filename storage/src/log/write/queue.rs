//! The queue between the groups and the writer. The queue also stores whether the log has failed or is closed.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, Weak};
#[cfg(not(madsim))]
use std::time::Duration;

use lovebird_core::collections::SmallMap;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::log_store::Completion;

use crate::log::format::operation::Operation;
use crate::log::format::segment::Segment;
use crate::log::group::Group;
use crate::log::group::disk_state::DiskState;
use crate::sync::lock;

/// When a frame reaches this size in bytes, further operations go into the next frame. This limits the duration of one sync.
const FRAME_BYTES_TARGET: usize = 8 << 20;

/// Maximum size of a single operation in bytes.
const OPERATION_BYTES_MAX: usize = 1 << 30;

/// An operation that is not written yet.
pub(crate) struct QueuedOperation {
    pub(crate) group: Arc<Group>,
    pub(crate) operation: Arc<Operation>,
    /// Number of the append, if the operation is an append. Each group counts its own appends.
    pub(crate) append: u64,
    pub(crate) done: Option<Completion>,
}

/// State that the groups and the writer share.
pub(crate) struct SharedState {
    queue: Mutex<Queue>,
    /// Wakes the writer when there is an urgent operation or when the log closes.
    wake: Condvar,
    groups: Mutex<SmallMap<GroupId, Arc<Group>>>,
    /// Whether the groups have closed their files or are closing them now. If this is `true` after a read, the result of the read is
    /// invalid.
    unreadable: AtomicBool,
    pub(crate) layout: Mutex<Layout>,
    /// Asks the writer to empty all segments up to this number. The writer sets it back to 0.
    pub(crate) leave_request: AtomicU64,
    /// Asks the writer to empty all full segments, if that frees enough. The writer resets it.
    pub(crate) compact_request: AtomicBool,
}

/// What the writer shows to the scrub.
#[derive(Default)]
pub(crate) struct Layout {
    /// The segments, by number. A segment leaves this list before its file is removed or reused.
    pub(crate) segments: BTreeMap<u64, Weak<Segment>>,
    /// The stream offset up to which these segments are synced.
    pub(crate) durable: u64,
}

#[derive(Default)]
struct Queue {
    pending: VecDeque<QueuedOperation>,
    /// Number of urgent operations in `pending`. The writer must write urgent operations as soon as possible. All operations are urgent
    /// except a new commit index, which can wait for the next frame.
    urgent: usize,
    failure: Option<String>,
    /// Whether the log is closed or closing. Such a log accepts no more operations.
    closing: bool,
    /// Whether the writer's thread sleeps and no caller has woken it yet.
    #[cfg(not(madsim))]
    sleeping: bool,
    /// Whether that sleep ends by itself.
    #[cfg(not(madsim))]
    has_timeout: bool,
}

impl Queue {
    /// Fails if the log accepts no more operations.
    fn check(&self) -> io::Result<()> {
        match &self.failure {
            _ if self.closing => Err(closed()),
            Some(cause) => Err(poisoned(cause)),
            None => Ok(()),
        }
    }
}

/// The next job of the writer's thread.
#[cfg(not(madsim))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wakeup {
    Work,
    /// The timeout has passed without work.
    Idle,
    Close,
}

impl QueuedOperation {
    fn is_urgent(&self) -> bool {
        !matches!(*self.operation, Operation::Committed(_))
    }
}

impl SharedState {
    pub(crate) fn new(groups: SmallMap<GroupId, Arc<Group>>) -> Self {
        let (queue, unreadable, layout, leave_request, compact_request) = Default::default();
        SharedState {
            queue,
            wake: Condvar::new(),
            groups: Mutex::new(groups),
            unreadable,
            layout,
            leave_request,
            compact_request,
        }
    }

    /// Returns a group. If the group does not exist yet, creates an empty one.
    pub(crate) fn group(&self, id: GroupId, tail_bytes_max: usize) -> Arc<Group> {
        let mut groups = lock(&self.groups);
        let group = groups.entry(id);
        group.or_insert_with(|| Arc::new(Group::new(id, DiskState::default(), tail_bytes_max))).clone()
    }

    pub(crate) fn known_group(&self, id: GroupId) -> Option<Arc<Group>> {
        lock(&self.groups).get(&id).cloned()
    }

    /// Whether more than one group is known.
    pub(crate) fn has_many_groups(&self) -> bool {
        lock(&self.groups).len() > 1
    }

    /// All groups, ordered by id.
    pub(crate) fn groups(&self) -> Vec<Arc<Group>> {
        lock(&self.groups).values().cloned().collect()
    }

    /// Queues an operation. The caller must hold the lock of the operation's group. So the operations in the queue have the same order as
    /// the changes in memory. The caller must wake the writer after it has released this lock.
    pub(crate) fn enqueue(&self, pending: QueuedOperation) -> Result<(), (Option<Completion>, io::Error)> {
        let mut queue = lock(&self.queue);
        if let Err(error) = queue.check() {
            return Err((pending.done, error));
        }
        let bytes = pending.operation.bytes();
        if bytes > OPERATION_BYTES_MAX {
            let text = format!("the append has {bytes} bytes; at most {OPERATION_BYTES_MAX} are allowed");
            return Err((pending.done, io::Error::new(io::ErrorKind::InvalidInput, text)));
        }
        queue.urgent += usize::from(pending.is_urgent());
        queue.pending.push_back(pending);
        Ok(())
    }

    /// Takes the operations for the next frame.
    pub(crate) fn take(&self) -> Vec<QueuedOperation> {
        let mut queue = lock(&self.queue);
        let mut batch = Vec::new();
        if queue.urgent == 0 && !queue.closing {
            return batch;
        }
        let mut bytes = 0;
        while bytes < FRAME_BYTES_TARGET
            && let Some(pending) = queue.pending.pop_front()
        {
            queue.urgent -= usize::from(pending.is_urgent());
            bytes += pending.operation.bytes();
            batch.push(pending);
        }
        batch
    }

    /// Whether there is an urgent operation.
    pub(crate) fn has_work(&self) -> bool {
        lock(&self.queue).urgent > 0
    }

    /// Wakes the writer's thread if it sleeps and has work. The caller must not hold a group's lock. Otherwise the thread would wake up
    /// only to wait for this lock.
    ///
    /// A thread that has just worked is woken after the caller's turn, so that the other groups get into the same frame. Its own timeout
    /// limits that delay.
    #[cfg(not(madsim))]
    pub(crate) fn wake_thread(self: &Arc<Self>) {
        let mut queue = lock(&self.queue);
        let must_wake = queue.urgent > 0 && std::mem::take(&mut queue.sleeping);
        let has_timeout = queue.has_timeout;
        drop(queue);
        if must_wake && has_timeout {
            let shared = Arc::downgrade(self);
            lovebird_core::ports::runtime::after_turn(move || {
                drop(shared.upgrade().inspect(|shared| shared.wake.notify_one()))
            });
        } else if must_wake {
            self.wake.notify_one();
        }
    }

    /// Waits for an urgent operation, for the log to close, or for the timeout.
    #[cfg(not(madsim))]
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> Wakeup {
        const POISONED: &str = "a thread panicked while it held the log's queue";
        let sleeps = |queue: &mut Queue| {
            queue.sleeping = queue.urgent == 0 && !queue.closing;
            queue.sleeping
        };
        let mut queue = lock(&self.queue);
        queue.has_timeout = timeout.is_some();
        let mut queue = match timeout {
            Some(timeout) => self.wake.wait_timeout_while(queue, timeout, sleeps).expect(POISONED).0,
            None => self.wake.wait_while(queue, sleeps).expect(POISONED),
        };
        queue.sleeping = false;
        if queue.urgent > 0 {
            Wakeup::Work
        } else if queue.closing {
            Wakeup::Close
        } else {
            Wakeup::Idle
        }
    }

    /// Stops accepting operations. The writer first writes the operations that are already queued, and then ends.
    pub(crate) fn close(&self) {
        lock(&self.queue).closing = true;
        self.wake.notify_one();
    }

    /// Whether the log is closed or closing.
    pub(crate) fn is_closing(&self) -> bool {
        lock(&self.queue).closing
    }

    /// Fails if the log accepts no more writes.
    pub(crate) fn check_writable(&self) -> io::Result<()> {
        lock(&self.queue).check()
    }

    /// Fails if the groups have closed their files. Call this method after each read. If this method fails, the result of the read is
    /// invalid.
    pub(crate) fn check_readable(&self) -> io::Result<()> {
        if self.unreadable.load(Ordering::Acquire) { Err(closed()) } else { Ok(()) }
    }

    /// Drops all cached entries and closes all files. Call this only after the writer has ended.
    pub(crate) fn release(&self) {
        self.unreadable.store(true, Ordering::Release);
        self.groups().iter().for_each(|group| group.release());
    }

    /// The reason why the log has failed. `None` if the log has not failed.
    pub(crate) fn failure(&self) -> Option<String> {
        lock(&self.queue).failure.clone()
    }

    /// Marks the log as failed, which is permanent. Then calls the completions of all waiting operations with an error: first the
    /// completions of `batch`, then the completions of the queue.
    pub(crate) fn poison(&self, cause: &str, batch: Vec<QueuedOperation>) {
        let rest = {
            let mut queue = lock(&self.queue);
            if queue.failure.is_none() {
                queue.failure = Some(cause.to_owned());
            }
            queue.urgent = 0;
            std::mem::take(&mut queue.pending)
        };
        tracing::error!(cause, "the log failed and takes no more writes");
        for done in batch.into_iter().chain(rest).filter_map(|pending| pending.done) {
            done(Err(poisoned(cause)));
        }
    }
}

fn poisoned(cause: &str) -> io::Error {
    io::Error::other(format!("the log has failed and takes no more writes: {cause}"))
}

fn closed() -> io::Error {
    io::Error::other("the log is closed")
}
