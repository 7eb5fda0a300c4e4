//! Most disks are lost for good, and the operator rescues the cluster from the others.

use lovebird::NodeId;
use lovebird::shards::GroupId;
use lovebird_core::ports::runtime;

use super::{Kind, some_of};
use crate::cluster::{Cluster, DOWNTIME};
use crate::mixed::cast::Fork;
use crate::mixed::check::archive::checked_points;
use crate::mixed::operator::rescue;
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::{Fault, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "lost majority",
    weight: 1,
    fits: |plan| plan.may_lose_data() && plan.may_fork(),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let intact = |cluster: &Cluster| cluster.spare_voters().filter(|voters| voters.len() > 1);
    let Some((_claim, voters)) = scene.claim(intact).await else { return Ok(()) };
    let survivors = some_of(&voters, voters.len() as u64 / 2, &mut rng);
    let mut placements =
        cluster.directory().into_iter().flat_map(|directory| directory.placements.into_values());
    if placements.any(|placement| survivors.iter().all(|node| !placement.voting_nodes().contains(node))) {
        return Ok(());
    }
    let lost: Vec<NodeId> = cluster.ids().into_iter().filter(|node| !survivors.contains(node)).collect();
    scene.begin(&KIND, &lost, "for good");
    lose(scene, &lost, &scene.cast().groups(), &mut rng).await;
    cluster.close().await;
    lost.iter().for_each(|node| cluster.let_start(*node));
    rescue(scene, &survivors, &mut rng)
}

/// Cuts these nodes off, so that they may have records of their own, and then keeps them down. The groups must keep all
/// that a survivor has applied.
pub(super) async fn lose(scene: &Scene, lost: &[NodeId], groups: &[GroupId], rng: &mut Rng) {
    let cluster = &scene.cluster;
    for survivor in cluster.ids().into_iter().filter(|node| !lost.contains(node)) {
        lost.iter().for_each(|node| cluster.links().cut(*node, survivor));
    }
    pause(rng, 1500).await;
    for &node in lost {
        cluster.keep_down(node);
        cluster.machine(node).lose_for_good();
    }
    cluster.inject(&Fault::HealPartitions);
    runtime::sleep(DOWNTIME).await;
    // From here on, the checker cannot judge the earlier points of this life.
    if let Some(archive) = &scene.archive {
        checked_points(scene, archive).await;
    }
    let applied = |group| cluster.statuses_of(group).iter().map(|status| status.applied).max().unwrap_or(0);
    let ends: Vec<(GroupId, u64)> = groups.iter().map(|group| (*group, applied(*group))).collect();
    scene.cast().on_fork(Fork::Loss(&ends));
}
