//! Decides when a node that joins automatically is ready.
//!
//! After a restore, all data is on one node. An operator, or Kubernetes, takes ready nodes as a sign that any one
//! of them may fail. So it is not enough that a new node can answer requests: it must also vote.

use std::time::Duration;

use lovebird_core::format::directory::{DIRECTORY_GROUP, Directory};
use lovebird_core::ports::runtime;

use crate::NodeId;
use crate::host::AnyNode;
use crate::operations::Standing;
use crate::status::{GroupsReport, Health, Role, Status};

/// Pause between two looks at the node's own state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether the change that makes this node a voter is complete. Half-way, the former voters are still needed.
pub(super) fn votes(status: &Status) -> bool {
    let mut disks = status.members.iter().filter(|member| member.id == status.id);
    disks.next().is_some_and(|disk| disk.standing == Standing::Voter) && disks.next().is_none()
}

/// Waits until the node votes wherever it is needed.
pub(super) async fn wait(node: AnyNode) {
    while !has_arrived(&node).await {
        runtime::sleep(POLL_INTERVAL).await;
    }
}

async fn has_arrived(node: &AnyNode) -> bool {
    let status = node.status();
    if node.health() != Health::Ready || !votes(&status) {
        return false;
    }
    // A ready node knows the directory, if there is one.
    let GroupsReport { directory, replicas, .. } = node.groups_report();
    let Some(directory) = directory.filter(|it| !it.placements.is_empty()) else {
        return true;
    };
    let endpoint = node.endpoint();
    holds_its_groups(&directory, status.id)
        && replicas.iter().all(|replica| replica.role != Role::Learner)
        && endpoint.status(DIRECTORY_GROUP).await.is_ok_and(|it| votes(&it))
}

/// Whether each group has either settled with `node` as a voter, or has enough voters without it.
fn holds_its_groups(directory: &Directory, node: NodeId) -> bool {
    directory.live_names().all(|(_, name)| {
        let wanted = name.replicas.map_or(usize::MAX, |replicas| replicas as usize);
        name.groups().filter_map(|group| directory.placements.get(&group)).all(|placement| {
            let is_lost = placement.voters.is_empty();
            match placement.voters.iter().any(|voter| voter.node == node) {
                true => placement.is_settled,
                false => is_lost || placement.voters.len() >= wanted,
            }
        })
    })
}
