//! The rows of one cluster, with their true times.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use lovebird_core::format::identity::{GroupId, NodeId};

use crate::diaries::skips::Skips;
use crate::diaries::{Cause, Row};
use crate::mixed::scene::Broken;

/// The last log index of each group at a restore point. A group that is not listed has no record.
pub(crate) type Ends = BTreeMap<GroupId, u64>;

/// A row, which was committed between its two times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) row: Row,
    /// When its command was first sent, or the row of which it is the effect was first written.
    pub(super) caused_at: SystemTime,
    /// When the first replica wrote it. No client has its reply before that.
    pub(super) written_at: SystemTime,
}

#[derive(Clone, Default)]
pub(super) struct Diary {
    pub(super) rows: Vec<Known>,
    /// After the loss of a majority, only so many rows are certain to have survived.
    pub(super) certain: Option<usize>,
    pub(super) seen_index: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Life {
    pub(super) groups: BTreeMap<GroupId, Diary>,
    /// The random numbers of the rows that restores have left out, each with its group.
    pub(super) abandoned: BTreeSet<(GroupId, u64)>,
    /// The nodes on which this life and its ancestors were restored or reshaped.
    founders: BTreeSet<NodeId>,
    pub(crate) skips: Skips,
    /// Whether groups have lost records one by one. They have no common instant then, and a link may stop.
    pub(crate) is_uneven: bool,
    /// Whether this life or an ancestor has begun with a rescue.
    pub(crate) is_rescued: bool,
    /// Whether a reshape has moved the diaries to disk.
    pub(crate) is_reshaped: bool,
    /// The events that the link need not deliver, because an operator has reset it.
    given_up: BTreeSet<Cause>,
    /// The number of the ancestor that began empty.
    pub(crate) origin: usize,
}

fn is_within(ends: &Ends, group: GroupId, known: &Known) -> bool {
    ends.get(&group).is_some_and(|end| known.row.index <= *end)
}

impl Life {
    pub(crate) fn empty(number: usize) -> Life {
        Life { origin: number, ..Life::default() }
    }

    pub(super) fn known(&self) -> impl Iterator<Item = (GroupId, &Known)> {
        self.groups.iter().flat_map(|(group, diary)| diary.rows.iter().map(|known| (*group, known)))
    }

    pub(crate) fn rows(&self, group: GroupId) -> impl Iterator<Item = &Row> {
        self.of(group).iter().map(|known| &known.row)
    }

    fn of(&self, group: GroupId) -> &[Known] {
        self.groups.get(&group).map_or(&[], |diary| &diary.rows)
    }

    pub(crate) fn digest(&self, group: GroupId) -> u64 {
        self.state_at(group, u64::MAX).1
    }

    /// The number of rows up to a log index, and their digest.
    pub(super) fn state_at(&self, group: GroupId, index: u64) -> (usize, u64) {
        let count = self.of(group).partition_point(|known| known.row.index <= index);
        (count, self.of(group)[..count].last().map_or(0, |known| known.row.digest()))
    }

    pub(super) fn on_seen(&mut self, group: GroupId, index: u64) {
        let diary = self.groups.entry(group).or_default();
        diary.seen_index = diary.seen_index.max(index);
    }

    pub(super) fn may_lose(&mut self, group: GroupId, after: u64) {
        let (kept, _) = self.state_at(group, after);
        let diary = self.groups.entry(group).or_default();
        diary.certain = Some(diary.certain.map_or(kept, |certain| certain.min(kept)));
        diary.seen_index = 0;
        self.is_uneven = true;
        self.skips.forget_after(group, after);
        self.abandoned.clear();
    }

    pub(crate) fn give_up_events(&mut self, group: GroupId) {
        let events: Vec<Cause> = self
            .rows(group)
            .filter_map(Row::effect)
            .filter(|effect| matches!(effect, Cause::Link(_)))
            .collect();
        self.given_up.extend(events);
    }

    /// A timer that has not rung, or an event that the link has not delivered.
    pub(crate) fn missing_effect(&self) -> Option<Cause> {
        let done: BTreeSet<Cause> =
            self.known().map(|(_, known)| known.row.cause).chain(self.given_up.iter().copied()).collect();
        let mut owed = self.known().filter_map(|(_, known)| known.row.effect());
        owed.find(|effect| !done.contains(effect) && (!self.is_uneven || matches!(effect, Cause::Timer(_))))
    }

    /// Whether a point has all rows that were written before `time`.
    pub(crate) fn is_complete(&self, ends: &Ends, time: SystemTime) -> bool {
        self.known().all(|(group, known)| is_within(ends, group, known) || known.written_at >= time)
    }

    /// Whether the rows prove that log time was never far ahead of true time up to `time`.
    pub(crate) fn has_true_log_time(&self, time: SystemTime, tolerance: Duration) -> bool {
        self.groups.values().all(|diary| diary.rows.last().is_some_and(|known| known.caused_at > time))
            && self.known().map(|(_, known)| known.row.time <= known.written_at + tolerance).min()
                == Some(true)
    }

    /// Whether log time was far behind true time at any row.
    pub(crate) fn has_late_log_time(&self, tolerance: Duration) -> bool {
        self.known().any(|(_, known)| known.row.time + tolerance < known.caused_at)
    }

    /// The row of a point whose cause came last.
    fn newest(&self, ends: &Ends) -> Option<(GroupId, &Known)> {
        self.known()
            .filter(|(group, known)| is_within(ends, *group, known))
            .max_by_key(|(_, known)| known.caused_at)
    }

    /// Checks that the logs can have had these ends at one instant, which was not after `latest`.
    pub(crate) fn check_instant(&self, ends: &Ends, latest: Option<SystemTime>) -> Result<(), Broken> {
        let Some((group, newest)) = self.newest(ends).filter(|_| !self.is_uneven) else { return Ok(()) };
        let has = format!("it has {:?} of group {group}", newest.row);
        let mut missing = self.known().filter(|(group, known)| !is_within(ends, *group, known));
        if let Some((other, older)) = missing.find(|(_, known)| known.written_at <= newest.caused_at) {
            return Err(format!(
                "it is not one instant: {has}, but not the earlier {:?} of group {other}",
                older.row
            )
            .into());
        }
        match latest.and_then(|latest| newest.caused_at.duration_since(latest).ok()) {
            Some(late) => Err(format!("{has}, whose cause came {late:?} after the point's time").into()),
            None => Ok(()),
        }
    }

    /// The life of a cluster that begins at this point, on the node `founder`.
    pub(crate) fn restored(&self, ends: &Ends, founder: NodeId) -> Life {
        let skips = self.skips.at(ends, self.newest(ends).map(|(_, known)| known.caused_at));
        let mut restored = Life { groups: BTreeMap::new(), skips, ..self.clone() };
        for (group, known) in self.known() {
            if is_within(ends, group, known) {
                restored.groups.entry(group).or_default().rows.push(*known);
            } else {
                restored.abandoned.insert((group, known.row.random));
            }
        }
        restored.on_import(founder);
        restored
    }

    /// The seed of a cluster's random numbers follows from its name and its first members.
    pub(crate) fn on_import(&mut self, founder: NodeId) {
        if !self.founders.insert(founder) {
            self.abandoned.clear();
        }
    }
}
