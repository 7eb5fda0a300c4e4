//! The state machine of the directory.
//!
//! It only checks and records decisions. The nodes make these decisions before they propose them (`planner`). So a later build may place
//! groups differently, and still replays an old log to the same state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

use crate::collections::CollectMap;
use crate::format::directory::{
    ClusterNode, DIRECTORY_GROUP, Directory, GROUPS_MAX, GroupLimits, Intent, NAMES_MAX, Name, Placement,
    check_name, deleted_reason, replica_id, tombstone,
};
use crate::format::identity::{ClusterId, GroupId, NodeId, RaftId};
use crate::format::versions::Versions;
use crate::history::Archive;
use crate::ports::past::Past;
use crate::ports::runtime::{Signal, lock};
use crate::ports::transport::{HistoryReply, Question};
use crate::service::Model;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::state_machine::StateMachine;

/// A change of the directory. Each one is safe to repeat. New variants go last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Command {
    /// Gives the directory to a cluster. After a rescue or an import, the only node holds these `replicas`, and all others are gone.
    Adopt {
        cluster: ClusterId,
        node: NodeId,
        replicas: BTreeMap<GroupId, u64>,
        index_min: u64,
    },
    /// Copies the members of group 0.
    Members {
        version: (u64, u64),
        nodes: Vec<ClusterNode>,
    },
    /// Begins or ends changes of nodes. Refused if the directory shows another membership. An exclusive change is also refused while
    /// another one is in progress.
    Intend {
        members_version: (u64, u64),
        intents: BTreeMap<NodeId, Option<Intent>>,
        is_exclusive: bool,
    },
    /// Records that these leaving nodes hold no group any more.
    Drained(BTreeSet<NodeId>),
    /// Creates a name with one group for each choice.
    Create {
        name: String,
        machine: String,
        model: Model,
        replicas: Option<u32>,
        limits: GroupLimits,
        choices: Vec<Choice>,
    },
    Limit {
        name: String,
        limits: GroupLimits,
    },
    Rebalance {
        at_once: u32,
    },
    Lead {
        group: GroupId,
        node: NodeId,
    },
    /// Changes placements. Skips each move whose placement has changed meanwhile.
    Move(Vec<Move>),
    /// Drops all replicas of a group, and founds it again.
    Recreate(Move),
    Settle(Vec<Settled>),
    /// Replaces a name by its tombstone. Proposed only when the version for deletions is in force.
    Delete {
        name: String,
    },
}

/// The nodes of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Choice {
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) learners: BTreeSet<NodeId>,
    pub(super) leader: NodeId,
}

/// New nodes for a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Move {
    pub(super) group: GroupId,
    /// The [`Placement::version`] on which this decision is based.
    pub(super) version: u64,
    pub(super) to: Choice,
}

/// A leader's report that the members of its group match this [`Placement::version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settled {
    pub(super) group: GroupId,
    pub(super) version: u64,
    pub(super) versions: Versions,
}

/// Shows the latest state of a node's replica to the node's tasks.
#[derive(Debug, Default)]
pub(super) struct LocalDirectory {
    latest: Mutex<Arc<Directory>>,
    pub(super) changes: Signal,
}

impl LocalDirectory {
    /// The latest directory, unless it is still empty or describes the cluster before a rescue.
    pub(super) fn of_cluster(&self, cluster: ClusterId) -> Option<Arc<Directory>> {
        Some(self.get()).filter(|directory| directory.cluster == cluster)
    }

    pub(super) fn get(&self) -> Arc<Directory> {
        lock(&self.latest).clone()
    }

    fn set(&self, directory: Directory) {
        *lock(&self.latest) = Arc::new(directory);
        self.changes.raise();
    }
}

/// The state machine of the directory. It checks and records the nodes' decisions.
pub(super) struct DirectoryMachine(Arc<LocalDirectory>);

impl DirectoryMachine {
    pub(super) fn new(local: Arc<LocalDirectory>) -> Self {
        DirectoryMachine(local)
    }
}

