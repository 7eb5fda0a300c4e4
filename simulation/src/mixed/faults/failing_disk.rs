//! One call to a folder of a data directory fails, often while the node catches up.

use std::io::ErrorKind;

use lovebird_storage::disk;

use super::Kind;
use super::straggler::leave_behind;
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::{Feature, Rng};

pub(crate) const KIND: Kind =
    Kind { name: "failing disk", weight: 1, fits: |_| true, play: |scene, rng| Box::pin(play(scene, rng)) };

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let node = scene.any_node(&mut rng);
    if rng.coin_flip() {
        leave_behind(scene, node, &mut rng).await;
    }
    let machine = scene.cluster.machine(node);
    if !machine.is_up() {
        return Ok(());
    }
    let folders = ["snapshots", "log", "stores", "stores"];
    let folder =
        machine.path.join(rng.one_of(&folders[..if scene.plan.has(Feature::OnDisk) { 4 } else { 2 }]));
    let nth = rng.between(1, 20);
    scene.begin(&KIND, &[node], format_args!("call {nth} in {}", folder.display()));
    machine.expect_disk_fault();
    machine.disk.fail_within(&folder, disk::Fault::Any, nth, ErrorKind::Other);
    pause(&mut rng, 2500).await;
    scene.cluster.restart(node);
    Ok(())
}
