//! A node falls behind while the others purge their logs. It loses its power again and again while it catches up.

use std::time::Duration;

use lovebird::NodeId;
use lovebird_core::ports::runtime;

use super::Kind;
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::{Direction, Fault, Rng, Target, unsynced};

pub(crate) const KIND: Kind =
    Kind { name: "straggler", weight: 2, fits: |_| true, play: |scene, rng| Box::pin(play(scene, rng)) };

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let node = scene.any_node(&mut rng);
    scene.begin(&KIND, &[node], "it needs a snapshot");
    leave_behind(scene, node, &mut rng).await;
    start_shakily(scene, node, &mut rng).await;
    Ok(())
}

pub(super) async fn leave_behind(scene: &Scene, node: NodeId, rng: &mut Rng) {
    scene.cluster.inject(&Fault::Isolate { target: Target::Node(node), direction: Direction::Both });
    runtime::sleep(Duration::from_millis(rng.between(1500, 4000))).await;
    scene.cluster.inject(&Fault::HealPartitions);
}

/// The power often fails while the node creates a store, installs a snapshot or repairs itself.
pub(super) async fn start_shakily(scene: &Scene, node: NodeId, rng: &mut Rng) {
    for _ in 0..rng.below(4) {
        let operation = rng.between(1, if scene.cluster.machine(node).is_up() { 40 } else { 120 });
        scene.cluster.inject(&Fault::CrashInDisk {
            target: Target::Node(node),
            operation,
            unsynced: unsynced(rng),
        });
        scene.cluster.restart(node);
        pause(rng, 1500).await;
    }
    scene.cluster.restart(node);
}
