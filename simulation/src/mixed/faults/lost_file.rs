//! Any file of a data directory vanishes, loses its end, or has a flipped bit.

use lovebird_storage::Disk;

use super::Kind;
use crate::cluster::Cluster;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Plan, Rng};
use crate::world::{Crash, files_in};

pub(crate) const KIND: Kind = Kind {
    name: "lost file",
    weight: 2,
    fits: Plan::may_lose_data,
    play: |scene, rng| Box::pin(play(scene, rng)),
};

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let Some((_claim, spare)) = scene.claim(Cluster::spare_voters).await else { return Ok(()) };
    let machine = cluster.machine(*rng.one_of(&spare));
    cluster.kill(machine.id, Crash::Process);
    cluster.mend_disk(machine.id);
    machine.expect_damage();
    let disk = &machine.disk;
    let path = rng.one_of(&files_in(disk, &machine.path)).clone();
    let how = match rng.below(3) {
        0 => {
            disk.remove(&path)?;
            disk.sync_dir(path.parent().unwrap_or(&machine.path))?;
            "vanishes"
        }
        1 => {
            let file = disk.open(&path)?;
            file.set_len(rng.below(file.len()?.max(1)))?;
            file.sync_data()?;
            "loses its end"
        }
        _ => {
            disk.flip_bit(rng.any(), |file| file == path);
            "has a flipped bit"
        }
    };
    scene.begin(&KIND, &[machine.id], format_args!("{} {how}", path.display()));
    cluster.restart(machine.id);
    Ok(())
}
