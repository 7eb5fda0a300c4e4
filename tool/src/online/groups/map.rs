//! The map of a cluster's groups: the directory, and what each node says about its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::NodeId;
use lovebird::clients::TransportError;
use lovebird::operations::OperatorError;
use lovebird::shards::directory::DIRECTORY_GROUP;
use lovebird::shards::{Directory, GroupId};
use lovebird::status::{GroupsReport, ReplicaActivity, ReplicaStatus, Role};
use lovebird_core::format::directory::KAFKA_NAME;
use lovebird_core::ports::runtime::{self, Instant};
use serde::Serialize;

use crate::failure::Failure;
use crate::online::Cluster;

/// Timeout for a node's report. A paused node delays each map by this time.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause between two maps, while a command waits.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct GroupMap {
    /// The newest directory that any node knows.
    pub(crate) directory: Directory,
    /// The nodes that have answered.
    pub(crate) nodes: BTreeMap<NodeId, NodeReplicas>,
}

#[derive(Clone, Debug)]
pub(crate) struct NodeReplicas {
    /// The address at which the node has answered.
    pub(crate) address: String,
    pub(crate) replicas: BTreeMap<GroupId, ReplicaStatus>,
}

/// The condition of a group. If several apply, the first one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GroupState {
    /// No replica has survived a rescue or a restore.
    Lost,
    NoLeader,
    /// The group serves, but one of its replicas does not run on a node that does.
    Stopped,
    /// The members do not match the directory yet.
    Moving,
    Awake,
    Asleep,
}

impl GroupState {
    pub(crate) fn is_trouble(self) -> bool {
        self <= GroupState::Stopped
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            GroupState::Lost => "lost",
            GroupState::NoLeader => "without a leader",
            GroupState::Stopped => "with a stopped replica",
            GroupState::Moving => "moving",
            GroupState::Awake => "awake",
            GroupState::Asleep => "asleep",
        }
    }
}

/// One group, as the tool shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct GroupRow {
    pub(crate) group: String,
    pub(crate) id: GroupId,
    pub(crate) state: GroupState,
    pub(crate) leader: Option<NodeId>,
    /// The node that the directory names as the leader.
    pub(crate) intended_leader: Option<NodeId>,
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    pub(crate) leaving: BTreeSet<NodeId>,
    /// The highest log index that a replica has applied.
    pub(crate) applied: Option<u64>,
    /// The nodes on which the replica does not run, each with the reason.
    pub(crate) stopped: BTreeMap<NodeId, String>,
}

impl GroupMap {
    /// Asks the nodes at `addresses`, and no others. `None` if the cluster has only one group.
    pub(crate) async fn of(
        cluster: &Cluster,
        addresses: &[String],
    ) -> Result<Option<GroupMap>, OperatorError> {
        combine(ask(cluster, addresses).await)
    }

    /// Asks the nodes at `addresses`, and then the other nodes that the directory names.
    pub(crate) async fn around(
        cluster: &Cluster,
        addresses: &[String],
    ) -> Result<Option<GroupMap>, OperatorError> {
        let mut answers = ask(cluster, addresses).await;
        let Some(map) = combine(answers.clone())? else { return Ok(None) };
        let others = map.directory.nodes.iter().filter(|(id, _)| !map.nodes.contains_key(id));
        let others = others.map(|(_, node)| node.address.clone()).filter(|at| !addresses.contains(at));
        answers.extend(ask(cluster, &others.collect::<Vec<_>>()).await);
        combine(answers)
    }

    /// Like [`GroupMap::around`] for the given nodes, but retries.
    pub(crate) async fn find(cluster: &Cluster, task: &str) -> Result<Option<GroupMap>, Failure> {
        let deadline = Instant::now() + cluster.timeout;
        loop {
            match GroupMap::around(cluster, &cluster.nodes).await {
                Err(error) if error.is_retryable() && Instant::now() < deadline => {}
                found => return found.map_err(|error| cluster.failure(task, error, "status")),
            }
            runtime::sleep(INTERVAL).await;
        }
    }

