//! Finds the entries that a later truncation in the stream has removed.

use std::collections::BTreeMap;

use lovebird_core::format::identity::GroupId;
use lovebird_storage::Disk;
use lovebird_storage::log::inspect::{Change, Segments};

use crate::outcome::Failure;
use crate::target::Target;

/// Position in the stream: the number of the segment, and the offset in its file.
pub(crate) type Position = (u64, u64);

/// Says whether a later truncation has removed an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryStatus {
    /// No truncation removed the entry. The entry is still in the log, or it was purged.
    Kept,
    /// A truncation removed the entry.
    Truncated,
}

/// All truncations of a log.
#[derive(Debug, Default)]
pub(crate) struct Truncations {
    groups: BTreeMap<GroupId, Group>,
}

#[derive(Debug, Default)]
struct Group {
    purged: Option<u64>,
    /// One pair for each truncation. The first value is the position of the truncation. The second value is the lowest raft index that this
    /// truncation or any later truncation has removed.
    truncations: Vec<(Position, u64)>,
}

impl Truncations {
    /// Reads the whole log.
    pub(crate) fn find(disk: &dyn Disk, target: &Target) -> Result<Truncations, Failure> {
        let mut truncations = Truncations::default();
        for segment in Segments::list(disk, &target.log)? {
            let segment = segment?;
            let operations = segment.frames.iter().flat_map(|frame| frame.operations()).flatten();
            for operation in operations {
                truncations.note(operation.group, (segment.number, operation.offset), &operation.change);
            }
        }
        for group in truncations.groups.values_mut() {
            let mut lowest = u64::MAX;
            for (_, from) in group.truncations.iter_mut().rev() {
                lowest = lowest.min(*from);
                *from = lowest;
            }
        }
        Ok(truncations)
    }

    fn note(&mut self, group: GroupId, at: Position, change: &Change) {
        let group = self.groups.entry(group).or_default();
        match change {
            Change::PurgeUpTo { last, .. } => group.purged = Some(last.raft_index),
            Change::Checkpoint { purged, .. } => group.purged = purged.map(|purged| purged.raft_index),
            Change::TruncateAfter(last) => {
                // If `last` is `None`, the truncation removes all entries that were not purged.
                let kept = last.map(|last| last.raft_index).or(group.purged);
                group.truncations.push((at, kept.map_or(0, |kept| kept + 1)));
            }
            Change::Erase => {
                group.purged = None;
                group.truncations.push((at, 0));
            }
            _ => {}
        }
    }

    /// Says whether a later truncation has removed the entry `raft_index`. `at` is the position of the entry in the stream.
    pub(crate) fn status(&self, group: GroupId, at: Position, raft_index: u64) -> EntryStatus {
        let Some(Group { truncations, .. }) = self.groups.get(&group) else { return EntryStatus::Kept };
        let later = truncations.partition_point(|(position, _)| *position < at);
        match truncations.get(later) {
            Some((_, from)) if *from <= raft_index => EntryStatus::Truncated,
            _ => EntryStatus::Kept,
        }
    }
}
