//! Raises a group's budgets for keys, after it has put their version into force.

use std::time::Duration;

use super::changer::Changer;
use super::version_upgrade::VersionChange;
use crate::format::versions::SURVIVAL_VERSION;
use crate::ports::transport::calls;
use crate::raft::Refusal;
use crate::session::KeyBudgets;

/// Timeout for the answer of another member.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

impl Changer {
    /// Raises the budgets if this node leads. Otherwise asks the leader. Returns the budgets in force.
    pub(crate) async fn raise_key_budgets(&self, wish: KeyBudgets) -> Result<KeyBudgets, Refusal> {
        self.consensus.wake();
        let membership = self.consensus.membership();
        let leader = self.consensus.leadership().leader.filter(|id| membership.members.contains_key(id));
        let leader = leader.ok_or_else(|| Refusal::temporary("no leader is known"))?;
        if leader == self.peers.local() {
            return self.write_key_budgets(wish).await;
        }
        let node = self.peers.endpoint_of(leader, &membership);
        let call = calls::write_key_budgets(&*node, self.peers.route(leader), wish);
        // The leader may have to wait for another member first.
        match self.peers.in_time(leader, REPLY_TIMEOUT * 2, call).await {
            Ok(Ok(result)) => result.map_err(|(reason, retry)| Refusal { reason, retry, in_doubt: retry }),
            Ok(Err(error)) => Err(Refusal::unknown(format!("the request to the leader failed: {error}"))),
            Err(_) => Err(Refusal::unknown(format!("the leader, node {}, does not answer", leader.node))),
        }
    }

    /// The leader's part of [`Changer::raise_key_budgets`].
    pub(crate) async fn write_key_budgets(&self, wish: KeyBudgets) -> Result<KeyBudgets, Refusal> {
        wish.check().map_err(Refusal::permanent)?;
        let _awake = self.consensus.keep_awake();
        self.hand_over.confirm_leadership().await?;
        // A wish that raises nothing must not close the way back to an older release.
        let before = self.replica.key_usage().budgets;
        if before.raised_to(wish) == before {
            return Ok(before);
        }
        let is_allowed = || self.replica.version_entry().versions.allow_key_budgets();
        if !is_allowed() {
            // A need stays. So check first, lest a refused request switch the version at some later time.
            self.check_switch_for_budgets().await?;
            self.replica.need.raise(SURVIVAL_VERSION);
            self.upgrade_versions().await;
        }
        if !is_allowed() {
            return Err(Refusal::temporary(
                "the group has not switched to version 6 of Lovebird's rules yet",
            ));
        }
        self.write_version_entry(VersionChange::KeyBudgets(wish)).await?;
        Ok(before.raised_to(wish))
    }

    async fn check_switch_for_budgets(&self) -> Result<(), Refusal> {
        let needs = "higher budgets need version 6 of Lovebird's rules";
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
            if !answer.versions.allow_key_budgets() {
                return Err(Refusal::permanent(format!(
                    "{needs}, but node {node} runs an older release: upgrade it"
                )));
            }
        }
        Ok(())
    }
}
