//! Finds the log indexes that may be lost through damage.
//!
//! The damaged bytes may have contained data of any group. So each group may have lost records. The lost records begin after the group's
//! last log index before the damage. Valid frames may follow the damage, in the same segment or as the heads of later segments. If such a
//! frame contains a log index of the group, all records from the damage up to this log index are lost. Later records may be lost, too.
//!
//! In a log with several groups, the damaged bytes may also have contained the only copies of entries that were written forward. So if a
//! group lacks entries before the damage, its lost records begin directly after its purge point.

use lovebird_core::collections::SmallMap;
use lovebird_core::format::entry::Entry;
use lovebird_core::format::fence::FenceState;
use lovebird_core::format::identity::GroupId;

use crate::log::error::LostRange;
use crate::log::format::frame::Frame;
use crate::log::format::operation::{Checkpoint, Operation, Point};
use crate::log::group::disk_state::DiskState;

/// Returns the part of each group that may be lost. `disk_states` contains the disk state of each group before the damage. `later` contains
/// the valid frames after the damage.
pub(crate) fn affected(disk_states: &SmallMap<GroupId, DiskState>, later: &[Frame]) -> Vec<LostRange> {
    let mut groups: SmallMap<GroupId, LostRange> = disk_states
        .iter()
        .map(|(group, disk_state)| {
            let checkpoint = disk_state.checkpoint();
            let may_need_copies = disk_states.len() > 1 && disk_state.missing().is_some();
            let last = if may_need_copies { checkpoint.purged } else { checkpoint.last };
            let numbering = last.map_or(Some(FenceState::default()), |last| last.numbering);
            let first = numbering.map(|numbering| numbering.last_index + 1);
            (*group, LostRange { group: *group, first, last: None })
        })
        .collect();
    for frame in later {
        let mut payload = frame.payload.clone();
        while let Ok((group, operation)) = Operation::decode(&mut payload) {
            // If a group appears only after the damage, it may have lost all records from log index 1 on.
            let affected = groups.entry(group).or_insert(LostRange { group, first: Some(1), last: None });
            affected.last = affected.last.max(last_index(&operation));
        }
    }
    for affected in groups.values_mut() {
        affected.last = affected.last.filter(|last| affected.first.is_none_or(|first| *last >= first));
    }
    groups.into_values().collect()
}

/// Returns the highest log index in an operation. Returns `None` if the operation contains no log index.
fn last_index(operation: &Operation) -> Option<u64> {
    let of_point = |point: &Point| point.numbering.map(|numbering| numbering.last_index);
    match operation {
        Operation::Append(_) | Operation::Forward(_) => {
            operation.entries().iter().filter_map(last_of_entry).max()
        }
        Operation::TruncateAfter(Some(point)) | Operation::PurgeUpTo(point) => of_point(point),
        Operation::Checkpoint(Checkpoint { last: Some(point), .. }) => of_point(point),
        _ => None,
    }
}

fn last_of_entry(entry: &Entry) -> Option<u64> {
    let header = &entry.header;
    let before = header.first_index.checked_sub(1)?;
    Some(before.saturating_add(header.record_count.into()))
}
