//! Chooses the commands of a user's workload that the incident `poison` makes fail.
//!
//! Such commands carry no ids. So a poison waits for the next new command of a client in its group.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use lovebird::check::engine::Family;
use lovebird::check::engine::panics::catch;
use lovebird_core::reshape::is_topic;
use lovebird_core::service::detached::{Content, Place};

use super::recording::RecordedGroup;
use crate::lock;
use crate::mixed::poisons::Poisons;

#[derive(Default)]
pub(super) struct Doomed {
    pub(super) poisons: Poisons,
    numbers: AtomicU64,
    /// The number of the poison that waits in each group, by the group's label.
    waiting: Mutex<BTreeMap<String, u64>>,
    /// The poison of each record, by its group's label, its log index and its log time. These last through all forks.
    records: Mutex<BTreeMap<(String, u64, u64), u64>>,
}

/// Whether these groups get commands that could fail. A topic runs no code of the user.
pub(super) fn can_fail(family: &Family) -> bool {
    let has_senders = family.commands.is_some() || !family.leader_tasks.is_empty();
    has_senders && catch(|| Ok(is_topic(&(family.make)(&family.group(0))))) == Ok(false)
}

impl Doomed {
    pub(super) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn wait_in(&self, group: &RecordedGroup, number: u64) {
        if can_fail(&group.family) {
            lock(&self.waiting).insert(group.label(), number);
        }
    }

    /// Called for each record that no replica has got before. A link would not learn that its command was skipped.
    pub(super) fn offer(&self, group: &RecordedGroup, place: Place, content: &Content) {
        if matches!(content, Content::Command(_))
            && !place.is_from_link
            && let Some(number) = lock(&self.waiting).remove(&group.label())
        {
            lock(&self.records).insert((group.label(), place.index, place.time_ns), number);
        }
    }

    pub(super) fn poison_of(&self, group: &RecordedGroup, place: Place) -> Option<u64> {
        lock(&self.records).get(&(group.label(), place.index, place.time_ns)).copied()
    }
}
