//! Chooses the commands that the incident `poison` makes fail.
//!
//! Commands carry no ids. So a poison waits in its group for the next new command with certain bytes, if the workload offers
//! one that can be undone. Otherwise it waits for the next command of any client.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use lovebird::check::engine::Family;
use lovebird::check::engine::panics::catch;
use lovebird_core::reshape::is_topic;
use lovebird_core::service::detached::Place;

use super::recording::{RecordedGroup, Recording};
use crate::lock;
use crate::mixed::poisons::Poisons;

#[derive(Default)]
pub(super) struct Doomed {
    pub(super) poisons: Poisons,
    numbers: AtomicU64,
    /// The number of the poison that waits in each group, by the group's label and the wanted proposal.
    waiting: Mutex<BTreeMap<(String, Option<Bytes>), u64>>,
    /// The same for the poisons that wait for a timer.
    waiting_for_timers: Mutex<BTreeMap<String, u64>>,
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

    pub(super) fn wait_in(&self, group: &RecordedGroup, proposal: Option<Bytes>, number: u64) {
        if can_fail(&group.family) {
            lock(&self.waiting).insert((group.label(), proposal), number);
        }
    }

    /// Poisons this command if a poison waits for it. Called for each command that no replica has got before, but not for a link's, because
    /// a link would not learn of the skip.
    pub(super) fn offer(&self, group: &RecordedGroup, place: Place, proposal: &Bytes) {
        let mut waiting = lock(&self.waiting);
        let mut wanted = [Some(proposal.clone()), None].into_iter();
        if let Some(number) = wanted.find_map(|proposal| waiting.remove(&(group.label(), proposal))) {
            lock(&self.records).insert((group.label(), place.index, place.time_ns), number);
        }
    }

    pub(super) fn wait_for_timer(&self, group: &RecordedGroup, number: u64) {
        lock(&self.waiting_for_timers).insert(group.label(), number);
    }

    /// Like [`Doomed::offer`], for a wake that has reached a timer, and that no replica has completed.
    pub(super) fn offer_timer(&self, group: &RecordedGroup, place: Place) {
        if self.poison_of(group, place).is_none()
            && let Some(number) = lock(&self.waiting_for_timers).remove(&group.label())
        {
            lock(&self.records).insert((group.label(), place.index, place.time_ns), number);
        }
    }

    /// The group and the log index of a poison, unless a fork has taken its record back.
    pub(super) fn find<'a>(&self, recording: &'a Recording, number: u64) -> Option<(&'a RecordedGroup, u64)> {
        recording.groups.iter().find_map(|group| {
            let history = group.history();
            let record =
                history.records.iter().rfind(|it| self.poison_of(group, it.place) == Some(number))?;
            Some((group, record.place.index))
        })
    }

    pub(super) fn poison_of(&self, group: &RecordedGroup, place: Place) -> Option<u64> {
        lock(&self.records).get(&(group.label(), place.index, place.time_ns)).copied()
    }
}
