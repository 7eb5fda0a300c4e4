//! An operator's calls for the budgets of idempotency keys.

use super::{Operator, OperatorError};
use crate::ports::transport::calls;
use crate::session::{KeyBudgets, KeyUsage};

impl Operator {
    /// The budgets of [this group](Operator::for_group) for idempotency keys and stored replies, and how much of
    /// them is in use. Changes nothing.
    ///
    /// # Errors
    /// [`OperatorError::Unavailable`] if the group has no leader. [`OperatorError::Refused`] if most nodes deny
    /// access, or run a release without this call.
    pub async fn key_usage(&self) -> Result<KeyUsage, OperatorError> {
        self.insist(|node| async move { calls::key_usage(node, self.group).await.map(Ok) }).await
    }

    /// Raises each budget of [this group](Operator::for_group) to at least the given one, and returns the result.
    /// **A budget never falls**, so make sure that each replica has the memory. The budgets are in the log, in
    /// snapshots and in backups.
    ///
    /// ```no_run
    /// # use lovebird_core::{client::operator::{Operator, OperatorError}, session::KeyBudgets};
    /// # async fn example(operator: Operator) -> Result<(), OperatorError> {
    /// // The group takes this many keys even when the nodes' memory for keys is full.
    /// operator.raise_key_budgets(KeyBudgets::default().with_keys(10_000_000)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`OperatorError::Refused`]: a budget is above 2^30 keys or 1 TiB. Or a hold keeps the group below library version 6.
    /// - [`OperatorError::Unavailable`]: timed out. The budgets may have been raised. You can safely ask again.
    pub async fn raise_key_budgets(&self, budgets: KeyBudgets) -> Result<KeyBudgets, OperatorError> {
        self.insist(|node| calls::raise_key_budgets(node, self.group, budgets)).await
    }
}
