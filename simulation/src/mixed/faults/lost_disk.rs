//! A member gets an empty disk, and may lose its power while it fills it.

use lovebird_core::node::formation::IfEmpty;

use super::Kind;
use super::straggler::start_shakily;
use crate::cluster::Cluster;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Plan, Rng};
use crate::world::Crash;

pub(crate) const KIND: Kind = Kind {
    name: "lost disk",
    weight: 1,
    fits: Plan::may_lose_data,
    play: |scene, rng| Box::pin(play(scene, rng)),
};

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let Some((_claim, spare)) = scene.claim(Cluster::spare_voters).await else { return Ok(()) };
    let node = *rng.one_of(&spare);
    scene.begin(&KIND, &[node], "it replaces its disk");
    scene.cluster.kill(node, Crash::Process);
    scene.cluster.machine(node).take_new_disk(IfEmpty::Replace);
    start_shakily(scene, node, &mut rng).await;
    Ok(())
}
