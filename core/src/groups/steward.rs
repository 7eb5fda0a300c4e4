//! Founds the directory, and keeps it up to date. The leader of the first group founds it; the directory's own leader does the rest.
//!
//! # Why only one directory gets followers
//!
//! The leader of term *t* of the first group founds the directory only if every member's pulse shows term *t*, the same membership, and no
//! directory. A member in term *t* will never found a directory as the leader of an earlier term. If it has done so already, its pulse
//! says so. That leaves a former leader that has been removed. All members know of the removal, and an empty replica of the directory
//! listens only to members.
//!
//! If all copies of the directory are lost, a new one would start all names again with empty states. So each node stores that the
//! directory has committed a record, as soon as any pulse says so. Such a node keeps the cluster from founding another one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::agreement::all_agree;
use super::directory::{Choice, Command, DirectoryMachine};
use super::leading::wanted;
use super::planner::{Availability, Leaders, Planner};
use super::{GroupDefinition, Groups};
use crate::client::Client;
use crate::collections::{CollectMap, SharedSort};
use crate::error::ProposeError;
use crate::format::directory::{ClusterNode, DIRECTORY_GROUP, Directory, GroupLimits, MOVES_AT_ONCE};
use crate::format::identity::{ClusterId, NodeId, RaftId};
use crate::members::replace_lost_disk::is_replacing;
use crate::ports::runtime;
use crate::ports::transport::Role;
use crate::ports::transport::refusal::Refusal;

/// Shortest time between two decisions.
const PAUSE: Duration = Duration::from_millis(5);

impl Groups {
    /// Runs until the node stops.
    pub(super) async fn run_steward(self: Arc<Self>) {
        let mut members = self.first().consensus.watch();
        let election = self.parts.config.election;
        // Planning looks at every group. So the steward plans again only after the directory or the running nodes have changed.
        let mut planned = None;
        let mut learned = None;
        while !members.has_ended() {
            let news = self.parts.liveness.changes.count() + self.parts.not_running.changes.count();
            let changes = self.local.changes.count();
            members.now();
            let is_formed = self.replicas.directory.instance.formation.is_formed();
            let outcome = match is_formed {
                false => self.found_directory().await,
                true if self.replicas.directory.instance.leads() => {
                    self.update_directory(planned != Some((changes, news))).await
                }
                true => {
                    // A node cannot ask for the zone of a node that has failed, but may need it then.
                    if learned.replace((changes, news)) != Some((changes, news)) {
                        self.learn_zones().await;
                    }
                    Err(Refusal::temporary("another node leads the directory"))
                }
            };
            planned = outcome
                .inspect_err(|refusal| tracing::trace!(reason = refusal.reason, "the steward waits"))
                .ok()
                .map(|()| (changes, news));
            let is_new = self.local.get().names.is_empty() && self.is_directory_near();
            tokio::select! {
                biased;
                () = self.local.changes.after(changes) => {}
                _ = members.changed() => {}
                () = runtime::sleep(if is_new { election / 10 } else { election }) => {}
            }
            runtime::sleep(PAUSE).await;
        }
    }

    /// Whether all members send pulses. Only then can a new cluster create its groups.
    fn is_directory_near(&self) -> bool {
        self.first().consensus.membership().members.keys().all(|disk| self.parts.liveness.is_node_up(*disk))
            && self.definitions.values().any(|definition| definition.count > 0)
    }

    /// Proposes a command to the directory. Returns the directory's index after it.
    pub(super) async fn propose(&self, command: Command) -> Result<u64, Refusal> {
        Groups::propose_with(&self.directory_client, command).await
    }

    pub(super) async fn propose_with(
        client: &Client<DirectoryMachine>,
        command: Command,
    ) -> Result<u64, Refusal> {
        match client.propose(command).await {
            Ok(committed) => committed.reply.map_err(Refusal::permanent),
            Err(error @ ProposeError::NotCommitted { .. }) => {
                Err(Refusal::temporary(format!("the directory is unavailable: {error}")))
            }
            Err(error) => Err(Refusal::unknown(format!("the directory does not answer: {error}"))),
        }
    }

    /// The nodes that send pulses, including this node, and their stopped groups.
    pub(super) fn availability(&self, directory: &Directory) -> Availability {
        let mut zones = self.first().history.node.zones.known();
        zones.retain(|_, zone| !zone.is_empty());
        let leaders = match self.preference() {
            None => Leaders::Anywhere,
            Some(preference) => match preference.in_force() {
                Some(zone) => Leaders::In(zone),
                // An operator's rebalance does not wait for the settings to agree.
                None if directory.rebalance.is_some() => Leaders::Anywhere,
                None => Leaders::Undecided,
            },
        };
        let mut up = Availability { zones, leaders, ..Availability::default() };
        for (id, node) in directory.nodes.iter().filter(|(_, node)| self.parts.liveness.is_node_up(node.disk))
        {
            let stopped = self.parts.liveness.with_pulse(node.disk, |pulse| pulse.stopped.clone());
            up.nodes.insert(*id);
            up.stopped.extend(
                stopped
                    .unwrap_or_else(|| self.parts.not_running.list())
                    .into_iter()
                    .map(|group| (*id, group)),
            );
        }
        up
    }

