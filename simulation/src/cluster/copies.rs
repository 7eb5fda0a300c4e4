//! Knows where the durable copies of all entries lie, so that damage never destroys the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::GroupId;
use lovebird_storage::Disk;
use lovebird_storage::log::inspect::{Change, Segments};
use lovebird_storage::snapshot::inspect::{Depth, inspect_file};

use super::Cluster;

/// Bytes with a common checksum: a frame or a snapshot file.
#[derive(Clone)]
struct Place {
    file: PathBuf,
    bytes: Range<u64>,
}

impl Place {
    fn contains(&self, file: &Path, offset: u64) -> bool {
        self.file == file && self.bytes.contains(&offset)
    }
}

/// The good copies on all disks.
#[derive(Clone, Default)]
pub(crate) struct Copies {
    entries: Vec<(GroupId, EntryId, Place)>,
    /// Each snapshot, with the raft index of its last entry.
    snapshots: Vec<(GroupId, u64, Place)>,
    /// The end of each log, from the frames of its last sync on. After a power loss, damage there looks like a torn write.
    tails: Vec<Place>,
}

impl Copies {
    pub(crate) fn find(cluster: &Cluster, nodes: &[u64]) -> io::Result<Copies> {
        let mut copies = Copies::default();
        for machine in nodes.iter().map(|id| cluster.machine(*id)) {
            let durable = machine.disk.copy();
            durable.crash();
            let mut own = Copies::default();
            // A node in the middle of a repair has moved its log aside, and counts as no copy.
            let log = machine.path.join("log");
            if durable.exists(&log)? {
                own.read_log(&durable, &log)?;
            }
            own.read_snapshots(&durable, &machine.path.join("snapshots"));
            cluster.checker().note(format!("node {} has {}", machine.id, own.describe()));
            // A running node may purge what its snapshot covers at any moment, without reading that snapshot again.
            let is_safe = |(group, id, _): &&(GroupId, EntryId, Place)| {
                !machine.is_up() || !own.covers(*group, id.raft_index)
            };
            copies.entries.extend(own.entries.iter().filter(is_safe).cloned());
            copies.snapshots.append(&mut own.snapshots);
            copies.tails.append(&mut own.tails);
        }
        Ok(copies)
    }

    fn covers(&self, group: GroupId, raft_index: u64) -> bool {
        self.snapshots.iter().any(|(of, last, _)| *of == group && *last >= raft_index)
    }

    fn describe(&self) -> String {
        let mut logs = BTreeMap::new();
        for (group, EntryId { raft_index, .. }, _) in &self.entries {
            let (first, last) = logs.entry(group).or_insert((raft_index, raft_index));
            (*first, *last) = (raft_index.min(first), raft_index.max(last));
        }
        let snapshots: Vec<_> = self.snapshots.iter().map(|(group, last, _)| (group, last)).collect();
        format!("the entries {logs:?}, and the snapshots {snapshots:?}")
    }

    fn read_log(&mut self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let (mut entries, mut purged, mut tail) = (Vec::new(), BTreeMap::new(), None);
        for segment in Segments::list(disk, dir)? {
            let segment = segment?;
            for frame in &segment.frames {
                let place = |end| Place { file: segment.path.clone(), bytes: frame.offset..end };
                for operation in frame.operations().flatten() {
                    let unproven = frame.offset.saturating_sub(frame.stream - frame.durable);
                    tail = Some(Place { file: segment.path.clone(), bytes: unproven..u64::MAX });
                    match operation.change {
                        Change::Append(views) | Change::Forward(views) => {
                            entries.extend(views.iter().map(|view| {
                                (operation.group, view.entry.id(), place(frame.offset + frame.bytes))
                            }))
                        }
                        Change::PurgeUpTo { last, .. } => _ = purged.insert(operation.group, last.raft_index),
                        _ => {}
                    }
                }
            }
            // Earlier damage hides the rest of its segment, which may hold the last copy of an entry.
            if !segment.problems.is_empty() {
                let known = segment.frames.last().map_or(0, |frame| frame.offset);
                self.tails.push(Place { file: segment.path, bytes: known..u64::MAX });
            }
        }
        // A node may delete a purged entry at any time.
        self.entries
            .extend(entries.into_iter().filter(|(group, id, _)| Some(&id.raft_index) > purged.get(group)));
        self.tails.extend(tail);
        Ok(())
    }

    fn read_snapshots(&mut self, disk: &dyn Disk, dir: &Path) {
        let inside =
            |dir: PathBuf| disk.list(&dir).unwrap_or_default().into_iter().map(move |name| dir.join(name));
        for file in inside(dir.into()).flat_map(inside).filter(|file| is_snapshot(file)) {
            if let Ok(view) = inspect_file(disk, &file, Depth::Everything) {
                self.snapshots.push((
                    view.meta.group,
                    view.meta.last_entry().raft_index,
                    Place { file, bytes: 0..u64::MAX },
                ));
            }
        }
    }

    /// The copies that remain after damage at this byte. `None` if that damage could lose a record.
    pub(crate) fn without(&self, file: &Path, offset: u64) -> Option<Copies> {
        let mut rest = self.clone();
        rest.entries.retain(|(.., place)| !place.contains(file, offset));
        rest.snapshots.retain(|(.., place)| !place.contains(file, offset));
        let ids: BTreeSet<_> = rest.entries.iter().map(|(group, id, _)| (*group, *id)).collect();
        let indexes: BTreeSet<_> = ids.iter().map(|(group, id)| (*group, id.raft_index)).collect();
        let keeps_entries = self
            .entries
            .iter()
            .all(|(group, id, _)| ids.contains(&(*group, *id)) || rest.covers(*group, id.raft_index));
        let keeps_states = self.snapshots.iter().all(|(group, last, _)| {
            (0..=*last).all(|index| rest.covers(*group, index) || indexes.contains(&(*group, index)))
        });
        (keeps_entries && keeps_states && !self.tails.iter().any(|tail| tail.contains(file, offset)))
            .then_some(rest)
    }
}

pub(crate) fn is_snapshot(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "snapshot")
}
