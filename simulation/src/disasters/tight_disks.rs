//! Other programs take nearly all room on some disks. No node stops, and reads go on. Commands enter the logs exactly
//! if a majority has room.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::Broken;
use super::list::List;
use super::operator::Operator;
use super::world::{NODES, StoryWorld};
use crate::cluster::{OPERATOR, address};
use crate::lock;
use crate::plan::Rng;

/// The floor of the nodes' ledgers. It is so large that nothing a story writes or purges changes a node's shortage.
const FLOOR_BYTES: u64 = 4 << 20;

/// Long enough for all nodes to hear of a shortage, and for the leaders to hand over.
const PHASE: Duration = Duration::from_secs(8);

/// Gives the room back in the end. The caller checks that all clients are served again.
pub(super) async fn play(
    world: &Arc<StoryWorld>,
    operator: &mut Operator,
    rng: &mut Rng,
) -> Result<(), Broken> {
    // A node watches only a disk that has a size at its start.
    world.kill_all();
    world.machines.iter().for_each(|machine| machine.disk.set_size(Some(50 * FLOOR_BYTES)));
    operator.recover().await?;

    let mut nodes = NODES;
    nodes.rotate_left(rng.below(3) as usize);
    let tight = &nodes[..rng.between(1, 4) as usize];
    for id in tight {
        let free = rng.below(3) * FLOOR_BYTES + FLOOR_BYTES / 2;
        world.journal.record("tight disks", format!("node {id} has {free} bytes free"));
        world.machine(*id).disk.leave_free(free);
    }
    runtime::sleep(PHASE).await;
    let before = records(world).await?;
    runtime::sleep(PHASE).await;
    let added = records(world).await?.saturating_sub(before);
    if (added > 0) != (tight.len() == 1) {
        return Err(format!("the nodes {tight:?} have no room, and the logs grew by {added} records").into());
    }
    for group in world.lists() {
        check_read(world, group).await?;
    }
    world.machines.iter().for_each(|machine| machine.disk.leave_free(u64::MAX));
    Ok(())
}

/// The records in the longest log of each list. Fails if a node has stopped.
async fn records(world: &StoryWorld) -> Result<u64, Broken> {
    let mut sum = 0;
    for group in world.lists() {
        let mut longest = 0;
        for id in NODES {
            let endpoint = world.node(id)?.endpoint();
            longest = endpoint.status(group).await?.last.max(longest);
        }
        sum += longest;
    }
    Ok(sum)
}

/// A paused follower is behind, so any node may answer.
async fn check_read(world: &StoryWorld, group: GroupId) -> Result<(), Broken> {
    let oracle = lock(&world.oracle).clone();
    let options = ClientOptions { group, ..ClientOptions::default() };
    for id in NODES {
        let client = Client::<List>::over_with(&world.transport(OPERATOR), [address(id)], options);
        if let Ok(answered) = client.query((), Read::Linearizable).await {
            return oracle.check_acknowledged(group, &answered.answer);
        }
    }
    Err(format!("no node serves reads of group {group} while the disks are tight").into())
}
