//! The service of the attacked cluster.

use lovebird::{Context, PrimaryBackup, StateMachine};

/// The honest client's command. No input can produce a text of this length and variety.
pub(super) const HONEST: &str = "this command comes from the honest client";

/// Counts the honest client's commands, and ignores all others.
#[derive(Clone, Default)]
pub struct Counter(u64);

impl StateMachine for Counter {
    type Command = String;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, command: String) -> u64 {
        self.0 += u64::from(command == HONEST);
        self.0
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, snapshot: u64) {
        self.0 = snapshot;
    }
}

impl PrimaryBackup for Counter {
    type Request = String;

    fn execute(&self, _: &Context, request: String) -> String {
        request
    }
}
