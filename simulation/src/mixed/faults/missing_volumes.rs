//! Some or all voters start with their usual settings, but their volumes are not mounted. Later, the operator mounts them.
//!
//! No such node may get an entry: it neither founds a second cluster, nor takes the place of its volume. So it has nothing to acknowledge.

use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_core::sometimes;

use super::{Kind, some_of};
use crate::check::Invariant;
use crate::cluster::{Cluster, DOWNTIME};
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Feature, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "missing volumes",
    weight: 2,
    // A node that joins by itself may replace its volume, as in `empty_mounts`.
    fits: |plan| plan.has_diaries() && !plan.has(Feature::AutoJoin),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let Some((_claim, voters)) = scene.claim(Cluster::intact_voters).await else { return Ok(()) };
    // Only all initial members together could form a cluster.
    let nodes = if rng.coin_flip() { some_of(&voters, rng.between(1, 3), &mut rng) } else { voters.clone() };
    sometimes!(nodes.len() == voters.len(), "all voters start without their volumes");
    scene.begin(&KIND, &nodes, "they start in empty directories");
    let volumes = Vec::from_iter(nodes.iter().map(|node| cluster.restart_without_volume(*node)));
    // A founder would listen for up to three seconds before it forms a cluster.
    runtime::sleep(Duration::from_millis(rng.between(4000, 8000))).await;

    for machine in nodes.iter().map(|node| cluster.machine(*node)).filter(|machine| machine.is_up()) {
        sometimes!(machine.last_words().is_some(), "a node without its volume refuses to start");
        sometimes!(machine.last_words().is_none(), "a node without its volume waits");
    }
    nodes.iter().for_each(|node| cluster.keep_down(*node));
    runtime::sleep(DOWNTIME).await;
    for (&node, volume) in nodes.iter().zip(volumes) {
        if cluster.has_entries(node) {
            let message = format!("node {node} has become part of a cluster while its volume was missing");
            scene.checker.violation(Invariant::Members, message);
        }
        cluster.mount(node, volume);
    }
    nodes.iter().for_each(|node| cluster.let_start(*node));
    Ok(())
}