    /// Asks the running nodes for their zones, unless this node has none.
    async fn learn_zones(&self) {
        let (first, zones) = (self.first(), &self.first().history.node.zones);
        if zones.own().is_some() {
            let is_up = |disk| self.parts.liveness.is_node_up(disk);
            zones.refresh(&first.peers, &first.consensus.membership(), is_up).await;
        }
    }

    /// Asks the running nodes for their preferences, unless this node has none. Returns `false` if an answer is missing.
    async fn learn_preferences(&self) -> bool {
        let (Some(preference), first) = (self.preference(), self.first()) else { return true };
        let is_up = |disk| self.parts.liveness.is_node_up(disk);
        preference.refresh(&first.peers, &first.consensus.membership(), is_up).await
    }

    /// Writes the first entry of the directory, if the rule in the module documentation allows it.
    async fn found_directory(&self) -> Result<(), Refusal> {
        let first = self.first();
        let leadership = first.consensus.leadership();
        let (version, membership) = first.consensus.membership_and_version();
        let members_at = version.map_or(0, |version| version.raft_index);
        let agrees = |disk| {
            let is_empty = self.parts.liveness.with_pulse(disk, |pulse| {
                (pulse.term, pulse.members_at, pulse.has_directory) == (leadership.term, members_at, false)
            });
            disk == self.disk() || (is_empty == Some(true) && self.parts.liveness.is_node_up(disk))
        };
        let is_applied = first.replica.position().membership_at.map(|at| at.raft_index) == Some(members_at);
        let is_steady = is_applied
            && !membership.is_joint()
            && membership.is_voter(self.disk())
            && first.peers.cluster().key() != 0;
        // A hold promises that the old program can still start. It could not, if the cluster had a directory.
        let is_held = first.replica.version_entry().hold.is_some();
        if is_held && leadership.role == Role::Leader {
            crate::throttled!(info, "a hold delays the first groups: see `lovebird versions`");
        }
        let is_steady = is_steady && !is_held && !self.knows_directory();
        if leadership.role != Role::Leader || !is_steady || !membership.members.keys().copied().all(agrees) {
            return Err(Refusal::temporary("not all nodes are ready for the directory"));
        }
        self.is_founding.store(true, Ordering::SeqCst);
        let (directory, founders) = (&self.replicas.directory.instance, &membership.voters[0]);
        let founded = match (first.consensus.leadership() == leadership, directory.log.state().vote) {
            // An earlier founder has lost its disk before it could send its first entry.
            (true, Some(vote)) => directory.consensus.initialize_after(vote, founders.clone()).await,
            (true, None) => {
                directory
                    .consensus
                    .initialize(founders.iter().map(|disk| (*disk, String::new())).collect_map())
                    .await
            }
            (false, _) => Err("the leader has changed".to_owned()),
        };
        self.is_founding.store(false, Ordering::SeqCst);
        founded.map_err(Refusal::temporary)
    }

    /// Makes the next change that the directory needs. Plans moves only if `may_have_moves`.
    async fn update_directory(&self, may_have_moves: bool) -> Result<(), Refusal> {
        let Some(directory) = self.directory() else { return self.adopt_directory().await };
        if let Some(members) = self.newer_members(&directory) {
            return self.propose(members).await.map(drop);
        }
        if let Some(undefined) = self.undefined(&directory) {
            crate::throttled!(warn, "{undefined}");
        }
        let is_missing = |one: &&GroupDefinition| {
            one.count > 0 && !directory.names.contains_key(&one.name) && !directory.is_deleted(&one.name)
        };
        let mut missing: Vec<_> = self.definitions.values().filter(is_missing).collect();
        // The program's names get the same group ids with the library's names as without.
        missing.shared_sort_by_key(|definition| definition.is_created_last());
        let is_other = |disk: &RaftId| *disk != self.disk() && self.parts.liveness.is_node_up(*disk);
        for definition in missing {
            let (name, count) = (&definition.name, definition.count);
            let others: Vec<RaftId> =
                directory.nodes.values().map(|node| node.disk).filter(is_other).collect();
            let (own, timeout) =
                ((count, definition.replicas, definition.model), self.parts.config.election * 4);
            // The later names wait, too, so that all keep their group ids.
            if !all_agree(self.first(), &others, name, own, timeout).await {
                break;
            }
            // A node whose first pulse has just arrived was not asked.
            if directory.nodes.values().any(|node| is_other(&node.disk) && !others.contains(&node.disk)) {
                break;
            }
            match self.create(&directory, name, name, count, definition.replicas, definition.limits).await {
                Ok(_) => return Ok(()),
                Err(refusal) if refusal.retry => {
                    tracing::debug!(name, reason = refusal.reason, "cannot create the groups yet");
                    // The next name would take the ids of this one.
                    break;
                }
                Err(refusal) => {
                    crate::throttled!(info, name, reason = refusal.reason, "cannot create the groups yet")
                }
            }
        }
        if !may_have_moves {
            return Ok(());
        }
        self.learn_zones().await;
        // These answers are newer than the directory, so they tell of each leader in it that an operator has chosen.
        let knows_choices = self.learn_preferences().await;
        let mut up = self.availability(&directory);
        if !knows_choices {
            up.leaders = Leaders::Undecided;
        }
        let rebalance = directory.rebalance.or(self.parts.config.rebalances.then_some(MOVES_AT_ONCE));
        let moves = Planner::new(&directory, &up).next_moves(rebalance);
        if !moves.is_empty() {
            crate::sometimes!("the directory moves groups");
            self.propose(Command::Move(moves)).await?;
        } else if !knows_choices {
            return Err(Refusal::temporary("a running node has not told its preference"));
        } else if directory.rebalance.is_some() && directory.unsettled().next().is_none() {
            self.propose(Command::Rebalance { at_once: 0 }).await?;
        }
        Ok(())
    }

