//! Damages a store, removes it, or puts another one in its place.

use std::io;
use std::path::PathBuf;

use lovebird::GroupId;
use lovebird_core::ports::runtime;
use lovebird_storage::Disk;

use super::Kind;
use super::straggler::start_shakily;
use crate::cluster::{Cluster, NodeState};
use crate::mixed::check::recovery::check_recovery;
use crate::mixed::check::repairs;
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::{Feature, Rng};
use crate::world::Crash;
use crate::world::bad_pages::damage_page;

pub(crate) const KIND: Kind = Kind {
    name: "damaged store",
    weight: 3,
    fits: |plan| plan.may_lose_data() && plan.has(Feature::OnDisk),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// The file that stands for a store on a simulated disk.
const IMAGE: &str = "image";

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let Some((_claim, spare)) = scene.claim(Cluster::spare_voters).await else { return Ok(()) };
    let machine = scene.cluster.machine(*rng.one_of(&spare));
    let mut groups = scene.cast().groups();
    groups.retain(|group| scene.cast().is_on_disk(*group));
    if groups.is_empty() {
        return Ok(());
    }
    let group = *rng.one_of(&groups);
    let Some(older) = image(machine, group) else { return Ok(()) };
    pause(&mut rng, 1500).await;
    let had_damage = machine.is_damaged();
    inflict(scene, machine, group, older, &mut rng)?;
    start_shakily(scene, machine.id, &mut rng).await;
    // A store that answers again is whole, so its node loses the right to stop and to repair itself.
    if scene.is_calm() && !had_damage && scene.plan.has_diaries() {
        scene.cluster.heal();
        check_recovery(scene).await?;
        runtime::sleep(repairs::WATCH_INTERVAL * 2).await;
        machine.forget_damage();
    }
    Ok(())
}

/// The folders of a group's stores, oldest first.
pub(crate) fn folders(machine: &NodeState, group: GroupId) -> Vec<PathBuf> {
    let dir = machine.path.join(format!("stores/group-{group}"));
    machine.disk.list(&dir).unwrap_or_default().iter().map(|name| dir.join(name)).collect()
}

/// What a store has saved last.
fn image(machine: &NodeState, group: GroupId) -> Option<Vec<u8>> {
    let file = machine.disk.open(&folders(machine, group).pop()?.join(IMAGE)).ok()?;
    let mut bytes = vec![0; file.len().ok()? as usize];
    file.read_at(0, &mut bytes).ok().map(|_| bytes)
}

/// `older` is an earlier [`image`] of the same store.
fn inflict(
    scene: &Scene,
    machine: &NodeState,
    group: GroupId,
    older: Vec<u8>,
    rng: &mut Rng,
) -> io::Result<()> {
    let Some((folder, mut own)) = folders(machine, group).pop().zip(image(machine, group)) else {
        return Ok(());
    };
    scene.begin(&KIND, &[machine.id], format_args!("group {group}"));
    machine.expect_damage();
    // Only the store of the diaries can pretend to have one.
    if rng.once_in(4) && scene.plan.has_diaries() {
        scene.checker.record("stores with a bad page", folder.display());
        damage_page(folder);
        return Ok(());
    }
    scene.cluster.kill(machine.id, Crash::Process);
    scene.cluster.mend_disk(machine.id);
    let foreign = scene
        .cast()
        .groups()
        .into_iter()
        .filter(|other| *other != group)
        .find_map(|other| image(machine, other));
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
    scene.checker.record(kind, folder.display());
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
