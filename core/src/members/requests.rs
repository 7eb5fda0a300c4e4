//! The steps that an operator's requests for an entry have in common: finding the leader, and asking it.

use std::sync::Arc;
use std::time::Duration;

use super::changer::Changer;
use crate::format::identity::RaftId;
use crate::ports::transport::{Endpoint, TransportResult};
use crate::raft::Refusal;

/// Timeout for the answer of another member.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

type Leader = (RaftId, Arc<dyn Endpoint>);

impl Changer {
    /// The leader, or `None` if this node leads.
    pub(crate) fn other_leader(&self) -> Result<Option<Leader>, Refusal> {
        self.consensus.wake();
        let membership = self.consensus.membership();
        let leader = self.consensus.leadership().leader.filter(|id| membership.members.contains_key(id));
        let leader = leader.ok_or_else(|| Refusal::temporary("no leader is known"))?;
        Ok((leader != self.peers.local()).then(|| (leader, self.peers.endpoint_of(leader, &membership))))
    }

    pub(crate) async fn ask_leader<T>(
        &self,
        leader: RaftId,
        call: impl Future<Output = TransportResult<Result<T, (String, bool)>>>,
    ) -> Result<T, Refusal> {
        // The leader may have to wait for another member first.
        match self.peers.in_time(leader, REPLY_TIMEOUT * 2, call).await {
            Ok(Ok(result)) => result.map_err(|(reason, retry)| Refusal { reason, retry, in_doubt: retry }),
            Ok(Err(error)) => Err(Refusal::unknown(format!("the request to the leader failed: {error}"))),
            Err(_) => Err(Refusal::unknown(format!("the leader, node {}, does not answer", leader.node))),
        }
    }
}