/// Computes the directory from the past of its own group, without a node. The error is a sentence.
///
/// # Errors
/// Fails if the past cannot be read.
pub fn read_directory(past: Arc<dyn Past>) -> Result<Directory, String> {
    let (index, latest) = (past.last_index(), Arc::new(LocalDirectory::default()));
    let local = latest.clone();
    let make = Arc::new(move || DirectoryMachine::new(local.clone()).erase());
    let digest = Question::Digest { after: index, last: index };
    match Archive::new(past, ClusterId::default(), DIRECTORY_GROUP, make).ask(&digest, |_| {}) {
        HistoryReply::Failed(reason) => Err(reason),
        _ => Ok(Arc::unwrap_or_clone(latest.get())),
    }
}

impl StateMachine for DirectoryMachine {
    type Command = Command;
    /// The directory's index after the command, or the reason for a refusal.
    type Reply = Result<u64, String>;
    type Query = ();
    type Answer = Directory;
    type Snapshot = Directory;

    fn apply(&mut self, _: &Context, command: Command) -> Result<u64, String> {
        let next = changed(&self.0.get(), command)?;
        let index = next.index;
        self.0.set(next);
        Ok(index)
    }

    fn query(&self, _: &Context, (): ()) -> Directory {
        (*self.0.get()).clone()
    }

    fn snapshot(&self, _: u32) -> Directory {
        (*self.0.get()).clone()
    }

    fn restore(&mut self, _: u32, directory: Directory) {
        self.0.set(directory);
    }
}

/// Returns the directory after a command.
pub(super) fn changed(before: &Directory, command: Command) -> Result<Directory, String> {
    let mut directory = Directory { index: before.index + 1, ..before.clone() };
    match command {
        Command::Adopt { cluster, .. } if cluster == before.cluster => {}
        Command::Adopt { cluster, node, replicas, index_min } => {
            directory.index = directory.index.max(index_min);
            adopt(&mut directory, cluster, node, &replicas);
        }
        Command::Members { version, .. } if Some(version) <= before.members_version => {}
        Command::Members { version, nodes } => {
            directory.members_version = Some(version);
            directory.nodes =
                nodes.into_iter().map(|node| (node.disk.node, with_intent(node, before))).collect_map();
            if !directory.nodes.values().any(ClusterNode::should_vote) {
                directory.nodes.values_mut().for_each(|node| node.intent = None);
            }
        }
        Command::Intend { members_version, .. } if Some(members_version) != before.members_version => {
            return Err("the members have changed in the meantime".to_owned());
        }
        Command::Intend { intents, is_exclusive, .. } => intend(&mut directory, &intents, is_exclusive)?,
        Command::Drained(nodes) => drained(&mut directory, &nodes)?,
        Command::Create { name, machine, model, replicas, limits, choices } => {
            let first = directory.next_group();
            let new = Name { machine, model, first, count: choices.len() as u32, replicas, limits };
            create(&mut directory, name, new, &choices)?;
        }
        Command::Limit { name, limits } => {
            directory.names.get_mut(&name).ok_or("the cluster has no such name")?.limits = limits;
        }
        Command::Rebalance { at_once } => directory.rebalance = Some(at_once).filter(|at_once| *at_once > 0),
        Command::Lead { group, node } => {
            let placement = directory.placements.get_mut(&group).ok_or(NO_GROUP)?;
            if !placement.voting_nodes().contains(&node) {
                return Err(format!(
                    "node {node} does not vote in this group: choose one of {:?}",
                    placement.voting_nodes()
                ));
            }
            placement.leader = node;
        }
        Command::Move(moves) => moves.iter().for_each(|one| replace(&mut directory, one, moved)),
        Command::Recreate(one) => replace(&mut directory, &one, |directory, _, to| founded(directory, to)),
        Command::Settle(reports) => reports.into_iter().for_each(|report| settle(&mut directory, report)),
        Command::Delete { name } => delete(&mut directory, &name)?,
    }
    Ok(directory)
}

pub(super) const NO_GROUP: &str = "no name has a group with this id";

pub(super) const CANCELLED: &str = "another request has cancelled this change: the node stays a member";

