//! Checks the records and states that subscribers get.

use bytes::Bytes;

use super::{Checker, Invariant};
use crate::trace::EventKind;

/// A record as a subscriber received it.
pub(crate) struct SubscriberRecord {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// Log time of the record, in nanoseconds since the Unix epoch.
    pub(crate) time: u64,
    /// The encoded command with its tag. Empty for a wake.
    pub(crate) command: Bytes,
}

impl Checker {
    /// Records that a subscriber got a record. Before this record, the subscriber had received everything up to the log index `before`.
    pub(crate) fn on_subscriber_record(&self, subscriber: u64, before: u64, received: &SubscriberRecord) {
        let mut state = self.state();
        let SubscriberRecord { index, term, time, command } = received;
        let index = *index;
        state.record_event(EventKind::Subscription { subscriber, kind: "record".into(), index }, |_| {
            String::new()
        });
        state.stats.subscriber_records += 1;
        state.require(index == before + 1, Invariant::Subscription, || {
            format!("subscriber {subscriber} got log index {index} after {before}")
        });
        let same = state.records.get(&index).is_some_and(|applied| {
            applied.stamp.term == *term
                && applied.stamp.time == *time
                && (state.formatters.same_command)(&applied.command, command)
        });
        if !same {
            let applied = state.records.get(&index).map(|applied| state.describe(applied));
            let message = format!(
                "subscriber {subscriber} got a wrong record at log index {index}.\n\
                 got: {} of term {term} and time {time}\napplied: {applied:?}",
                (state.formatters.command)(command)
            );
            state.report(Invariant::Subscription, Vec::new(), message);
        }
        state.observe_index(index);
        state.subscribers.insert(subscriber, index);
    }

    /// Records that a subscriber got the state at the log index `index`. `own` is the log index that is stored in the state. `index` and
    /// `own` must be equal. The subscriber asked for all records from `index_min` on, so `index` must be at least `index_min`.
    pub(crate) fn on_subscriber_state(
        &self,
        subscriber: u64,
        index_min: u64,
        index: u64,
        own: u64,
        digest: u64,
    ) {
        let mut state = self.state();
        state.record_event(EventKind::Subscription { subscriber, kind: "state".into(), index }, |_| {
            String::new()
        });
        state.stats.subscriber_states += 1;
        state.require(index == own, Invariant::Subscription, || {
            format!("subscriber {subscriber} got a state of log index {own}, labelled as {index}")
        });
        state.require(index >= index_min, Invariant::Subscription, || {
            format!("subscriber {subscriber} asked for log index {index_min} and got the state at {index}")
        });
        state.check_state(&format!("subscriber {subscriber}"), own, digest);
        state.observe_index(index);
        state.subscribers.insert(subscriber, index);
    }

    /// Records that a subscriber was told two things: its next record is purged, and the log now begins with `first`. The subscriber has
    /// received everything up to the log index `before`.
    pub fn on_subscriber_purged(&self, subscriber: u64, before: u64, first: u64) {
        let mut state = self.state();
        state.record_event(
            EventKind::Subscription { subscriber, kind: "purged".into(), index: first },
            |_| String::new(),
        );
        state.stats.purged += 1;
        state.require(first > before + 1, Invariant::Subscription, || {
            format!(
                "subscriber {subscriber} has {before} and was told that records are purged, but the log begins with {first}"
            )
        });
    }

    /// Whether all subscribers have received everything up to `index`. Ignores the subscribers in `except`.
    pub fn subscribers_have(&self, index: u64, except: &[u64]) -> bool {
        self.state().subscribers.iter().all(|(id, has)| *has == index || except.contains(id))
    }

    /// Records a new subscriber, which has not received any record yet.
    pub fn on_subscribe(&self, subscriber: u64) {
        self.state().subscribers.insert(subscriber, 0);
    }

    /// Checks that all subscribers have received everything up to `index`. Ignores the subscribers in `except`.
    pub fn check_subscribers(&self, index: u64, except: &[u64]) {
        let mut state = self.state();
        let behind: Vec<_> =
            state.subscribers.iter().filter(|(id, has)| **has != index && !except.contains(id)).collect();
        let message =
            format!("the log ends at {index}, but these subscribers have not reached it: {behind:?}");
        let holds = behind.is_empty();
        state.require(holds, Invariant::Liveness, || message);
    }
}
