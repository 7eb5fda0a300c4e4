//! The log of one group, in the state that a node would find when it opens the log. Other modules of this crate use [`GroupView`] if they
//! need more information than a report contains.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::fence::FenceState;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::log_store::LogState;

use super::report::GroupReport;
use crate::log::group::Group;
use crate::log::read::ReadError;
use crate::sync::{lock, read};

/// The log of one group, in the state that a node would find when it opens the log.
pub(crate) struct GroupView {
    group: Group,
    control_entries: ControlEntries,
}

/// Membership entries and version entries, by raft index. If the log had two entries with the same raft index, this map contains only the
/// later entry. Some of these entries may no longer be in the log, because the log was truncated or purged later.
#[derive(Default)]
pub(super) struct ControlEntries(BTreeMap<u64, Entry>);

impl ControlEntries {
    /// Selects the membership entries and version entries among `entries` and stores them.
    pub(super) fn keep(&mut self, entries: Vec<Entry>) {
        for mut entry in entries
            .into_iter()
            .filter(|entry| matches!(entry.header.kind, EntryKind::Membership | EntryKind::Version))
        {
            // Copy the body, because the original bytes would keep the whole segment in memory.
            entry.body = Bytes::copy_from_slice(&entry.body);
            self.0.insert(entry.header.raft_index, entry);
        }
    }
}

impl GroupView {
    pub(super) fn new(group: Group, control_entries: ControlEntries) -> GroupView {
        GroupView { group, control_entries }
    }

    /// The group.
    pub(crate) fn group(&self) -> GroupId {
        self.group.id
    }

    /// The state of the log. The group's [`LogStore`](lovebird_core::ports::log_store::LogStore) would return the same state.
    pub(crate) fn state(&self) -> LogState {
        lock(&self.group.state).state()
    }

    /// Returns the id of entry `raft_index`, and the numbering after it if it is known. The entry must be in the log or be the purge point.
    /// Otherwise returns `None`.
    pub(crate) fn at(&self, raft_index: u64) -> Option<(EntryId, Option<FenceState>)> {
        let point = lock(&self.group.state).point(raft_index)?;
        Some((point.id, point.numbering))
    }

    /// Reads entries, about `bytes_max` bytes. A running node may have reused their file meanwhile.
    pub(crate) fn read(&self, raft_indexes: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (mut extents, mut entries, on_disk) = (Vec::new(), Vec::new(), self.group.bounds.on_disk());
        if on_disk.contains(&raft_indexes.start) {
            let wanted = raft_indexes.start..raft_indexes.end.min(on_disk.end);
            read(&self.group.disk_state).index().extents(wanted, bytes_max, &mut extents);
        }
        crate::log::read::extents(&extents, &mut entries).map_err(|failure| match failure {
            ReadError::Disk(error) => error,
            ReadError::Unknown(refusal) => refusal.into(),
            ReadError::Damaged { segment, id, what, .. } => io::Error::other(format!(
                "entry {id} in {} is damaged, or a running node has deleted it: {what}",
                segment.path.display()
            )),
        })?;
        Ok(entries)
    }

    /// The membership entries or the version entries that the log contains, newest first.
    pub(crate) fn entries_of(&self, kind: EntryKind) -> impl Iterator<Item = &Entry> {
        let is_in_log =
            |entry: &Entry| self.at(entry.header.raft_index).is_some_and(|(id, _)| id == entry.id());
        self.control_entries
            .0
            .values()
            .rev()
            .filter(move |entry| entry.header.kind == kind && is_in_log(entry))
    }

    pub(super) fn report(&self) -> GroupReport {
        let state = lock(&self.group.state);
        let first = state.first();
        let state = state.state();
        let first = state.last.is_some_and(|last| last.raft_index >= first).then_some(first);
        GroupReport { group: self.group.id, first, state }
    }
}