    /// Like [`GroupMap::find`], but fails if the cluster has only one group.
    pub(crate) async fn require(cluster: &Cluster, task: &str) -> Result<GroupMap, Failure> {
        let reason = "this cluster has only one group: its program does not call `NodeBuilder::groups`";
        let map = GroupMap::find(cluster, task).await?;
        map.ok_or_else(|| cluster.failure(task, OperatorError::Refused(reason.to_owned()), "status"))
    }

    /// The groups that `text` stands for: all groups of a name, or one group.
    pub(crate) fn select(&self, text: &str) -> Result<Vec<GroupId>, OperatorError> {
        match (self.directory.find(text), self.directory.names.get(text)) {
            (Some(group), _) => Ok(vec![group]),
            (None, Some(name)) => Ok(name.groups().collect()),
            (None, None) => Err(self.unknown(text)),
        }
    }

    /// The one group with this label.
    pub(crate) fn group(&self, label: &str) -> Result<GroupId, OperatorError> {
        self.directory.find(label).ok_or_else(|| self.unknown(label))
    }

    fn unknown(&self, text: &str) -> OperatorError {
        if let Some(name) = text.split('/').next().filter(|name| self.directory.is_deleted(name)) {
            return OperatorError::Refused(format!("{name} was deleted with all its groups"));
        }
        let names = self.directory.live_names();
        let known: String =
            names.map(|(text, name)| format!(", {text}/0 to {text}/{}", name.count - 1)).collect();
        OperatorError::Refused(format!("there is no group {text:?}: the groups are 0, directory{known}"))
    }

    /// The nodes that should hold a group.
    pub(crate) fn holders(&self, group: GroupId) -> BTreeSet<NodeId> {
        match self.directory.placements.get(&group) {
            Some(placement) => placement.replicas().map(|replica| replica.node).collect(),
            None => self.directory.nodes.keys().copied().collect(),
        }
    }

    /// The address at which a node has answered, or else the one in the directory.
    pub(crate) fn address(&self, node: NodeId) -> Option<&String> {
        let answered = self.nodes.get(&node).map(|node| &node.address);
        answered.or_else(|| Some(&self.directory.nodes.get(&node)?.address))
    }

    /// The replicas of a group on the nodes that have answered.
    pub(crate) fn replicas(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &ReplicaStatus)> {
        let replica = move |node| Some((node, self.nodes.get(&node)?.replicas.get(&group)?));
        self.holders(group).into_iter().filter_map(replica)
    }

    /// The leader of a group, with its replica. If the leader's node has not answered, returns the replica of a follower.
    pub(crate) fn leader(&self, group: GroupId) -> Option<(NodeId, &ReplicaStatus)> {
        let led = self.replicas(group).filter_map(|(_, replica)| Some((replica.leader?, replica)));
        let (leader, witness) =
            led.max_by_key(|(_, replica)| (replica.term, replica.role == Role::Leader))?;
        // The leader itself knows best, because its followers may not have noticed that it has stepped down.
        (witness.role == Role::Leader || !self.nodes.contains_key(&leader)).then_some((leader, witness))
    }

