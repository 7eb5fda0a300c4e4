//! A log without a state.

use std::fmt;
use std::marker::PhantomData;

use lovebird_core::format::codec::{Data, Encoding};
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;

/// A log of items without a state. Each item is one command and one record. The query `()` returns the log index of a group's last item.
///
/// Items outlive the build that wrote them, so they are [self-describing](Encoding::SelfDescribing). The leader refuses an item that it
/// cannot decode. Replicas never decode one, so no change of `T` can stop a node.
///
/// A topic without a [`Retention`](lovebird_core::history::Retention) keeps its items for ever.
pub struct Topic<T>(PhantomData<fn(T)>);

impl<T> Default for Topic<T> {
    fn default() -> Self {
        Topic(PhantomData)
    }
}

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        Topic::default()
    }
}

impl<T> fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Topic")
    }
}

impl<T: Data> StateMachine for Topic<T> {
    type Command = T;
    type Reply = ();
    type Query = ();
    type Answer = u64;
    type Snapshot = ();

    const ENCODING: Encoding = Encoding::SelfDescribing;
    const IS_TOPIC: bool = true;

    fn apply(&mut self, _: &Context, _: T) {}

    fn query(&self, context: &Context, (): ()) -> u64 {
        context.index()
    }

    fn snapshot(&self, _version: u32) {}

    fn restore(&mut self, _version: u32, (): ()) {}
}