fn adopt(directory: &mut Directory, cluster: ClusterId, node: NodeId, replicas: &BTreeMap<GroupId, u64>) {
    (directory.cluster, directory.members_version, directory.rebalance) = (cluster, None, None);
    directory.nodes.clear();
    for (group, placement) in &mut directory.placements {
        let voters =
            replicas.get(group).map(|incarnation| RaftId::new(node, *incarnation)).into_iter().collect();
        let (version, versions) = (directory.index, placement.versions);
        *placement =
            Placement { version, voters, leader: node, is_settled: true, versions, ..Placement::default() };
    }
}

/// Keeps the intent of a node until group 0 has made the same change.
fn with_intent(node: ClusterNode, before: &Directory) -> ClusterNode {
    let intent = before.nodes.get(&node.disk.node).and_then(|known| match known.intent? {
        Intent::Vote if node.votes => None,
        // The node may have been removed and added again. An operator must be able to keep it.
        Intent::Drained if known.disk != node.disk => Some(Intent::Leave),
        intent => Some(intent),
    });
    ClusterNode { intent, ..node }
}

fn intend(
    directory: &mut Directory,
    intents: &BTreeMap<NodeId, Option<Intent>>,
    is_exclusive: bool,
) -> Result<(), String> {
    let is_other = |(id, node): &(&NodeId, &ClusterNode)| {
        node.intent.is_some() && intents.get(id).copied().flatten().is_none()
    };
    if let Some((other, _)) = directory.nodes.iter().find(is_other).filter(|_| is_exclusive) {
        return Err(format!(
            "another change is in progress, for node {other}: wait for it, and look at the members again"
        ));
    }
    // A node votes only in place of one that leaves.
    if directory.nodes.iter().any(|(id, node)| node.is_leaving() && intents.get(id) == Some(&None)) {
        directory
            .nodes
            .values_mut()
            .for_each(|node| _ = node.intent.take_if(|intent| *intent == Intent::Vote));
    }
    for (id, node) in &mut directory.nodes {
        match (node.intent, intents.get(id)) {
            (_, None) | (Some(Intent::Drained), Some(Some(Intent::Leave))) => {}
            (Some(Intent::Drained), Some(_)) => {
                return Err(format!(
                    "node {id} has given up its groups for good: remove it, and add it again with an empty directory"
                ));
            }
            (_, Some(intent)) => node.intent = *intent,
        }
    }
    match directory.nodes.values().any(ClusterNode::should_vote) {
        true => Ok(()),
        false => {
            Err("all other voters are leaving, too: add one of them again, or add another voter first"
                .to_owned())
        }
    }
}

fn drained(directory: &mut Directory, nodes: &BTreeSet<NodeId>) -> Result<(), String> {
    let holds_groups =
        directory.placements.values().flat_map(Placement::replicas).any(|id| nodes.contains(&id.node));
    for (_, node) in directory.nodes.iter_mut().filter(|(id, _)| nodes.contains(id)) {
        if !node.is_leaving() {
            return Err(CANCELLED.to_owned());
        }
        node.intent = Some(Intent::Drained);
    }
    if holds_groups {
        Err("the node has just got another group: repeat the request".to_owned())
    } else {
        Ok(())
    }
}

fn create(directory: &mut Directory, text: String, name: Name, choices: &[Choice]) -> Result<(), String> {
    check_name(&text, name.count, name.replicas)?;
    match directory.names.get(&text) {
        Some(known) if (&known.machine, known.count) == (&name.machine, name.count) => return Ok(()),
        Some(Name { machine, count, .. }) => {
            return Err(format!(
                "{text} exists already, with {count} groups of {machine}: choose another name"
            ));
        }
        None if directory.is_deleted(&text) => return Err(deleted_reason(&text)),
        None => {}
    }
    name.first.checked_add(name.count).ok_or("the cluster has used up its group ids")?;
    let total = directory.placements.len() + choices.len();
    if total > GROUPS_MAX as usize || directory.live_names().count() >= NAMES_MAX {
        return Err(format!(
            "a cluster can have at most {NAMES_MAX} names and {GROUPS_MAX} groups; it would have {total} groups"
        ));
    }
    for (group, choice) in name.groups().zip(choices) {
        let placement =
            founded(directory, choice).ok_or("the members have changed in the meantime: try again")?;
        directory.placements.insert(group, placement);
    }
    directory.names.insert(text, name);
    Ok(())
}

/// Begins the names of the library's own groups, such as the one for feeds.
const LIBRARY_PREFIX: &str = "lovebird.";