    /// Describes the directory's own group, or a group of a name.
    pub(crate) fn row(&self, id: GroupId) -> GroupRow {
        let (placement, leader) = (self.directory.placements.get(&id), self.leader(id));
        let reason = |(node, replica): (NodeId, &ReplicaStatus)| {
            Some((node, replica.activity.why_not_running()?.to_owned()))
        };
        let stopped: BTreeMap<NodeId, String> = self.replicas(id).filter_map(reason).collect();
        let state = match (placement, leader) {
            (Some(placement), _) if placement.is_lost() => GroupState::Lost,
            (_, None) => GroupState::NoLeader,
            _ if !stopped.is_empty() => GroupState::Stopped,
            (Some(placement), _) if !placement.is_settled => GroupState::Moving,
            (_, Some((_, replica))) if replica.activity == ReplicaActivity::Asleep => GroupState::Asleep,
            _ => GroupState::Awake,
        };
        let [voters, learners, leaving] = match placement {
            Some(placement) => [&placement.voters, &placement.learners, &placement.leaving]
                .map(|replicas| replicas.iter().map(|replica| replica.node).collect()),
            None => {
                let votes = |id: &NodeId| self.directory.nodes[id].should_vote();
                let (voters, learners) = self.holders(id).into_iter().partition(votes);
                [voters, learners, BTreeSet::new()]
            }
        };
        GroupRow {
            group: self.directory.label(id),
            id,
            state,
            leader: leader.map(|(node, _)| node),
            intended_leader: placement.filter(|placement| !placement.is_lost()).map(|at| at.leader),
            voters,
            learners,
            leaving,
            applied: self.replicas(id).map(|(_, replica)| replica.applied).max(),
            stopped,
        }
    }

    /// The groups of all names.
    pub(crate) fn rows(&self) -> Vec<GroupRow> {
        self.directory.placements.keys().map(|group| self.row(*group)).collect()
    }

    /// The directory's own group, and the groups of all names.
    pub(crate) fn further_groups(&self) -> impl Iterator<Item = GroupId> {
        [DIRECTORY_GROUP].into_iter().chain(self.directory.placements.keys().copied())
    }
}

type NodeAnswer = (String, Result<GroupsReport, TransportError>);

async fn ask(cluster: &Cluster, addresses: &[String]) -> Vec<NodeAnswer> {
    let ask_one = async |address: &String| {
        let late = |_| {
            Err(TransportError::Unreachable {
                address: address.clone(),
                reason: "no answer in time".to_owned(),
            })
        };
        let report = runtime::timeout(REPLY_TIMEOUT, report_of(cluster, address)).await;
        (address.clone(), report.unwrap_or_else(late))
    };
    join_all(addresses.iter().map(ask_one)).await
}

async fn report_of(cluster: &Cluster, address: &str) -> Result<GroupsReport, TransportError> {
    cluster.node(address).groups().await.remove(0).1
}

/// Builds the map for the cluster of the first node that has a directory. Returns `None` only if a node's program has no groups of its own,
/// and no node has a directory.
fn combine(answers: Vec<NodeAnswer>) -> Result<Option<GroupMap>, OperatorError> {
    let reports = || answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let directories = || reports().filter_map(|report| report.directory.as_ref());
    let cluster = directories().next().map(|directory| directory.cluster);
    let ours = directories().filter(|directory| Some(directory.cluster) == cluster);
    let newest = ours.max_by_key(|directory| directory.index).filter(|directory| !directory.nodes.is_empty());
    let Some(directory) = newest.cloned() else {
        let errors = || answers.iter().filter_map(|(_, answer)| answer.as_ref().err());
        return match (reports().next(), errors().find(|error| matches!(error, TransportError::Denied(_)))) {
            // `--kafka` alone causes a directory only when all nodes have it.
            _ if cluster.is_none()
                && reports().any(|report| report.machines.iter().all(|name| name == KAFKA_NAME)) =>
            {
                Ok(None)
            }
            (Some(_), _) => Err(OperatorError::Unavailable(
                "no node has the directory of the groups yet; a new cluster creates it when all nodes run"
                    .to_owned(),
            )),
            (None, Some(denial)) => Err(OperatorError::Refused(denial.to_string())),
            (None, None) => Err(OperatorError::Unavailable(
                errors().map(ToString::to_string).collect::<Vec<_>>().join("; "),
            )),
        };
    };
    let node = |(address, answer): NodeAnswer| {
        let report = answer.ok().filter(|report| directory.nodes.contains_key(&report.node))?;
        let replicas = report.replicas.into_iter().map(|replica| (replica.group, replica)).collect();
        let is_ours = report.directory.is_none_or(|theirs| theirs.cluster == directory.cluster);
        is_ours.then_some((report.node, NodeReplicas { address, replicas }))
    };
    let nodes = answers.into_iter().filter_map(node).collect();
    Ok(Some(GroupMap { directory, nodes }))
}

