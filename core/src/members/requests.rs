//! The steps that an operator's requests for an entry have in common: finding the leader, and asking it.

use std::sync::Arc;
use std::time::Duration;

use super::changer::Changer;
use crate::format::identity::RaftId;
use crate::peers::Peers;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{Endpoint, TransportError, TransportResult};
use crate::raft::Consensus;

/// Timeout for the answer of another member.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

type Leader = (RaftId, Arc<dyn Endpoint>);

/// The leader, or `None` if this node leads.
pub(super) fn other_leader(consensus: &Consensus, peers: &Peers) -> Result<Option<Leader>, Refusal> {
    // The log entry that added the leader may not have reached this node yet. Then this node cannot reach it.
    let membership = consensus.membership();
    let leader = consensus.leadership().leader.filter(|id| membership.members.contains_key(id));
    let leader = leader.ok_or_else(|| Refusal::temporary("no leader is known"))?;
    Ok((leader != peers.local()).then(|| (leader, peers.endpoint_of(leader, &membership))))
}

/// Waits for a call that passes an operator's request on to the leader.
pub(super) async fn forward<T>(
    peers: &Peers,
    leader: RaftId,
    timeout: Duration,
    call: impl Future<Output = TransportResult<T>>,
) -> Result<T, Refusal> {
    let node = leader.node;
    let silent = |_| Refusal::unknown(format!("the leader, node {node}, does not answer"));
    peers.in_time(leader, timeout, call).await.map_err(silent)?.map_err(|error| {
        peers.report_failure(leader);
        let refusal = Refusal::temporary(format!("the request to the leader, node {node}, failed: {error}"));
        Refusal { in_doubt: matches!(error, TransportError::Broken { .. }), ..refusal }
    })
}

impl Changer {
    /// Wakes the group. Returns its leader, or `None` if this node leads.
    pub(crate) fn other_leader(&self) -> Result<Option<Leader>, Refusal> {
        self.consensus.wake();
        other_leader(&self.consensus, &self.peers)
    }

    pub(crate) async fn ask_leader<T>(
        &self,
        leader: RaftId,
        call: impl Future<Output = TransportResult<Result<T, Refusal>>>,
    ) -> Result<T, Refusal> {
        // The leader may have to wait for another member first.
        forward(&self.peers, leader, REPLY_TIMEOUT * 2, call).await?
    }
}
