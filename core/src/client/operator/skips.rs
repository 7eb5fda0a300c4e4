//! An operator's calls about records that cannot be applied.

use super::{Operator, OperatorError, within};
use crate::ports::transport::skips::FailedRecord;
use crate::ports::transport::{TransportError, calls};

impl Operator {
    /// Asks each node for the records that [this group](Operator::for_group) has skipped, and for the record before which
    /// its replica waits. Returns each node's address with its answer.
    pub async fn failed_records(&self) -> Vec<(String, Result<Vec<FailedRecord>, TransportError>)> {
        self.ask_all(|node| calls::failed_records(node, self.group)).await
    }

    /// Skips the record with this log index on all replicas of [this group](Operator::for_group). One of the operator's
    /// nodes must be [parked](crate::node::FailedRecords) before it. Also succeeds if the record is skipped already.
    ///
    /// # Errors
    /// - [`OperatorError::Refused`] says why a skip is not safe. For example, a member has applied the record, or does not answer.
    /// - [`OperatorError::Unavailable`]: no node has answered. The record may be skipped all the same.
    pub async fn skip(&self, index: u64) -> Result<(), OperatorError> {
        self.ask_to_skip(index, false).await
    }

    /// Like [`Operator::skip`], even if some members cannot prove that they never applied the record. **If one did, its
    /// caller may have got a reply for an effect that is now undone.** Such a member takes over the state of the others
    /// when it returns.
    ///
    /// # Errors
    /// Those of [`Operator::skip`]. A majority must answer, and no member that answers may have applied the record.
    pub async fn skip_accepting_risk(&self, index: u64) -> Result<(), OperatorError> {
        self.ask_to_skip(index, true).await
    }

    async fn ask_to_skip(&self, index: u64, accepts_risk: bool) -> Result<(), OperatorError> {
        let mut refusal = None;
        let mut silence = None;
        for (address, node) in &self.nodes {
            match within(self.timeout, address, calls::skip(&**node, self.group, index, accepts_risk)).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(refused)) if refused.retry => refusal = Some(refused.reason),
                Ok(Err(refused)) => return Err(OperatorError::Refused(refused.reason)),
                Err(error @ (TransportError::Unreachable { .. } | TransportError::Broken { .. })) => {
                    silence = Some(error.to_string())
                }
                Err(error) => refusal = refusal.or(Some(error.to_string())),
            }
        }
        Err(refusal.map_or(OperatorError::Unavailable(silence.unwrap_or_default()), OperatorError::Refused))
    }
}
