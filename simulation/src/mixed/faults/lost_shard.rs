//! Two of five nodes are lost for good, and with them the majority of a shard. The operator revives it, often gives up
//! midway, and adds two new nodes.

use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Change;

use super::lost_majority::lose;
use super::{Kind, some_of};
use crate::cluster::{Cluster, DOWNTIME};
use crate::mixed::scene::{Broken, INTERVAL, Scene, until};
use crate::plan::{Fault, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "lost shard",
    weight: 10,
    fits: |plan| {
        plan.may_fork() && plan.nodes >= 5 && plan.groups.is_some_and(|groups| groups.replicas == Some(3))
    },
    play: |scene, rng| Box::pin(play(scene, rng)),
};

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let five = |cluster: &Cluster| cluster.spare_voters().filter(|voters| voters.len() >= 5);
    let Some((_claim, _)) = scene.claim(five).await else { return Ok(()) };
    let shards = &Vec::from_iter(scene.cast().groups().into_iter().filter(|group| *group != 0));
    if shards.is_empty() {
        return Ok(());
    }
    let voters = Vec::from_iter(
        cluster.leader_of(*rng.one_of(shards)).ok_or("a whole cluster has a leader")?.voters(),
    );
    let lost = some_of(&voters, 2, &mut rng);
    scene.begin(&KIND, &lost, "for good");
    lose(scene, &lost, shards, &mut rng).await;

    for &group in shards {
        until(async || {
            let patience = *Rng::new(runtime::random_u64(), 0).one_of(&[INTERVAL / 10, DOWNTIME, DOWNTIME]);
            let revived = runtime::timeout(patience, scene.operator().for_group(group).revive(&lost)).await;
            match revived.map_err(|_| "the operator has given up")? {
                Ok(result) => scene.checker.record("revivals", format_args!("group {group}: {result}")),
                Err(error) if error.to_string().contains("needs no revival") => {}
                Err(error) => return Err(format!("group {group} is not revived: {error}").into()),
            }
            Ok(())
        })
        .await?;
    }
    // A shard that was on its way to other nodes may have needed no revival.
    for &node in &lost {
        until(async || Ok(scene.operator().change(Change::Remove { node }, None, |_| {}).await?)).await?;
    }
    runtime::sleep(DOWNTIME).await;
    for node in lost {
        cluster.machine(node).take_new_disk(IfEmpty::Wait);
        cluster.inject(&Fault::Deploy { node, newer: true });
        scene.newcomers.borrow_mut().insert(node);
        cluster.let_start(node);
    }
    Ok(())
}
