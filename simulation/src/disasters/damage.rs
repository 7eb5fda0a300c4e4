//! Flips bits and destroys sectors in logs, snapshots and metadata.

use std::io;
use std::path::Path;

use lovebird_core::format::identity::NodeId;
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::LostSector;

use super::copies::{Copies, is_snapshot};
use super::machine::StoryMachine;
use super::world::{NODES, StoryWorld};
use crate::plan::Rng;

/// Number of places that are tried for one damage.
const ATTEMPTS: u32 = 8;

#[derive(Clone, Copy)]
enum Target {
    Log,
    Snapshot,
    Metadata,
}

impl Target {
    fn includes(self, world: &StoryWorld, machine: &StoryMachine, file: &Path) -> bool {
        // A rescue needs the identity of one member.
        let keeps_identity = machine.id == NODES[world.seed as usize % NODES.len()];
        let is_in = |name| file.starts_with(machine.path.join(name));
        match self {
            Target::Log => is_in("log") && file.extension().is_some_and(|extension| extension == "segment"),
            Target::Snapshot => is_in("snapshots") && is_snapshot(file),
            Target::Metadata => is_in("metadata") || (is_in("identity") && !keeps_identity),
        }
    }

    fn kind(self) -> &'static str {
        match self {
            Target::Log => "damaged logs",
            Target::Snapshot => "damaged snapshots",
            Target::Metadata => "damaged metadata",
        }
    }
}

/// Damages each of these nodes in one or two places. Each record keeps a good copy on some node.
pub(super) fn inflict(world: &StoryWorld, nodes: &[NodeId], rng: &mut Rng) -> io::Result<()> {
    let mut copies = Copies::find(world)?;
    for machine in nodes.iter().map(|id| world.machine(*id)) {
        for _ in 0..rng.between(1, 3) {
            if let Some(rest) = (0..ATTEMPTS).find_map(|_| attempt(world, machine, &copies, rng)) {
                copies = rest;
            }
        }
    }
    Ok(())
}

/// Chooses a place, and damages it if `copies` allow that. Returns the remaining copies.
fn attempt(world: &StoryWorld, machine: &StoryMachine, copies: &Copies, rng: &mut Rng) -> Option<Copies> {
    let target = *rng.one_of(&[
        Target::Log,
        Target::Log,
        Target::Log,
        Target::Snapshot,
        Target::Snapshot,
        Target::Metadata,
    ]);
    let (choice, sector) =
        (rng.any(), *rng.one_of(&[None, None, Some(LostSector::Zeros), Some(LostSector::Garbage)]));
    let which = |file: &Path| target.includes(world, machine, file);
    let damage = |disk: &MemoryDisk| match sector {
        None => disk.flip_bit(choice, which),
        Some(lost) => disk.lose_sector(choice, lost, which),
    };
    let (file, offset) = damage(&machine.disk.copy())?;
    let rest = copies.without(&file, offset)?;
    let how = sector.map_or("a flipped bit".to_owned(), |lost| format!("{lost:?}"));
    world.journal.record(target.kind(), format!("{} at byte {offset}: {how}", file.display()));
    assert_eq!(damage(&machine.disk), Some((file, offset)), "a disk and its copy get the same damage");
    Some(rest)
}
