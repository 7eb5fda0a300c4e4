//! An operator's calls for a [drain](crate::format::drain). Only a reshape uses them.

use super::{Operator, OperatorError};
use crate::format::drain::{Drain, Order};
use crate::ports::transport::calls;

#[doc(hidden)]
impl Operator {
    /// The drain of [this group](Operator::for_group), and the log index of its last record.
    pub async fn drain_status(&self) -> Result<(Drain, u64), OperatorError> {
        self.insist(|node| async move { calls::drain_status(node, self.group).await.map(Ok) }).await
    }

    /// Gives this group an order. Returns the one that is in force afterwards.
    pub async fn order_drain(&self, order: Order) -> Result<Order, OperatorError> {
        self.insist(|node| calls::drain(node, self.group, order)).await
    }
}