fn delete(directory: &mut Directory, text: &str) -> Result<(), String> {
    check_name(text, 1, None)?;
    if text.starts_with(LIBRARY_PREFIX) {
        return Err(format!("{text} belongs to the library, and cannot be deleted"));
    }
    if !directory.is_deleted(text) {
        let name = directory.names.remove(text).ok_or_else(|| no_such_name(directory))?;
        directory.placements.retain(|group, _| !name.groups().contains(group));
        directory.names.insert(tombstone(text), Name { first: name.groups().end, count: 0, ..name });
    }
    Ok(())
}

pub(super) fn no_such_name(directory: &Directory) -> String {
    let known: Vec<&String> = directory.live_names().map(|(text, _)| text).collect();
    format!("the cluster has no such name; its names are {known:?}")
}

/// Replaces a placement, if it still has the version on which the move is based.
fn replace(
    directory: &mut Directory,
    one: &Move,
    make: impl Fn(&Directory, &Placement, &Choice) -> Option<Placement>,
) {
    let before = directory.placements.get(&one.group).filter(|before| before.version == one.version);
    if let Some(after) = before.and_then(|before| make(directory, before, &one.to)) {
        directory.placements.insert(one.group, after);
    }
}

/// The placement of a new group.
fn founded(directory: &Directory, choice: &Choice) -> Option<Placement> {
    let placement = moved(directory, &Placement::default(), choice)?;
    Some(Placement { founders: placement.voters.clone(), ..placement })
}

/// The placement after a move. A node keeps its replica if it has one. `None` if the choice names an unknown or drained node.
fn moved(directory: &Directory, before: &Placement, to: &Choice) -> Option<Placement> {
    let replicas = |nodes: &BTreeSet<NodeId>| -> Option<BTreeSet<RaftId>> {
        let on = |disk| before.replica_on(disk).unwrap_or(replica_id(disk, directory.index as u32));
        let usable = |id| directory.nodes.get(id).filter(|node| node.intent != Some(Intent::Drained));
        nodes.iter().map(|id| Some(on(usable(id)?.disk))).collect()
    };
    let (voters, learners) = (replicas(&to.voters)?, replicas(&to.learners)?);
    if !to.voters.contains(&to.leader) {
        return None;
    }
    let after = Placement { leader: to.leader, ..before.clone() };
    if (&voters, &learners) == (&before.voters, &before.learners) {
        return Some(after);
    }
    let leaving = before.replicas().filter(|id| !voters.contains(id) && !learners.contains(id)).collect();
    Some(Placement { version: directory.index, voters, learners, leaving, is_settled: false, ..after })
}

fn settle(directory: &mut Directory, Settled { group, version, versions }: Settled) {
    if let Some(placement) =
        directory.placements.get_mut(&group).filter(|placement| placement.version == version)
    {
        (placement.is_settled, placement.versions) = (true, placement.versions.latest(versions));
        placement.leaving.clear();
        placement.founders.clear();
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn deleted_names_leave_their_limits_to_others_but_not_their_ids() {
        let node = ClusterNode { disk: RaftId::new(1, 1), address: String::new(), votes: true, intent: None };
        let mut directory = Directory { nodes: [(1, node)].into(), ..Directory::default() };
        let choices = vec![Choice { voters: [1].into(), learners: [].into(), leader: 1 }; 20];
        // Together, these are more names and more groups than a cluster can have.
        for number in 0..300 {
            let (text, limits, model) = (format!("v{number}"), GroupLimits::default(), Model::StateMachine);
            let first = directory.next_group();
            let name = Name { machine: text.clone(), model, first, count: 20, replicas: None, limits };
            create(&mut directory, text.clone(), name.clone(), &choices).unwrap();
            assert_eq!((first, directory.deleted_name_of(first)), (2 + 20 * number, None));
            delete(&mut directory, &text).unwrap();
            assert!(create(&mut directory, text, name, &choices).is_err());
        }
        let names = [1, 2, 21, 22, 6001, 6002].map(|group| directory.deleted_name_of(group));
        assert_eq!(names, [None, Some("v0"), Some("v0"), Some("v1"), Some("v299"), None]);
    }
}
