//! Up to two nodes that join by themselves start on empty mount points. Later, the operator mounts each disk that the
//! cluster has not given up. No byte is lost, so no record may be.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime;

use super::{Kind, some_of};
use crate::cluster::{Cluster, DOWNTIME};
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Feature, Rng};
use crate::world::Crash;

pub(crate) const KIND: Kind = Kind {
    name: "empty mounts",
    weight: 4,
    fits: |plan| plan.has(Feature::AutoJoin),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let Some((_claim, voters)) = scene.claim(Cluster::intact_voters).await else { return Ok(()) };
    let nodes = some_of(&voters, *rng.one_of(&[1, 2, 2]), &mut rng);
    scene.begin(&KIND, &nodes, "their disks are intact");
    let mut volumes = Vec::new();
    for machine in nodes.iter().map(|node| cluster.machine(*node)) {
        cluster.kill(machine.id, Crash::Process);
        volumes.push((machine, machine.disk.copy(), machine.incarnation.load(Ordering::Relaxed)));
        machine.take_new_disk(IfEmpty::Replace);
        cluster.restart(machine.id);
    }
    runtime::sleep(Duration::from_millis(rng.between(2000, 8000))).await;

    nodes.iter().for_each(|node| cluster.keep_down(*node));
    runtime::sleep(DOWNTIME).await;
    for (machine, volume, incarnation) in volumes {
        let mut members = cluster.statuses_of(0).into_iter().flat_map(|status| status.members);
        let is_admitted = members.any(|member| member.id == machine.id && member.incarnation != incarnation);
        if !is_admitted && !cluster.has_entries(machine.id) {
            scene.checker.record("mounted disks", format_args!("node {}", machine.id));
            machine.take_new_disk(IfEmpty::Replace);
            machine.disk.replace_by(&volume);
        }
    }
    nodes.iter().for_each(|node| cluster.let_start(*node));
    Ok(())
}
