//! The service: a list of all commands. So the state shows each loss, repeat and change of order.

use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;

#[derive(Default)]
pub(super) struct List(Vec<u64>);

impl StateMachine for List {
    type Command = u64;
    /// The position of the command in the list.
    type Reply = usize;
    type Query = ();
    type Answer = Vec<u64>;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, _: &Context, command: u64) -> usize {
        self.0.push(command);
        self.0.len() - 1
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u64> {
        self.0.clone()
    }

    fn snapshot(&self, _version: u32) -> Vec<u64> {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Vec<u64>) {
        self.0 = snapshot;
    }
}
