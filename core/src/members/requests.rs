//! The steps that an operator's requests for an entry have in common: finding the leader, and switching to the
//! version that the entry needs.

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

    /// Puts a version of the library's rules into force. `who_needs` begins the sentence of a refusal.
    pub(super) async fn switch_to(&self, library: u32, who_needs: &str) -> Result<(), Refusal> {
        let is_in_force = || self.replica.version_entry().versions.library >= library;
        if !is_in_force() {
            // A need stays. So check first, lest a refused request switch the version at some later time.
            self.check_switch(library, &format!("{who_needs} version {library} of Lovebird's rules")).await?;
            self.replica.need.raise(library);
            self.upgrade_versions().await;
        }
        if !is_in_force() {
            let reason = format!("the group has not switched to version {library} of Lovebird's rules yet");
            return Err(Refusal::temporary(reason));
        }
        Ok(())
    }

    async fn check_switch(&self, library: u32, needs: &str) -> Result<(), Refusal> {
        if self.replica.version_entry().hold.is_some() {
            return Err(Refusal::permanent(format!(
                "{needs}, but a hold is set: end it with `lovebird versions --release`, and add \
                 --all in a cluster with many groups"
            )));
        }
        let membership = self.consensus.membership();
        for id in membership.members.keys().copied() {
            if id == self.peers.local() {
                continue;
            }
            let node = id.node;
            let Some(answer) = self.peers.greet(id, &membership, REPLY_TIMEOUT).await else {
                return Err(Refusal::temporary(format!(
                    "{needs}, but node {node} does not answer: start or remove it"
                )));
            };
            if answer.versions.library < library {
                return Err(Refusal::permanent(format!(
                    "{needs}, but node {node} runs an older release: upgrade it"
                )));
            }
        }
        Ok(())
    }
}
