//! Tells a backup which records an operator has skipped at a risk.
//!
//! Such a skip can undo a record that the backup has copied already. It adds no entry to the log, so a cut does not show it.

use super::LOOK_TIMEOUT;
use crate::format::identity::{GroupId, NodeId, RaftId};
use crate::format::skip::Verdicts;
use crate::node::handler::Handler;
use crate::planted::{self, Bug};
use crate::ports::runtime::join_all;
use crate::ports::transport::{Route, TransportError, TransportResult, calls};

impl Handler {
    /// Fails unless all these nodes answer, because any of them may be the only one that knows of a skip.
    pub(in crate::node) async fn risky_skips(
        &self,
        _: GroupId,
        nodes: Vec<NodeId>,
    ) -> TransportResult<Vec<(NodeId, GroupId, Verdicts)>> {
        self.serving()?;
        // While a disk is replaced, its node is a member twice. Only one of the two answers.
        let mut disks: Vec<RaftId> = self.instance.consensus.membership().members.into_keys().collect();
        disks.retain(|disk| nodes.contains(&disk.node));
        let asking: Vec<_> = disks.iter().map(|disk| self.risky_skips_of(*disk)).collect();
        let answers = join_all(asking).await;
        let mut silent = nodes;
        let mut skips = Vec::new();
        for (disk, answer) in disks.iter().zip(answers) {
            let Some(groups) = answer else { continue };
            silent.retain(|node| *node != disk.node);
            skips.extend(groups.into_iter().map(|(group, verdicts)| (disk.node, group, verdicts)));
        }
        match silent.first() {
            Some(node) => Err(TransportError::refusal(format!("node {node} has stopped answering"))),
            None => Ok(skips),
        }
    }

    async fn risky_skips_of(&self, disk: RaftId) -> Option<Vec<(GroupId, Verdicts)>> {
        let peers = &self.instance.peers;
        if disk == peers.local() {
            return self.own_risky_skips(peers.route(disk)).await.ok();
        }
        let node = peers.endpoint_of(disk, &self.instance.consensus.membership());
        peers.in_time(disk, LOOK_TIMEOUT, calls::own_risky_skips(&*node, peers.route(disk))).await.ok()?.ok()
    }

    pub(in crate::node) async fn own_risky_skips(
        &self,
        _: Route,
    ) -> TransportResult<Vec<(GroupId, Verdicts)>> {
        let further = self.groups.upgrade().map(|groups| groups.replicas.servers()).unwrap_or_default();
        let mut skips = Vec::new();
        for instance in further.iter().map(|servers| &servers.instance).chain([&self.instance]) {
            let mut verdicts = instance.replica.gate().verdicts();
            verdicts.retain(|_, verdict| verdict.is_risky() && !planted::is(Bug::HideRiskySkip));
            if !verdicts.is_empty() {
                skips.push((instance.group, verdicts));
            }
        }
        Ok(skips)
    }
}
