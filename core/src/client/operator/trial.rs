//! An operator's calls for a trial restore.

use super::{Operator, OperatorError};
use crate::ports::transport::{Endpoint, TransportResult, calls};

impl Operator {
    /// Whether the cluster is a *trial*: `lovebird import` has made it without `--retire-old`, and nobody has
    /// [declared it real](Operator::declare_real). A trial sends nothing to other systems, reads no source and runs no leader's task.
    ///
    /// # Errors
    /// [`OperatorError::Unavailable`] if no node answers.
    pub async fn is_trial(&self) -> Result<bool, OperatorError> {
        self.insist(
            |node| async move { Ok(Ok(began_as_trial(node).await? && calls::is_trial(node, 0).await?)) },
        )
        .await
    }

    /// Ends a [trial](Operator::is_trial) for good, so that its feeds, sources and leader's tasks run. Stop the cluster that it replaces
    /// first. Returns `false`, and changes nothing, if the cluster has never been a trial.
    ///
    /// # Errors
    /// [`OperatorError::Unavailable`] if no majority answers. The declaration may still take effect.
    pub async fn declare_real(&self) -> Result<bool, OperatorError> {
        self.insist(|node| async move {
            match began_as_trial(node).await? {
                true => Ok(calls::declare_real(node, 0).await?.map(|()| true)),
                false => Ok(Ok(false)),
            }
        })
        .await
    }
}

/// Nodes of release 0.2.4 answer this, too.
async fn began_as_trial(node: &dyn Endpoint) -> TransportResult<bool> {
    Ok(node.status(0).await?.cluster.id.began_as_trial())
}
