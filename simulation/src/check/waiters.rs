//! Checks the answers that waiters get, and the events that the readers of one key get.

use std::time::Duration;

use super::{Checker, Invariant};
use crate::service::{Stamp, StampEvent};

impl Checker {
    /// The log index and an event of a record that no replica has applied yet. At least `distance` records will come before it.
    pub(crate) fn future_event(&self, distance: u64) -> Option<(u64, u64)> {
        let state = self.state();
        let (last, applied) = state.records.last_key_value()?;
        let mut context = applied.context.clone();
        (last + 1 + distance..).find_map(|index| {
            context.move_to(index, Duration::ZERO);
            Some((index, Stamp::of(&context).events().next()?))
        })
    }

    /// Records that a wait has ended with the state at `index`. When the wait began, some client had seen the record `observed`.
    pub(crate) fn on_wake_up(&self, client: u64, observed: u64, index: u64, digest: u64) {
        let mut state = self.state();
        *state.stats.reads.entry("wait".to_owned()).or_default() += 1;
        state.require(index >= observed, Invariant::Linearizable, || {
            format!("client {client} began to wait after log index {observed} was seen, and got the state at {index}")
        });
        state.check_state(&format!("the state for which client {client} has waited"), index, digest);
    }

    /// Records that a waiter sleeps on, although its client has heard of records after `index`.
    pub(crate) fn on_lost_wake_up(&self, client: u64, index: u64, event: u64) {
        let mut state = self.state();
        let record = state.records.get(&index);
        let was_emitted = record.is_some_and(|record| record.stamp.events().any(|other| other == event));
        state.require(!was_emitted, Invariant::Waiters, || {
            format!("client {client} has heard of later records, but its waiter for the event of log index {index} sleeps on")
        });
    }

    /// Records what a reader of one key has got, after it has asked for the records from `next` on.
    pub(crate) fn on_events_of_key(
        &self,
        client: u64,
        key: &str,
        next: u64,
        received: (u64, Vec<StampEvent>),
    ) {
        let mut state = self.state();
        *state.stats.reads.entry("events".to_owned()).or_default() += 1;
        let expected = state.records.range(next..).find_map(|(index, record)| {
            let events =
                Vec::from_iter(record.stamp.events().map(StampEvent).filter(|event| event.has_key(key)));
            (!events.is_empty()).then_some((*index, events))
        });
        state.require(expected.as_ref() == Some(&received), Invariant::Subscription, || {
            format!("client {client} reads the key {key:?} from log index {next} on.\ngot: {received:?}\nexpected: {expected:?}")
        });
    }
}
