//! The steps that an operator's requests for an entry have in common: finding the leader, and switching to the
//! version that the entry needs.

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
