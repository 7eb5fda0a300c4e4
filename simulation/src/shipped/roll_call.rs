//! Reads from each replica, once the cluster has recovered and its clients have ended. The verdict then finds a replica that is still
//! wrong.

use std::collections::BTreeSet;
use std::sync::Arc;

use lovebird::NodeId;
use lovebird::shards::GroupId;

use super::clients::Clients;
use crate::mixed::check::recovery::{PROBE, TIMEOUT};
use crate::mixed::faults::store_damage::folders;
use crate::mixed::scene::{Broken, Scene, until};
use crate::plan::{ReadKind, Rng};

pub(super) async fn roll_call(scene: &Scene, clients: &Arc<Clients>) -> Result<(), Broken> {
    let ask_all = async || {
        let members = scene.whole_members()?;
        for group in scene.cast().groups() {
            ask_replicas(scene, clients, group, &members).await?;
        }
        Ok(())
    };
    until(ask_all).await?;
    if clients.lives.present().settle() { until(ask_all).await } else { Ok(()) }
}

/// Checks that exactly the group's members have its store, and that each of them answers.
async fn ask_replicas(
    scene: &Scene,
    clients: &Arc<Clients>,
    group: GroupId,
    members: &[NodeId],
) -> Result<(), Broken> {
    let leader = scene.cluster.leader_of(group).ok_or("no node leads")?;
    let (mut answers, mut contents) = (BTreeSet::new(), BTreeSet::new());
    for &node in members {
        let is_holder = leader.members.iter().any(|member| member.id == node);
        let stores = folders(scene.cluster.machine(node), group);
        if stores.len() != usize::from(is_holder && scene.cast().is_on_disk(group)) {
            let voters = leader.voters();
            return Err(
                format!("group {group} is on {voters:?}, but node {node} has the stores {stores:?}").into()
            );
        }
        if is_holder {
            let caller = clients.connect(PROBE, Some(&[node]));
            let rng = Rng::new(scene.plan.seed, group.into());
            let answer = caller.read_from(Some(group), ReadKind::Linearizable, TIMEOUT, rng).await;
            answers
                .insert(answer.map_err(|error| format!("node {node} does not read group {group}: {error}"))?);
        }
        if !stores.is_empty() && clients.has_diaries {
            contents.insert(scene.cluster.node(node)?.describe_store(group).await?);
        }
    }
    // A user's values may have several encodings, and an answer may depend on the time.
    match clients.has_diaries && (answers.len() > 1 || contents.len() > 1) {
        true => Err(format!("the replicas of group {group} differ in their answers or their stores").into()),
        false => Ok(()),
    }
}