    /// Gives this cluster's id to a new directory, or to the directory of the cluster before a rescue or an import.
    async fn adopt_directory(&self) -> Result<(), Refusal> {
        let instance = &self.replicas.directory.instance;
        // This replica may only be behind. It must not adopt a directory twice.
        instance.catch_up(self.parts.config.election * 2).await.map_err(Refusal::temporary)?;
        let (directory, cluster) = (self.local.get(), self.first().identity.cluster);
        let is_alone = instance.consensus.membership().members.len() == 1;
        if directory.cluster == cluster || !(is_alone || directory.cluster == ClusterId::default()) {
            return Ok(());
        }
        let (replicas, index) = {
            let metadata = self.parts.metadata.get();
            (metadata.replicas.clone(), metadata.directory_index)
        };
        self.propose(Command::Adopt { cluster, node: self.disk().node, replicas, index_min: index + 1 })
            .await
            .map(drop)
    }

    /// The command that copies the members of the first group, if they are newer than the directory's and not in the middle of a change.
    fn newer_members(&self, directory: &Directory) -> Option<Command> {
        let applied = self.first().replica.position();
        let version = applied.membership_at.map(|at| (at.term, at.raft_index))?;
        let membership = applied.membership;
        // A new disk may die while it catches up, and stay a learner forever. Until it votes, the old disk stands for its node.
        let counts = |disk: RaftId| membership.is_voter(disk) || !is_replacing(disk, &membership);
        let disks: Vec<_> = membership.members.iter().filter(|(disk, _)| counts(**disk)).collect();
        let nodes: BTreeSet<NodeId> = disks.iter().map(|(disk, _)| disk.node).collect();
        if Some(version) <= directory.members_version || membership.is_joint() || nodes.len() < disks.len() {
            return None;
        }
        let node = |(disk, address): (&_, &String)| ClusterNode {
            disk: *disk,
            address: address.clone(),
            votes: membership.is_voter(*disk),
            intent: None,
        };
        Some(Command::Members { version, nodes: disks.into_iter().map(node).collect() })
    }

    /// Creates a name, if all nodes have its state machine, and room for its open files.
    pub(super) async fn create(
        &self,
        directory: &Directory,
        name: &str,
        machine: &str,
        count: u32,
        replicas: Option<u32>,
        limits: GroupLimits,
    ) -> Result<u64, Refusal> {
        let lacks = |node| {
            Refusal::permanent(format!(
                "the program of node {node} does not define the groups of {machine:?}"
            ))
        };
        let model = self.definitions.get(machine).ok_or_else(|| lacks(self.disk().node))?.model;
        for (id, node) in directory.nodes.iter().filter(|(_, node)| node.disk != self.disk()) {
            match self
                .parts
                .liveness
                .with_pulse(node.disk, |pulse| pulse.machines.iter().any(|known| known == machine))
            {
                Some(true) => {}
                Some(false) => return Err(lacks(*id)),
                None => {
                    return Err(Refusal::temporary(format!(
                        "node {id} has not said which state machines it has"
                    )));
                }
            }
        }
        if let Some(defined) = self
            .definitions
            .get(name)
            .filter(|defined| name != machine || ![0, count].contains(&defined.count))
        {
            return Err(Refusal::permanent(format!(
                "the program defines {name} itself, with {} groups: choose another name",
                defined.count
            )));
        }
        let choices = self.choose_nodes(directory, count, replicas).await?;
        let _admitting = self.admit_files(name, machine, &choices).await?;
        let (name, machine) = (name.to_owned(), machine.to_owned());
        self.propose(Command::Create { name, machine, model, replicas, limits, choices }).await
    }

    /// Chooses the nodes for each group of a new name.
    pub(super) async fn choose_nodes(
        &self,
        directory: &Directory,
        count: u32,
        replicas: Option<u32>,
    ) -> Result<Vec<Choice>, Refusal> {
        if wanted(directory, DIRECTORY_GROUP).is_none() {
            return Err(Refusal::temporary("the directory does not know the nodes yet"));
        }
        self.learn_zones().await;
        self.learn_preferences().await;
        let first = directory.next_group();
        Ok(Planner::new(directory, &self.availability(directory)).place(first, count, replicas))
    }
}
