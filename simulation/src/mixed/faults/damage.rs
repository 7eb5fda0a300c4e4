//! Flips bits and destroys sectors in logs, snapshots and metadata, on up to three nodes. Each record keeps a good copy.

use std::path::Path;

use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::LostSector;

use super::straggler::{leave_behind, start_shakily};
use super::{Kind, some_of};
use crate::check::Invariant;
use crate::cluster::copies::{Copies, is_snapshot};
use crate::cluster::{Cluster, NodeState};
use crate::mixed::check::damaged_logs;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Plan, Rng};
use crate::world::Crash;

pub(crate) const KIND: Kind = Kind {
    name: "damage",
    weight: 4,
    fits: Plan::may_lose_data,
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// Number of places that are tried for one damage.
const ATTEMPTS: u32 = 8;

#[derive(Clone, Copy)]
enum Target {
    Log,
    Snapshot,
    Metadata,
}

impl Target {
    fn includes(self, machine: &NodeState, keeps_identity: bool, file: &Path) -> bool {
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

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    // Damage on several nodes may need a rescue.
    let may_fork = scene.plan.may_fork();
    let Some((_claim, voters)) =
        scene.claim(if may_fork { Cluster::redundant_voters } else { Cluster::spare_voters }).await
    else {
        return Ok(());
    };
    let holders = cluster.whole_members()?;
    if rng.once_in(3) {
        leave_behind(scene, *rng.one_of(&voters), &mut rng).await;
    }
    let victims = some_of(&voters, if may_fork { rng.between(1, 4) } else { 1 }, &mut rng);
    scene.begin(&KIND, &victims, "in one or two places each");
    victims.iter().filter(|_| rng.coin_flip()).for_each(|node| cluster.kill(*node, Crash::Process));
    let mut copies = Copies::find(cluster, &holders)?;
    for machine in victims.iter().map(|node| cluster.machine(*node)) {
        for _ in 0..rng.between(1, 3) {
            // A rescue needs the identity of one member.
            let keeps_identity = machine.id == holders[0];
            if let Some(rest) =
                (0..ATTEMPTS).find_map(|_| attempt(scene, machine, keeps_identity, &copies, &mut rng))
            {
                copies = rest;
            }
        }
        cluster.restart(machine.id);
    }
    start_shakily(scene, victims[0], &mut rng).await;
    Ok(())
}

/// Chooses a place, and damages it if `copies` allow that. Returns the remaining copies.
fn attempt(
    scene: &Scene,
    machine: &NodeState,
    keeps_identity: bool,
    copies: &Copies,
    rng: &mut Rng,
) -> Option<Copies> {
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
    let which = |file: &Path| target.includes(machine, keeps_identity, file);
    let damage = |disk: &MemoryDisk| match sector {
        None => disk.flip_bit(choice, which),
        Some(lost) => disk.lose_sector(choice, lost, which),
    };
    let damaged = machine.disk.copy();
    let (file, offset) = damage(&damaged)?;
    let rest = copies.without(&file, offset)?;
    if matches!(target, Target::Log) {
        let checked = damaged_logs::check(&machine.disk, &damaged, &machine.path, &scene.cast().groups());
        scene.judge(Invariant::AcknowledgedIsKept, checked);
    }
    let how = sector.map_or("a flipped bit".to_owned(), |lost| format!("{lost:?}"));
    machine.expect_damage();
    scene.checker.record(target.kind(), format!("{} at byte {offset}: {how}", file.display()));
    assert_eq!(damage(&machine.disk), Some((file, offset)), "a disk and its copy get the same damage");
    Some(rest)
}
