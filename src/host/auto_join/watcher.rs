//! Makes a running node a voter, and stops it if it turns out to be in the wrong cluster.

use lovebird_core::format::identity::RaftId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Change, Health, Standing, Transport};

use super::entrance::PATIENCE_MAX;
use super::plan::{next_change, rival_cluster};
use super::survey::{Answer, Survey, standings};
use super::{PAUSE, former_disk};
use crate::Operator;
use crate::host::contacts::agree;
use crate::host::{AnyNode, AutoJoin, Host};

struct Watcher {
    host: Host,
    node: AnyNode,
    disk: RaftId,
    /// `None` if the node has started with data.
    if_empty: Option<IfEmpty>,
    initial_nodes: usize,
}

impl Host {
    /// Starts the task that watches `node`, if that node finds its cluster by itself. Pass `if_empty` only if
    /// its log is empty.
    pub(in crate::host) fn watch_membership(&self, node: &AnyNode, disk: RaftId, if_empty: Option<IfEmpty>) {
        let Some(AutoJoin { initial_nodes, .. }) = self.config.auto_join else { return };
        let watcher = Watcher { host: self.clone(), node: node.clone(), disk, if_empty, initial_nodes };
        node.attach(runtime::spawn(watcher.run()));
    }
}

impl Watcher {
    /// Runs until the node ends.
    async fn run(self) {
        let transport = self.host.platform.transport();
        loop {
            runtime::sleep(PAUSE).await;
            if !self.is_settled() {
                self.look_around(&*transport).await;
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.if_empty.is_some() && self.node.status().members.is_empty()
    }

    /// A node that has data and is no member was removed. It must not ask to return.
    fn wants_vote(&self) -> bool {
        self.is_empty() || standings(&self.node.status()).get(&self.disk) == Some(&Standing::Learner)
    }

    /// A cluster that works at its full size never gives way to another, so its voters have nothing to ask.
    fn is_settled(&self) -> bool {
        self.node.health() != Health::NoLeader
            && self.node.status().voters().len() >= self.initial_nodes
            && !self.wants_vote()
    }

    async fn look_around(&self, transport: &dyn Transport) {
        let survey = Survey::take(&self.host.config, transport, PATIENCE_MAX).await;
        if self.is_settled() {
            return;
        }
        let own = self.node.status().cluster;
        let is_own = |answer: &Answer| agree(&answer.cluster, &own);
        let is_deserted = !survey.answers.iter().any(|answer| answer.has_data() && is_own(answer));
        if is_deserted && self.is_empty() && self.if_empty == Some(IfEmpty::Wait) {
            return self
                .node
                .fail("the cluster that it began to join no longer answers: start the node again");
        }
        if let Some(rival) = survey.leaders().find(|leader| !is_own(leader)) {
            if self.host.replaces(rival.cluster.id).await {
                return;
            }
            let retired =
                self.host.retire_if_replaced(transport, own.id, std::slice::from_ref(&rival.address)).await;
            return self.node.fail(retired.err().unwrap_or_else(|| rival_cluster(own.id, rival)));
        }
        let leader = survey.leaders().next();
        if let Some(leader) = leader.filter(|_| self.wants_vote()) {
            self.ask_for_vote(transport, leader).await;
        }
    }

    async fn ask_for_vote(&self, transport: &dyn Transport, leader: &Answer) {
        let address = self.host.config.known_members().remove(&self.disk.node).unwrap_or_default();
        let Some(change) = next_change(self.disk, address, leader) else { return };
        if let Change::Replace { node, address, .. } = &change
            && let Err(reason) = former_disk::check_is_spare(&self.host.config, transport, leader).await
        {
            let trouble = format!(
                "this node does not replace its former disk, because {reason}. Mount that disk and restart this node, or start \
                 the other nodes. Only if disks are lost for good, run `lovebird groups revive GROUP… --lost NODES` for the groups that \
                 have lost their majority, or `lovebird replace {node} {node}={address}` if a group has no replica left"
            );
            return self.node.access().set_alarm("former disk", Some(trouble));
        }
        tracing::info!(?change, "this node asks for its place in the cluster");
        let operator = Operator::over(transport, [leader.address.clone()]);
        if let Err(error) = operator.change(change, None, drop).await {
            tracing::warn!(
                "this node has not joined its cluster yet, and tries again: {error}. If the other nodes do not \
                 join automatically, too, add this one with `lovebird add`"
            );
        }
    }
}
