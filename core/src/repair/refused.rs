//! Repairs the directory of a node that could not start.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::{fmt, io};

use futures_util::future::BoxFuture;

use super::WAYS_OUT;
use super::files::{PATIENCE, PAUSE};
use super::lenders::{ANSWER_TIMEOUT, Lenders};
use crate::format::directory::DIRECTORY_GROUP;
use crate::format::identity::{NodeId, RaftId};
use crate::ports::medium::{ADVICE, Diagnosis, RefusedDirectory};
use crate::ports::runtime::{self, Instant, join_all};
use crate::ports::transport::{GroupsReport, GroupsRequest, Role, Transport};

/// A node that could not start.
pub struct RefusedNode {
    /// Its directory.
    pub directory: Arc<dyn RefusedDirectory>,
    /// Connects to the other nodes.
    pub transport: Arc<dyn Transport>,
    /// The addresses of some of them.
    pub contacts: BTreeSet<String>,
    /// The name of the cluster.
    pub cluster: String,
    /// The node.
    pub id: NodeId,
}

impl RefusedNode {
    /// Makes the log and the metadata usable, or moves all data aside. Returns a sentence for each repair. The next attempt to start does
    /// the rest.
    ///
    /// # Errors
    /// Says what is damaged, why the other nodes cannot help, and what to do.
    pub fn mend(self) -> BoxFuture<'static, io::Result<Vec<String>>> {
        Box::pin(async move {
            let mut repairs = Vec::new();
            'damage: while let Some(diagnosis) = self.on_disk(|directory| directory.diagnose()).await? {
                let (damage, deadline) =
                    (diagnosis.text.replace(&format!(". {ADVICE}"), ""), Instant::now() + PATIENCE);
                if self.contacts.is_empty() {
                    let text = format!(
                        "{damage}. This node knows no other node that could help. If the cluster has others, name one with `--join` (`NodeBuilder::join`). If not, stop all nodes, and run `lovebird rescue` with one \
                         `--data` for each data directory, or restore a backup"
                    );
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
                tracing::warn!(target: "lovebird", "{damage}. Asking the other nodes for help");
                loop {
                    let (nodes, stranger) = self.nodes().await;
                    if self.patch(&diagnosis, &nodes).await? {
                        crate::sometimes!("a log that does not open gets its entries back");
                        repairs.push(format!("{damage}; copied the entries from other nodes"));
                        continue 'damage;
                    }
                    let is_member = nodes.membership().find(self.id).is_some()
                        && nodes.0.iter().all(|node| node.status.id != self.id);
                    if !is_member && nodes.check_majority().is_ok() {
                        let text = format!(
                            "{damage}. But the cluster has removed or replaced this node, and no longer needs its data"
                        );
                        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                    }
                    match self.check_spare(&nodes).await {
                        Ok(()) => break,
                        Err(_) if Instant::now() < deadline => runtime::sleep(PAUSE).await,
                        Err(_) if let Some(id) = stranger => {
                            let text = format!(
                                "{damage}. Node {id} belongs to another cluster of this name. If that comes from a rescue or a restore, move \
                                 this directory aside, start this node on an empty one with --join (`NodeBuilder::join`), and add it"
                            );
                            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                        }
                        Err(reason) => {
                            let text = format!(
                                "{damage}. This node cannot be rebuilt from the others, because {reason}. {WAYS_OUT}"
                            );
                            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                        }
                    }
                }
                crate::sometimes!("a node moves its damaged data aside");
                let place = self.on_disk(|directory| directory.set_aside()).await?;
                repairs.push(format!(
                    "{damage}; moved the data to {place}, and now copies it from the other nodes"
                ));
                return Ok(repairs);
            }
            let files = self.on_disk(|directory| directory.set_aside_damaged_files()).await?;
            repairs.extend(files.into_iter().map(|damage| format!("{damage}; moved it aside")));
            Ok(repairs)
        })
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn RefusedDirectory) -> T + Send + 'static,
    ) -> T {
        let directory = self.directory.clone();
        runtime::blocking(move || job(&*directory)).await
    }

    /// The running nodes of this node's cluster, and one node of another cluster with the same name.
    async fn nodes(&self) -> (Lenders, Option<NodeId>) {
        let identity = self.directory.identity();
        let disk = identity.as_ref().map_or(RaftId::new(self.id, 0), |identity| identity.id);
        let mut nodes =
            Lenders::at(self.contacts.clone(), |address| self.transport.endpoint(address), disk).await;
        nodes.0.retain(|node| node.status.cluster.name == self.cluster);
        let strangers =
            nodes.0.extract_if(.., |node| identity.iter().any(|own| own.cluster != node.route.cluster));
        let stranger = strangers.map(|node| node.status.id).min();
        (nodes, stranger)
    }

    /// A node may have other entries at the same raft indexes. So each node's copies get a turn in the first place.
    async fn patch(&self, diagnosis: &Diagnosis, nodes: &Lenders) -> io::Result<bool> {
        let mut copies = Vec::new();
        for node in &nodes.0 {
            for (group, raft_index) in &diagnosis.wanted {
                let Ok(copy) = node.entry(*group, *raft_index).await else { break };
                copies.extend(copy);
            }
            let latest_first: Vec<_> = copies.iter().rev().cloned().collect();
            if !copies.is_empty() && self.on_disk(move |directory| directory.patch(&latest_first)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks that each group of this node has a leader and a majority without it. That leader has all acknowledged records.
    async fn check_spare(&self, nodes: &Lenders) -> Result<(), String> {
        nodes.check_majority()?;
        if nodes.0.iter().all(|node| node.status.role != Role::Leader) {
            return Err("they have no leader".to_owned());
        }
        let request = GroupsRequest { with_replicas: true, ..GroupsRequest::default() };
        let asked: Vec<_> = nodes
            .0
            .iter()
            .map(|node| runtime::timeout(ANSWER_TIMEOUT, node.endpoint.groups(request)))
            .collect();
        let reports: Option<Vec<GroupsReport>> =
            join_all(asked).await.into_iter().map(|report| report.ok()?.ok()).collect();
        check_groups(&reports.ok_or("a node does not list its groups")?, self.id)
    }
}

fn check_groups(reports: &[GroupsReport], own: NodeId) -> Result<(), String> {
    let Some(directory) =
        reports.iter().filter_map(|report| report.directory.as_ref()).max_by_key(|directory| directory.index)
    else {
        let has_begun = reports.iter().flat_map(|report| &report.replicas).any(|replica| replica.term > 0);
        return if has_begun { Err("the directory has not started".to_owned()) } else { Ok(()) };
    };
    let is_served = |group, voters: &BTreeSet<NodeId>| {
        let replicas = reports.iter().filter_map(|report| {
            let replica = &report.replicas
                [report.replicas.binary_search_by_key(&group, |replica| replica.group).ok()?];
            replica.activity.why_not_running().is_none().then_some((report.node, replica.leader))
        });
        replicas.clone().any(|(node, leader)| leader == Some(node))
            && 2 * replicas.filter(|(node, _)| voters.contains(node)).count() > voters.len()
    };
    let held =
        directory.placements.iter().filter(|(_, placement)| placement.replicas().any(|id| id.node == own));
    let of_directory =
        directory.nodes.iter().filter(|(_, node)| node.should_vote()).map(|(id, _)| *id).collect();
    let mut groups = held
        .map(|(group, placement)| (*group, placement.voting_nodes()))
        .chain([(DIRECTORY_GROUP, of_directory)]);
    match groups.find(|(group, voters)| !is_served(*group, voters)) {
        Some((group, _)) => Err(format!("the group {} has no majority without it", directory.label(group))),
        None => Ok(()),
    }
}

impl fmt::Debug for RefusedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RefusedNode").field("id", &self.id).finish_non_exhaustive()
    }
}
