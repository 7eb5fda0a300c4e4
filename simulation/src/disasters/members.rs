//! Checks that no change of the members and no move is in progress.

use std::sync::atomic::Ordering;

use lovebird_core::ports::transport::{Health, Standing};

use super::Broken;
use super::world::{NODES, StoryWorld};

/// `replicas` is the number of nodes that hold each named list. `None` stands for all.
pub(super) async fn check(
    world: &StoryWorld,
    has_directory: bool,
    replicas: Option<u32>,
) -> Result<(), Broken> {
    for id in NODES {
        let node = world.node(id)?;
        if node.health() != Health::Ready {
            return Err(format!("node {id} is not ready: {:?}", node.health()).into());
        }
        let (report, members) = (node.groups_report(), node.status().members);
        let disks = world.machines.iter().map(|machine| machine.incarnation.load(Ordering::Relaxed));
        if !members.iter().map(|member| member.incarnation).eq(disks.clone()) {
            return Err(format!("the members on node {id} are not the present disks: {members:?}").into());
        }
        if has_directory {
            let directory = report.directory.ok_or("there is no directory")?;
            if directory.rebalance.is_some()
                || !directory.nodes.values().map(|node| node.disk.incarnation).eq(disks)
                || directory.placements.values().any(|placement| !placement.is_settled)
            {
                return Err(format!("the groups still move: {directory:?}").into());
            }
        }
        for group in report.replicas.iter().map(|replica| replica.group).chain([0]) {
            let status = node.endpoint().status(group).await?;
            let is_named = group != 0 && world.lists().any(|list| list == group);
            let wanted = replicas.filter(|_| is_named).map_or(NODES.len(), |count| count as usize);
            if status.is_joint()
                || status.members.len() != wanted
                || status.members.iter().any(|member| member.standing != Standing::Voter)
            {
                return Err(format!("group {group} on node {id} has the members {:?}", status.members).into());
            }
        }
    }
    Ok(())
}
