//! An operator's calls that repair a replica, a group or log time.

use super::{Operator, OperatorError, in_time, within};
use crate::format::identity::NodeId;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{Transport, TransportError, calls};

impl Operator {
    /// Gives the replica of [this group](Operator::for_group) on the node `id` the state of the other replicas, and mends its files. The
    /// node's other groups serve meanwhile. The old snapshots stay in the folder `aside` of its data directory. A replica that has stopped,
    /// because of damage or through the audit, then serves again. Returns a sentence that says what was done.
    ///
    /// # Errors
    /// - [`OperatorError::Refused`]: for example, the group has no majority without this replica.
    /// - [`OperatorError::Unavailable`]: the node does not answer in time. A repair that has begun continues.
    pub async fn repair(&self, transport: &dyn Transport, id: NodeId) -> Result<String, OperatorError> {
        self.ask_to_repair(transport, id, false).await
    }

    /// Overrules the audit: lets the stopped replica on the node `id` serve again with its own state. Until that node restarts, its audit
    /// of this group only warns.
    ///
    /// # Errors
    /// Those of [`Operator::repair`].
    pub async fn resume(&self, transport: &dyn Transport, id: NodeId) -> Result<String, OperatorError> {
        self.ask_to_repair(transport, id, true).await
    }

    async fn ask_to_repair(
        &self,
        transport: &dyn Transport,
        id: NodeId,
        keeps_state: bool,
    ) -> Result<String, OperatorError> {
        let statuses = self.for_group(0).statuses().await;
        let answers =
            || statuses.iter().filter_map(|(address, status)| Some((address, status.as_ref().ok()?)));
        let given = answers().find(|(_, status)| status.id == id).map(|(address, _)| address);
        let recorded = answers()
            .flat_map(|(_, status)| &status.members)
            .find(|member| member.id == id)
            .map(|member| &member.address);
        let address = given.or(recorded).ok_or_else(|| match statuses.first() {
            Some((_, Err(error))) if answers().next().is_none() => failure(error.clone()),
            _ => OperatorError::Refused(format!("node {id} is no member")),
        })?;
        let node = transport.endpoint(address);
        in_time(address, node.status(0)).await.map_err(|error| match failure(error) {
            OperatorError::Unavailable(reason) => OperatorError::Unavailable(format!(
                "{reason}. If node {id} cannot start, use `lovebird repair --data DIRECTORY`"
            )),
            error => error,
        })?;
        let repairing = calls::repair(&*node, 0, id, self.group, keeps_state);
        within(self.timeout, address, repairing).await.map_err(failure)?.map_err(OperatorError::Refused)
    }

    /// Lets [this group](Operator::for_group) continue from its best replica, after it has lost its majority for good. `lost` names the
    /// nodes that you give up. **They are removed from the cluster, and records that only they had are gone.** Returns a sentence
    /// that says how much is kept.
    ///
    /// # Errors
    /// [`OperatorError::Refused`] for group 0, if the group still has a majority, or if another node does not answer.
    pub async fn revive(&self, lost: &[NodeId]) -> Result<String, OperatorError> {
        self.insist(|node| async move {
            Ok(calls::revive(&*node, 0, self.group, lost.to_vec()).await?.map_err(Refusal::permanent))
        })
        .await
    }

    /// Moves log time forward in all groups, to the time on which most voters' wall clocks agree. **Timers then fire, timed keys expire,
    /// and log time never goes back.** Returns a sentence that says how far it has moved.
    ///
    /// # Errors
    /// [`OperatorError::Refused`] if the clocks do not agree, or if a member does not answer. The other members have then moved.
    pub async fn correct_time(&self) -> Result<String, OperatorError> {
        self.insist(
            |node| async move { Ok(calls::correct_time(&*node, 0).await?.map_err(Refusal::permanent)) },
        )
        .await
    }

    /// Lets commands use the reserve of nearly full disks for ten minutes, so that you can delete data. Stop the
    /// other writers first. Returns the nodes that have opened their reserve.
    ///
    /// # Errors
    /// [`OperatorError::Refused`] if no majority has a reserve left.
    pub async fn use_reserve(&self) -> Result<Vec<NodeId>, OperatorError> {
        self.insist(
            |node| async move { Ok(calls::use_reserve(&*node, 0).await?.map_err(Refusal::permanent)) },
        )
        .await
    }
}

fn failure(error: TransportError) -> OperatorError {
    match error {
        TransportError::Unreachable { .. } | TransportError::Broken { .. } => {
            OperatorError::Unavailable(error.to_string())
        }
        _ => OperatorError::Refused(error.to_string()),
    }
}
