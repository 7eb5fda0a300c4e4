//! Conditions of a network: they decide which messages arrive, and when.

use std::time::Duration;

use futures_util::future::BoxFuture;
use lovebird_core::ports::runtime;

/// A message that is about to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// Address of the sender.
    pub from: &'a str,
    /// Address of the receiver.
    pub to: &'a str,
    /// Kind of the message, such as `append`, `append reply` or `vote`. Used for diagrams and counts.
    pub kind: &'static str,
    /// Length of the encoded message.
    pub bytes: usize,
    /// Earliest possible arrival time. On a stream, this is the arrival time of the previous message. For all other messages, it is zero.
    pub earliest: Duration,
    /// True if the message may be delivered twice; see [`Delivery::Arrives`].
    pub repeatable: bool,
}

/// Says whether a message arrives, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The message arrives.
    Arrives {
        /// Arrival time. If this time has passed, the message arrives at once. A message on a stream also waits until all earlier messages
        /// have arrived.
        at: Duration,
        /// Time of a second delivery, if there is one. It is never before the first delivery. The second delivery simulates an old
        /// connection: the sender no longer uses this connection, but its data still arrives. The sender gets no replies to the second
        /// delivery. If the message is a call, the node handles it twice. If the message opens a stream, the node gets a second stream with
        /// copies of the first few requests. If the message is not repeatable, the network ignores this time.
        again: Option<Duration>,
    },
    /// The message is lost without an error. A call then waits until its caller gives up. A stream delivers nothing more in this direction.
    Lost,
    /// The connection breaks. The message is lost, and both sides get an error.
    Reset,
}

/// Decides the delivery of each message of a [`MemoryNetwork`](super::MemoryNetwork).
///
/// All times are measured on the network's own clock. This clock may start at any value. The clocks of the nodes are not used, because they
/// may differ.
pub trait Conditions: Send + Sync + 'static {
    /// Decides the delivery of a message. The network calls this once for each message, in the order of sending. The call runs in the
    /// sender's task, so the implementation can use the random numbers of that task. The implementation must not block.
    fn delivery(&self, envelope: &Envelope<'_>) -> Delivery;

    /// Resolves at `time`, or at once if `time` has passed. The receiver's task awaits this future, so that the task continues when the
    /// message arrives.
    fn until(&self, time: Duration) -> BoxFuture<'static, ()>;

    /// The windows of a new connection are those of gRPC, divided by this number. With a large one, small messages fill them.
    fn window_divisor(&self) -> u32 {
        1
    }
}

/// Runs the handlers of a node.
pub trait Host: Send + Sync + 'static {
    /// Starts a task of the node.
    fn spawn(&self, task: BoxFuture<'static, ()>);
}

impl<F: Fn(BoxFuture<'static, ()>) + Send + Sync + 'static> Host for F {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self(task);
    }
}

/// Host that spawns each task on the current runtime. The network uses this host if the nodes have no hosts of their own.
pub(super) struct TaskSpawner;

impl Host for TaskSpawner {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        runtime::spawn(task);
    }
}
