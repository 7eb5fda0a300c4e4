//! The README's counter, with a mistake: it panics where it would overflow.

use lovebird::{Context, StateMachine};

#[derive(Default)]
pub struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        let has_overflowed;
        (self.0, has_overflowed) = self.0.overflowing_add(add);
        // The state is already wrong, so the replica must undo the command.
        assert!(!has_overflowed, "the counter overflows");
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
