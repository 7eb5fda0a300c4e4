//! Some node gets the lead, and then loses the others. They elect a new leader and take writes, while a client keeps
//! reading from it by lease.

use std::time::Duration;

use lovebird::shards::GroupId;
use lovebird::{NodeId, Read};
use lovebird_core::ports::runtime;

use super::{Kind, VISITOR};
use crate::mixed::scene::{Broken, INTERVAL, Scene, pause};
use crate::plan::Rng;

pub(crate) const KIND: Kind =
    Kind { name: "deposed leader", weight: 2, fits: |_| true, play: |scene, rng| Box::pin(play(scene, rng)) };

const LENGTH: Duration = Duration::from_millis(2500);

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let group = scene.cast.as_ref().map_or(0, |cast| *rng.one_of(&cast.groups()));
    let successor = scene.any_node(&mut rng);
    drop(runtime::timeout(LENGTH, scene.operator().for_group(group).hand_over(Some(successor))).await);
    pause(&mut rng, 500).await;
    let Some(leader) = cluster.leader_of(group).map(|status| status.id) else { return Ok(()) };
    let others: Vec<NodeId> = cluster.ids().into_iter().filter(|node| *node != leader).collect();
    // A reset looks like the leader's death, so the followers need not wait for their timers.
    let resets = rng.coin_flip();
    scene.begin(&KIND, &[leader], format_args!("group {group}, with resets: {resets}"));
    let separate = |is_on: bool| {
        for (from, to) in others.iter().flat_map(|other| [(leader, *other), (*other, leader)]) {
            cluster.links().set(from, to, |link| {
                if resets { link.resets_per_mille = 1000 * u32::from(is_on) } else { link.cut = is_on }
            });
        }
    };
    separate(true);
    _ = runtime::timeout(LENGTH, write_and_read(scene, group, leader, &others)).await;
    separate(false);
    Ok(())
}

async fn write_and_read(scene: &Scene, group: GroupId, leader: NodeId, others: &[NodeId]) {
    let Some(cast) = &scene.cast else { return std::future::pending().await };
    let writer = cast.visitor(VISITOR, Some(others));
    let reader = cast.visitor(VISITOR, Some(&[leader]));
    loop {
        if scene.cluster.leader_of(group).is_some_and(|status| status.id != leader) {
            writer.insist(group).await;
        }
        drop(reader.read(group, Read::Lease, INTERVAL).await);
        runtime::sleep(INTERVAL / 8).await;
    }
}
