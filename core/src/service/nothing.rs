//! A service without a state.

use super::context::Context;
use super::state_machine::StateMachine;

/// The first state machine of a node that has only groups. Its commands do nothing.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct NoService;

impl StateMachine for NoService {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn apply(&mut self, _: &Context, (): ()) {}

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _version: u32) {}

    fn restore(&mut self, _version: u32, (): ()) {}
}
