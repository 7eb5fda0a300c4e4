//! Changes the directory for a reshape. The new cluster fills in the nodes when it adopts the directory.

use std::io;

use super::open_state;
use crate::format::codec;
use crate::format::directory::{DIRECTORY_GROUP, Directory, GROUPS_MAX, NAMES_MAX, Name, Placement};
use crate::format::fence::FenceState;
use crate::format::versions::{DRAIN_VERSION, Versions};
use crate::groups::GroupDefinition;
use crate::ports::snapshot_store::{SnapshotFile, SnapshotMeta, SnapshotStore};

/// The directory in a snapshot of its group.
pub fn read_directory(file: &dyn SnapshotFile) -> io::Result<Directory> {
    codec::read_from(&mut open_state(file)?)
}

/// Gives a name the groups of a definition, with new ids. So a client that knows the old groups is refused. The error is a sentence.
pub fn regroup(directory: &mut Directory, text: &str, definition: &GroupDefinition) -> Result<(), String> {
    let old = directory.names.get(text).ok_or_else(|| format!("the cluster has no name {text}"))?.clone();
    directory.placements.retain(|group, _| !old.groups().contains(group));
    let (count, replicas) = (definition.count, definition.replicas.or(old.replicas));
    place(directory, text, Name { first: directory.next_group(), count, replicas, ..old })
}

/// Adds the groups of a definition. The error is a sentence.
pub fn add_name(directory: &mut Directory, definition: &GroupDefinition) -> Result<(), String> {
    let GroupDefinition { name, count, replicas, limits, .. } = definition.clone();
    let (first, model) = (directory.next_group(), definition.model());
    place(directory, &name, Name { machine: name.clone(), model, first, count, replicas, limits })
}

fn place(directory: &mut Directory, text: &str, name: Name) -> Result<(), String> {
    let total = directory.placements.len() + name.count as usize;
    if total > GROUPS_MAX as usize || name.first.checked_add(name.count).is_none() {
        return Err(format!("a cluster can have at most {GROUPS_MAX} groups; it would have {total}"));
    }
    directory.placements.extend(name.groups().map(|group| (group, Placement::default())));
    directory.names.insert(text.to_owned(), name);
    directory.index += 1;
    if directory.live_names().count() > NAMES_MAX {
        return Err(format!("a cluster can have at most {NAMES_MAX} names"));
    }
    Ok(())
}

/// Writes the first snapshot of the directory's group. `old` is that of the old directory, or else of the first group.
pub fn write_directory(
    directory: &Directory,
    old: &SnapshotMeta,
    store: &dyn SnapshotStore,
) -> io::Result<()> {
    let FenceState { term, time, .. } = old.numbering;
    let numbering = FenceState { term, time, ..FenceState::default() };
    let mut meta = SnapshotMeta { group: DIRECTORY_GROUP, numbering, sessions_bytes: 0, ..old.clone() };
    if old.group != DIRECTORY_GROUP {
        meta.version_entry.versions = Versions { library: DRAIN_VERSION, service: 1 };
    }
    meta.version_entry.hold = None;
    let mut writer = store.create(&meta)?;
    codec::write_to(&Directory { cluster: old.cluster, ..directory.clone() }, &mut writer)?;
    writer.finish().map(drop)
}