#[cfg(test)]
pub(crate) mod tests {
    use lovebird::services::Model;
    use lovebird::shards::GroupLimits;
    use lovebird::shards::directory::{ClusterNode, Name, Placement};
    use lovebird_core::format::identity::RaftId;

    use super::*;

    /// Three nodes with `count` sleeping groups of the name `orders`. The nodes take turns to lead.
    pub(crate) fn quiet_map(count: u32) -> GroupMap {
        let (disk, leader) = (|node| RaftId::new(node, 7), |group: GroupId| u64::from(group + 1) % 3 + 1);
        let limits = GroupLimits::default().with_commands_per_second(Some(500));
        let machine = "orders".to_owned();
        let name = Name { machine, model: Model::StateMachine, first: 2, count, replicas: None, limits };
        let placement = |group| {
            let voters = [1, 2, 3].map(disk).into();
            (group, Placement { voters, leader: leader(group), is_settled: true, ..Placement::default() })
        };
        let member =
            |id| (id, ClusterNode { disk: disk(id), address: format!("n:{id}"), votes: true, intent: None });
        let node = |id| {
            let replica = |group| ReplicaStatus {
                group,
                role: if leader(group) == id { Role::Leader } else { Role::Follower },
                term: 1,
                leader: Some(leader(group)),
                applied: 5,
                activity: ReplicaActivity::Asleep,
            };
            let replicas = (1..count + 2).map(|group| (group, replica(group))).collect();
            (id, NodeReplicas { address: format!("n:{id}"), replicas })
        };
        let directory = Directory {
            nodes: [1, 2, 3].map(member).into(),
            placements: name.groups().map(placement).collect(),
            names: [("orders".to_owned(), name)].into(),
            ..Directory::default()
        };
        GroupMap { directory, nodes: [1, 2, 3].map(node).into() }
    }

    pub(crate) fn replica(map: &mut GroupMap, node: NodeId, group: GroupId) -> &mut ReplicaStatus {
        map.nodes.get_mut(&node).unwrap().replicas.get_mut(&group).unwrap()
    }

    #[test]
    fn the_leader_of_the_highest_term_counts_unless_it_denies_to_lead() {
        let mut map = quiet_map(1);
        assert_eq!(map.row(2).leader, Some(1));
        let second = replica(&mut map, 2, 2);
        (second.role, second.term, second.leader) = (Role::Leader, 2, Some(2));
        assert_eq!(map.row(2).leader, Some(2));

        let mut map = quiet_map(1);
        replica(&mut map, 1, 2).leader = None;
        assert_eq!(map.row(2).state, GroupState::NoLeader);
        // The followers reach a leader that this tool does not reach.
        map.nodes.remove(&1);
        assert_eq!((map.row(2).leader, map.row(2).state), (Some(1), GroupState::Asleep));
    }

    #[test]
    fn a_node_without_a_directory_does_not_prove_that_there_is_one_group() {
        let answer = |machines: &[&str], directory| {
            let machines = machines.iter().map(|name| (*name).to_owned()).collect();
            (String::new(), Ok(GroupsReport { node: 1, machines, directory, replicas: Vec::new() }))
        };
        assert!(combine(vec![answer(&["orders"], None)]).unwrap_err().is_retryable());
        assert!(combine(vec![answer(&["orders"], None), answer(&[], None)]).unwrap().is_none());
        let with_directory = answer(&["orders"], Some(quiet_map(1).directory));
        assert!(combine(vec![answer(&[], None), with_directory]).unwrap().is_some());
    }
}
