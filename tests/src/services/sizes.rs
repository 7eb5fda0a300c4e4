//! A service whose commands, replies and queries have the sizes that a test chooses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::{Context, PrimaryBackup, StateMachine};

use crate::in_memory::{Gate, rest};

/// Counts its commands. A command has some padding, and states the length of its reply. An answer holds the count and the query.
///
/// Clones share `slow_queries` and `restore_ms`.
#[derive(Clone, Default)]
pub struct Sizes {
    count: u64,
    /// The query [`Sizes::SLOW`] waits here.
    pub slow_queries: Gate,
    /// The duration of the next restore.
    pub restore_ms: Arc<AtomicU64>,
}

impl Sizes {
    /// The leader refuses this command, because it needs version 2.
    pub const TOO_NEW: (String, usize) = (String::new(), usize::MAX);

    pub const SLOW: &str = "slow";

    /// A factory for `Cluster`, like [`Sum::for_node`](crate::in_memory::Sum::for_node).
    pub fn for_node(_node: u64) -> Sizes {
        Sizes::default()
    }

    /// A command of this size with an empty reply.
    pub fn command(bytes: usize) -> (String, usize) {
        ("c".repeat(bytes), 0)
    }

    /// A small command whose reply has this size.
    pub fn replying(bytes: usize) -> (String, usize) {
        (String::new(), bytes)
    }
}

impl StateMachine for Sizes {
    type Command = (String, usize);
    type Reply = String;
    type Query = String;
    type Answer = (u64, String);
    type Snapshot = u64;

    fn version_needed(command: &Self::Command) -> u32 {
        if *command == Sizes::TOO_NEW { 2 } else { 1 }
    }

    fn apply(&mut self, _: &Context, (_, bytes): Self::Command) -> String {
        self.count += 1;
        "r".repeat(bytes)
    }

    fn query(&self, _: &Context, query: String) -> (u64, String) {
        if query == Sizes::SLOW {
            self.slow_queries.pass();
        }
        (self.count, query)
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.count
    }

    fn restore(&mut self, _version: u32, count: u64) {
        rest(Duration::from_millis(self.restore_ms.swap(0, Ordering::SeqCst)));
        self.count = count;
    }
}

/// A request is the size of its command. The reply is half as large.
impl PrimaryBackup for Sizes {
    type Request = usize;

    fn execute(&self, _: &Context, bytes: usize) -> (String, usize) {
        ("c".repeat(bytes), bytes / 2)
    }
}
