//! Damages a store, removes it, or puts another one in its place.

use std::io;
use std::path::PathBuf;

use lovebird_core::format::identity::GroupId;
use lovebird_storage::Disk;

use super::model::damage_page;
use crate::disasters::machine::StoryMachine;
use crate::disasters::world::StoryWorld;
use crate::plan::Rng;

/// The file that stands for a store on a simulated disk.
const IMAGE: &str = "image";

/// The folders of a group's stores, oldest first.
pub(super) fn folders(machine: &StoryMachine, group: GroupId) -> Vec<PathBuf> {
    let dir = machine.path.join(format!("stores/group-{group}"));
    machine.disk.list(&dir).unwrap_or_default().iter().map(|name| dir.join(name)).collect()
}

/// What a store has saved last.
pub(super) fn image(machine: &StoryMachine, group: GroupId) -> Option<Vec<u8>> {
    let file = machine.disk.open(&folders(machine, group).pop()?.join(IMAGE)).ok()?;
    let mut bytes = vec![0; file.len().ok()? as usize];
    file.read_at(0, &mut bytes).ok().map(|_| bytes)
}

/// `older` is an earlier [`image`] of the same store.
pub(super) fn inflict(
    world: &StoryWorld,
    machine: &StoryMachine,
    group: GroupId,
    older: Vec<u8>,
    rng: &mut Rng,
) -> io::Result<()> {
    let Some((folder, mut own)) = folders(machine, group).pop().zip(image(machine, group)) else {
        return Ok(());
    };
    if rng.once_in(4) {
        world.journal.record("stores with a bad page", folder.display());
        damage_page(folder);
        return Ok(());
    }
    machine.kill();
    let foreign = world.lists().filter(|other| *other != group).find_map(|other| image(machine, other));
    let (kind, replacement) = match rng.below(5) {
        0 | 1 if foreign.is_some() => ("stores of another group", foreign),
        0 | 2 => ("stores from an earlier time", Some(older)),
        3 => {
            let offset = rng.below(own.len() as u64) as usize;
            own[offset] ^= 1 << rng.below(8);
            ("stores with a flipped bit", Some(own))
        }
        _ => ("stores that are missing", None),
    };
    world.journal.record(kind, folder.display());
    let (disk, path) = (&machine.disk, folder.join(IMAGE));
    disk.remove(&path)?;
    if let Some(bytes) = replacement {
        let file = disk.create(&path)?;
        file.write_at(0, &bytes)?;
        file.sync_data()?;
    } else if let Some(parent) = folder.parent().filter(|_| rng.coin_flip()) {
        disk.remove_dir(&folder)?;
        return disk.sync_dir(parent);
    }
    disk.sync_dir(&folder)
}
