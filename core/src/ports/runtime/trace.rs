//! Records when a write or a read passes each point on its way, and counts the polls of tasks.
//!
//! Without the feature `trace`, the compiler removes all of this. With the feature, nothing is recorded before `start` is called. The
//! cluster benchmark merges the traces of all processes into a table (`--only trace`).

/// A point on the way of a write or a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum Point {
    /// A client hands a message to the transport.
    RequestSent,
    /// A node has received a client's message.
    RequestReceived,
    /// The leader hands an entry to consensus.
    Proposed,
    /// Consensus hands an entry to the log.
    Appended,
    /// The log has synced an entry.
    Durable,
    /// The leader hands an entry to the transport.
    AppendSent,
    /// A follower has received an entry.
    AppendReceived,
    /// A follower hands its acknowledgement to the transport.
    AcknowledgementSent,
    /// The leader has received an acknowledgement.
    AcknowledgementReceived,
    /// Consensus hands a committed entry to the replica.
    Committed,
    /// The replica has applied an entry.
    Applied,
    /// A read round begins.
    RoundBegun,
    /// A read round has its read index.
    RoundEnded,
    /// A node has the reply for a client.
    ReplySent,
    /// A client has received a reply.
    ReplyReceived,
}

#[cfg(not(all(feature = "trace", not(madsim))))]
mod recorder {
    pub(crate) fn mark(_: super::Point, _raft_index: u64) {}

    #[cfg(not(madsim))]
    pub(crate) fn counted<F>(task: F) -> F {
        task
    }
}

#[cfg(all(feature = "trace", not(madsim)))]
mod recorder {
    use std::collections::VecDeque;
    use std::future::{Future, poll_fn};
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use rustix::time::{ClockId, clock_gettime};

    use super::Point;
    use crate::ports::runtime::lock;

    /// The ring keeps this number of marks. Each further mark replaces the oldest one.
    const MARKS_MAX: usize = 1 << 16;

    static IS_ON: AtomicBool = AtomicBool::new(false);
    static POLLS: AtomicU64 = AtomicU64::new(0);
    static MARKS: Mutex<VecDeque<Mark>> = Mutex::new(VecDeque::new());

    /// Says that a write or a read has passed a point.
    #[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
    pub struct Mark {
        /// The entry. 0 at points where no entry is known.
        pub raft_index: u64,
        /// The point.
        pub point: Point,
        /// Nanoseconds on the monotonic clock, which all processes of a machine share.
        pub at_ns: u64,
    }

    /// Begins to record, for all nodes and clients of this process.
    pub fn start() {
        IS_ON.store(true, Ordering::Relaxed);
    }

    /// Stops recording. Returns the marks, oldest first, and the number of polls of Lovebird's and openraft's tasks.
    pub fn stop() -> (Vec<Mark>, u64) {
        IS_ON.store(false, Ordering::Relaxed);
        (lock(&MARKS).drain(..).collect(), POLLS.swap(0, Ordering::Relaxed))
    }

    pub(crate) fn mark(point: Point, raft_index: u64) {
        if !IS_ON.load(Ordering::Relaxed) {
            return;
        }
        let mut marks = lock(&MARKS);
        if marks.len() == MARKS_MAX {
            marks.pop_front();
        }
        let now = clock_gettime(ClockId::Monotonic);
        marks.push_back(Mark {
            raft_index,
            point,
            at_ns: now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64,
        });
    }

    /// Counts the polls of a task.
    pub(crate) fn counted<F: Future>(task: F) -> impl Future<Output = F::Output> {
        let mut task = Box::pin(task);
        poll_fn(move |context| {
            if IS_ON.load(Ordering::Relaxed) {
                POLLS.fetch_add(1, Ordering::Relaxed);
            }
            task.as_mut().poll(context)
        })
    }
}

#[cfg(not(madsim))]
pub(super) use recorder::counted;
pub(crate) use recorder::mark;
#[cfg(all(feature = "trace", not(madsim)))]
pub use recorder::{Mark, start, stop};
