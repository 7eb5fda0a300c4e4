//! Raises a group's budgets for keys, and lets keys leave.

use super::changer::Changer;
use super::version_upgrade::VersionChange;
use crate::format::versions::SURVIVAL_VERSION;
use crate::ports::transport::calls;
use crate::ports::transport::refusal::Refusal;
use crate::session::KeyBudgets;

impl Changer {
    /// Raises the budgets if this node leads. Otherwise asks the leader. Returns the budgets in force.
    pub(crate) async fn raise_key_budgets(&self, wish: KeyBudgets) -> Result<KeyBudgets, Refusal> {
        match self.other_leader()? {
            None => self.write_key_budgets(wish).await,
            Some((leader, node)) => {
                self.ask_leader(leader, calls::write_key_budgets(&*node, self.peers.route(leader), wish))
                    .await
            }
        }
    }

    /// Lets the oldest keys leave, up to this part of their memory. The caller has seen version 9 in force, and repeats a failed call.
    pub(crate) async fn evict_keys(&self, part: f64) {
        let _awake = self.consensus.keep_awake();
        if let Err(refusal) = self.write_version_entry(VersionChange::EvictKeys(part)).await {
            tracing::debug!(reason = refusal.reason, "cannot let idempotency keys leave");
        }
    }

    /// The leader's part of [`Changer::raise_key_budgets`].
    pub(crate) async fn write_key_budgets(&self, wish: KeyBudgets) -> Result<KeyBudgets, Refusal> {
        wish.check().map_err(Refusal::permanent)?;
        let _awake = self.consensus.keep_awake();
        self.hand_over.confirm_leadership().await?;
        let before = self.replica.key_usage().budgets;
        if before.raised_to(wish) == before {
            return Ok(before);
        }
        self.require_version(SURVIVAL_VERSION, "higher budgets need")?;
        self.write_version_entry(VersionChange::KeyBudgets(wish)).await?;
        Ok(before.raised_to(wish))
    }
}
