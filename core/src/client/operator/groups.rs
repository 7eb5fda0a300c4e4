//! An operator's calls for the many groups of a cluster.

use super::{DenialCount, Operator, OperatorError};
use crate::format::directory::{Arrangement, Directory, LimitChange, check_name};
use crate::ports::transport::{ArrangeReply, GroupsReport, GroupsRequest, Refusal, TransportError, calls};

impl Operator {
    /// Asks each given node for its replicas and its view of the directory. Asks all nodes at the same time, and waits 5 s at most.
    pub async fn groups(&self) -> Vec<(String, Result<GroupsReport, TransportError>)> {
        self.ask_all(|node| node.groups(GroupsRequest { with_replicas: true, ..GroupsRequest::default() }))
            .await
    }

    /// The newest directory that any given node knows. `None` if the cluster has only one group, or has not created its directory yet.
    ///
    /// # Errors
    /// [`OperatorError::Unavailable`] if no node answers. [`OperatorError::Refused`] if most nodes deny access.
    pub async fn directory(&self) -> Result<Option<Directory>, OperatorError> {
        let (mut directories, mut reason) = (Vec::new(), String::new());
        let mut denials = DenialCount::new(self.nodes.len());
        for (_, report) in self.ask_all(|node| node.groups(GroupsRequest::default())).await {
            match report {
                Ok(report) => directories.push(report.directory),
                Err(error) => reason = denials.check(&error)?,
            }
        }
        let newest = directories.into_iter().max_by_key(|found| found.as_ref().map(|found| found.index));
        newest.ok_or(OperatorError::Unavailable(reason))
    }

    /// Deletes a name with all its groups. **Their data is gone for good, and the name can never be used again.** Safe to repeat.
    ///
    /// The nodes free the disk space in the background; a node that is down does so when it returns. A program that still defines the name
    /// does not create it again. After its first deletion, a cluster cannot go back to a release without this call.
    ///
    /// The call is refused while a feed reads or writes the name, or a view of the node that answers reads it.
    ///
    /// # Errors
    /// - [`OperatorError::Refused`]: the cluster has never had this name, or the name begins with `lovebird.`. Or a hold keeps the
    ///   directory below library version 5.
    /// - [`OperatorError::Unavailable`]: timed out. The name may have been deleted.
    pub async fn delete_groups(&self, name: &str) -> Result<(), OperatorError> {
        check_name(name, 1, None).map_err(OperatorError::Refused)?;
        self.insist(|node| calls::delete_groups(node, 0, name.to_owned())).await
    }

    /// Checks that the nodes may open enough files for `count` further groups of the state machine `machine`. Changes and reserves nothing.
    ///
    /// [`Arrangement::Create`] makes the same check. Call this first if your program records a name elsewhere before it creates it.
    ///
    /// # Errors
    /// - [`OperatorError::Refused`]: the groups would not fit. The text names the node, and the limit that it needs.
    /// - [`OperatorError::Unavailable`]: timed out.
    pub async fn check_open_files(
        &self,
        machine: &str,
        count: u32,
        replicas: Option<u32>,
    ) -> Result<(), OperatorError> {
        self.insist(|node| calls::check_open_files(node, 0, machine.to_owned(), count, replicas)).await
    }

    /// Changes some limits of a name, and keeps the others. The results are those of [`Operator::arrange`].
    #[doc(hidden)]
    pub async fn change_limits(&self, name: &str, change: LimitChange) -> Result<u64, OperatorError> {
        self.insist(|node| calls::change_limits(node, 0, name.to_owned(), change)).await
    }

    /// Changes the directory. Returns its [index](Directory::index) after the change. The groups follow in the background.
    ///
    /// # Errors
    /// - [`OperatorError::Refused`]: the cluster did not make the change. The text has the reason.
    /// - [`OperatorError::Unavailable`]: timed out. The change may have been made. You can safely request it again.
    pub async fn arrange(&self, arrangement: Arrangement) -> Result<u64, OperatorError> {
        let arrangement = &arrangement;
        self.insist(|node| async move {
            Ok(match node.arrange(arrangement.clone()).await? {
                ArrangeReply::Done { index } => Ok(index),
                ArrangeReply::Refused { reason, retry } => Err(Refusal::new(reason, retry)),
            })
        })
        .await
    }
}
