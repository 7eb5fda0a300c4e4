//! Checks the records and states that subscribers get.

use bytes::Bytes;

use super::{Checker, Invariant};
use crate::trace::What;

/// A record as a subscriber received it.
pub(crate) struct Given {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// Log time of the record, in nanoseconds since the Unix epoch.
    pub(crate) time: u64,
    /// The encoded command with its tag.
    pub(crate) command: Bytes,
}

impl Checker {
    /// Records that a subscriber got a record. Before this record, the subscriber had received everything up to the log index `before`.
    pub(crate) fn followed(&self, subscriber: u64, before: u64, given: &Given) {
        let mut seen = self.seen();
        let Given { index, term, time, command } = given;
        let index = *index;
        seen.note(What::Followed { subscriber, kind: "record".into(), index }, |_| String::new());
        seen.tally.followed += 1;
        seen.demand(index == before + 1, Invariant::Subscription, || {
            format!("subscriber {subscriber} got log index {index} after {before}")
        });
        let same = seen.records.get(&index).is_some_and(|applied| {
            applied.moment.term == *term && applied.moment.time == *time && applied.command == *command
        });
        if !same {
            let applied = seen.records.get(&index).map(|applied| seen.described(applied));
            let sentence = format!(
                "subscriber {subscriber} got {} of term {term} and time {time} at log index {index}, but the replicas applied {applied:?}",
                (seen.shown.command)(command)
            );
            seen.broken(Invariant::Subscription, Vec::new(), sentence);
        }
        seen.note_index(index);
        seen.subscribers.insert(subscriber, index);
    }

    /// Records that a subscriber got the state at the log index `index`. `own` is the log index that is stored in the state. `index` and
    /// `own` must be equal. The subscriber asked for all records from `least` on, so `index` must be at least `least`.
    pub(crate) fn followed_state(&self, subscriber: u64, least: u64, index: u64, own: u64, digest: u64) {
        let mut seen = self.seen();
        seen.note(What::Followed { subscriber, kind: "state".into(), index }, |_| String::new());
        seen.tally.followed_states += 1;
        seen.demand(index == own, Invariant::Subscription, || {
            format!("subscriber {subscriber} got a state of log index {own}, labelled as {index}")
        });
        seen.demand(index >= least, Invariant::Subscription, || {
            format!("subscriber {subscriber} asked for log index {least} and got the state at {index}")
        });
        seen.check_state(&format!("subscriber {subscriber}"), own, digest);
        seen.note_index(index);
        seen.subscribers.insert(subscriber, index);
    }

    /// Records that a subscriber was told two things: its next record is purged, and the log now begins with `first`. The subscriber has
    /// received everything up to the log index `before`.
    pub fn purged(&self, subscriber: u64, before: u64, first: u64) {
        let mut seen = self.seen();
        seen.note(What::Followed { subscriber, kind: "purged".into(), index: first }, |_| String::new());
        seen.tally.purged += 1;
        seen.demand(first > before + 1, Invariant::Subscription, || {
            format!(
                "subscriber {subscriber} has {before} and was told that records are purged, but the log begins with {first}"
            )
        });
    }

    /// Whether all subscribers have received everything up to `index`. Ignores the subscribers in `except`.
    pub fn all_follow(&self, index: u64, except: &[u64]) -> bool {
        self.seen().subscribers.iter().all(|(id, has)| *has == index || except.contains(id))
    }

    /// Records a new subscriber, which has not received any record yet.
    pub fn subscribes(&self, subscriber: u64) {
        self.seen().subscribers.insert(subscriber, 0);
    }

    /// Checks that all subscribers have received everything up to `index`. Ignores the subscribers in `except`.
    pub fn followed_to(&self, index: u64, except: &[u64]) {
        let mut seen = self.seen();
        let behind: Vec<_> =
            seen.subscribers.iter().filter(|(id, has)| **has != index && !except.contains(id)).collect();
        let sentence =
            format!("the log ends at {index}, but these subscribers have not reached it: {behind:?}");
        let holds = behind.is_empty();
        seen.demand(holds, Invariant::Liveness, || sentence);
    }
}
