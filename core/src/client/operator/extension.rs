//! Carries an operator's messages to the extension of a node, which defines these messages.

use bytes::Bytes;

use super::{Operator, OperatorError};
use crate::ports::transport::calls;

#[doc(hidden)]
impl Operator {
    /// The time after which this handle stops retrying.
    pub fn retry_time(&self) -> std::time::Duration {
        self.timeout
    }

    /// Returns the answer of the first node that has one.
    pub async fn ask_extension(&self, question: Bytes) -> Result<Bytes, OperatorError> {
        let question = &question;
        self.insist(|node| async move { calls::ask_feeds(node, 0, question.clone()).await.map(Ok) }).await
    }

    /// Like [`Operator::ask_extension`]. The change must be safe to repeat.
    pub async fn change_extension(&self, change: Bytes) -> Result<Bytes, OperatorError> {
        let change = &change;
        self.insist(|node| async move { calls::change_feeds(node, 0, change.clone()).await.map(Ok) }).await
    }
}
