//! Simulates a stranger on the network: it is not a member, but sends requests as if it were a member.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Route, Transport, VoteRequest};

use super::{Cluster, address};

/// The network address of the stranger.
const STRANGER: u64 = 98;

/// Timeout for the answer.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Cluster {
    /// Sends a forged vote request to `node`. The request has the id of another node and an absurdly high term. The rest of the request is
    /// correct.
    pub(super) fn forge_vote(&self, node: u64, term: u64) {
        let Some((machine, replica)) = self.machines.get(&node).zip(self.replica(node)) else { return };
        let raft_id =
            |state: &super::NodeState| RaftId::new(state.id, state.incarnation.load(Ordering::Relaxed));
        let Some(other) = self.machines.values().find(|other| other.id != node) else { return };
        let (from, status) = (raft_id(other), replica.node.status());
        let route = Route {
            cluster: status.cluster.id,
            cluster_key: status.cluster.key,
            group: 0,
            from,
            to: raft_id(machine),
        };
        let request = VoteRequest {
            vote: Vote { term, node: from, committed: false },
            last: Some(EntryId::new(status.term, u64::MAX >> 1)),
            leadership_transfer: true,
            runs: Vec::new(),
        };
        let endpoint = self.env.world.transport(STRANGER).endpoint(&address(node));
        runtime::spawn(async move {
            // The answer does not matter. The cluster must continue to work.
            let _ = runtime::timeout(TIMEOUT, endpoint.vote(route, request)).await;
        });
    }
}
