//! An operator's questions about the history.

use super::{Operator, OperatorError};
use crate::client::history::{all_confirmed, ask};
use crate::format::identity::ClusterName;
use crate::ports::transport::{HistoryReply, HistoryRequest, Question, TransportError, calls};

impl Operator {
    /// Asks the given nodes about the history, one after the other, until one has the answer. Meanwhile, calls `progress` with the log
    /// index that the node's replay has reached. `lovebird audit` and the debugger `lovebird::history` use this.
    ///
    /// # Errors
    /// - [`OperatorError::Refused`]: the replay has failed on all nodes, or most nodes deny access.
    /// - [`OperatorError::Unavailable`]: timed out.
    pub async fn history(
        &self,
        question: Question,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<HistoryReply, OperatorError> {
        let request = HistoryRequest { cluster: ClusterName::default(), group: self.group, question };
        Ok(ask(|| Ok(self.nodes.clone()), None, request, self.timeout, progress).await?)
    }

    /// Asks each given node what keeps it from purging its logs: backups, feeds, retentions, the history and other members. An answer describes each
    /// holder to people, and has the bytes that it would take if it were the only one.
    pub async fn holds(&self) -> Vec<(String, Result<Vec<(String, u64)>, TransportError>)> {
        self.ask_all(|node| calls::holds(node, 0)).await
    }

    /// Like [`Client::unregister`](crate::client::Client::unregister).
    ///
    /// # Errors
    /// [`OperatorError::Unavailable`] if a member has not confirmed this.
    pub async fn unregister(&self, name: &str) -> Result<(), OperatorError> {
        all_confirmed(
            self.history(Question::Register { name: name.to_owned(), need: None, incarnation: 0 }, &|_| {})
                .await?,
        )
    }
}
