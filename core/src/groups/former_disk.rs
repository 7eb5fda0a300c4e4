//! Finds the groups that cannot do without the former disk of a node. Once that disk is replaced, it can never return.
//!
//! A majority of a group's voters has each acknowledged record. So any half of the voters has all of them. If exactly half
//! remain, the group has no majority, but the cluster revives it without a loss after the replacement.

use std::collections::BTreeSet;

use super::operating::REPLY_TIMEOUT;
use crate::format::directory::{DIRECTORY_GROUP, Directory};
use crate::format::identity::{GroupId, NodeId};
use crate::instance::Instance;
use crate::ports::runtime::{self, join_all};
use crate::ports::transport::{GroupsReport, GroupsRequest, ReplicaActivity, Role};

const ALARM: &str = "former disk";

/// Holds back a node that was told to replace its disk, while a group needs the former one. The order may be left over
/// from an earlier loss, and the empty directory may only be a mount point without its volume.
pub(crate) async fn wait_until_spare(first: &Instance) {
    let own = first.peers.local();
    let telemetry = first.replica.telemetry();
    // A disk that is a member has passed this check in an earlier run, or an operator has asked for the change.
    while !first.consensus.membership().members.contains_key(&own) {
        match ask_for_needs(first).await.as_deref() {
            Some([]) => break,
            Some([label, ..]) => {
                let text = format!(
                    "this node does not replace its former disk, because the group {label} has no majority without it. Mount that \
                     disk and restart this node, or start the other nodes. Only if the disk is lost for good, run \
                     `lovebird replace {0} {0}={1}`, and then `lovebird groups revive` or `lovebird groups recreate`",
                    own.node,
                    first.peers.own_address()
                );
                telemetry.raise_alarm(ALARM, text, std::time::Duration::MAX);
            }
            None => crate::throttled!(info, "no member has said yet whether a group needs the former disk"),
        }
        runtime::sleep(REPLY_TIMEOUT / 4).await;
    }
    telemetry.end_alarm(ALARM);
}

/// The labels of the groups that need the former disk. `None` if the members cannot tell yet.
async fn ask_for_needs(first: &Instance) -> Option<Vec<String>> {
    let peers = &first.peers;
    let own = peers.local().node;
    let cluster = peers.cluster().id();

    // The settings may name only some of the members. A node with an empty log names none.
    let asked = peers.others(&first.consensus.membership()).into_iter().map(|address| async move {
        let endpoint = peers.endpoint(&address);
        let status = peers.patience().timeout(REPLY_TIMEOUT, endpoint.status(0)).await.ok()?.ok()?;
        (status.cluster.id == cluster && !status.members.is_empty()).then_some((address, status))
    });
    let asked: Vec<_> = asked.collect();
    let mut addresses = BTreeSet::new();
    let mut informed = BTreeSet::new();
    for (address, status) in join_all(asked).await.into_iter().flatten() {
        informed.insert(status.id);
        addresses.insert(address);
        addresses.extend(status.members.into_iter().map(|member| member.address));
    }

    let asked = addresses.into_iter().map(|address| async move {
        let endpoint = peers.endpoint(&address);
        let request = GroupsRequest { with_replicas: true, ..GroupsRequest::default() };
        peers.patience().timeout(REPLY_TIMEOUT, endpoint.groups(request)).await.ok()?.ok()
    });
    let asked: Vec<_> = asked.collect();
    let mut reports: Vec<GroupsReport> = join_all(asked).await.into_iter().flatten().collect();
    reports.retain(|report| {
        report.node != own && report.directory.as_ref().is_none_or(|it| it.cluster == cluster)
    });

    let directories = reports.iter().filter_map(|report| report.directory.as_ref());
    let Some(directory) = directories.max_by_key(|directory| directory.index) else {
        // Silence must not pass for a cluster without groups, and neither must a node that is still starting.
        let has_answer = reports.iter().any(|report| informed.contains(&report.node));
        let mut replicas = reports.iter().flat_map(|report| &report.replicas);
        return (has_answer && replicas.all(|replica| replica.group <= DIRECTORY_GROUP)).then(Vec::new);
    };
    // A group that is still being founded may be waiting for this very replacement.
    let mut groups = groups_in_need(&reports, directory, own);
    groups.retain(|group| directory.placements[group].founders.is_empty());
    Some(groups.into_iter().map(|group| directory.label(group)).collect())
}

/// The groups on the node `own` that do not [survive](survives) on the other nodes, which have sent these reports.
pub fn groups_in_need(reports: &[GroupsReport], directory: &Directory, own: NodeId) -> Vec<GroupId> {
    let needy = directory.placements.iter().filter(|(group, placement)| {
        placement.replicas().any(|replica| replica.node == own)
            && !survives(reports, **group, &placement.voting_nodes(), placement.is_settled)
    });
    needy.map(|(group, _)| *group).collect()
}

/// Whether the replicas that run have all acknowledged records. Unless the group `is_settled`, its true voters may still
/// differ from `voters`, so it must also have a leader.
pub fn survives(
    reports: &[GroupsReport],
    group: GroupId,
    voters: &BTreeSet<NodeId>,
    is_settled: bool,
) -> bool {
    let mut running = BTreeSet::new();
    let mut has_leader = false;
    for report in reports {
        let Ok(place) = report.replicas.binary_search_by_key(&group, |replica| replica.group) else {
            continue;
        };
        let replica = &report.replicas[place];
        // Another empty node has a replica of the directory, too, but has never heard from a leader.
        let counts = replica.role != Role::Learner || replica.leader.is_some();
        if counts && !matches!(replica.activity, ReplicaActivity::Stopped(_)) {
            running.insert(report.node);
            has_leader |= replica.leader == Some(report.node);
        }
    }
    2 * running.intersection(voters).count() >= voters.len() && (is_settled || has_leader)
}
