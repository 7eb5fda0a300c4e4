//! Deletes a name with all its groups.
//!
//! 1. One command removes the name and its placements from the directory, and leaves a [tombstone](Directory::names).
//! 2. Each node ends and erases its replicas, as after a move. Then it frees what a move leaves behind ([`release`]).
//!
//! Step 2 depends only on the directory, and a node repeats it after each start. So it also covers nodes that were down or have crashed.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::directory::{Command, changed};
use super::operating::REPLY_TIMEOUT;
use super::{Groups, SharedParts};
use crate::format::directory::Directory;
use crate::format::identity::RaftId;
use crate::format::versions::DELETION_VERSION;
use crate::instance::Instance;
use crate::ports::runtime::lock;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{GroupsRequest, calls};

impl Groups {
    /// Returns when this node's replica of the directory shows the deletion. The nodes erase their replicas in the background.
    pub(crate) async fn delete(&self, name: String) -> Result<(), Refusal> {
        let directory = self.fresh_directory().await?;
        if directory.is_deleted(&name) {
            return Ok(());
        }
        let command = Command::Delete { name: name.clone() };
        changed(&directory, command.clone()).map_err(Refusal::permanent)?;
        if let Some(extension) = &self.parts.first.history.node.extension
            && let Some(reason) = extension.reason_to_keep(&name).await.map_err(Refusal::temporary)?
        {
            return Err(Refusal::permanent(reason));
        }
        self.require_deletion_version().await?;
        self.propose(command).await?;
        self.fresh_directory().await.map(drop)
    }

    /// Refuses unless the directory has the version for deletions. A leader of release 0.2.4 puts it into force only on request.
    async fn require_deletion_version(&self) -> Result<(), Refusal> {
        let Instance { changer, peers, .. } = &*self.replicas.directory.instance;
        let require = || changer.require_version(DELETION_VERSION, "a deletion needs");
        if require().is_err()
            && let Some((leader, node)) = changer.other_leader()?
        {
            // The directory shows the outcome, even if the answer is lost.
            drop(
                peers
                    .in_time(leader, REPLY_TIMEOUT, calls::allow_deletion(&*node, peers.route(leader)))
                    .await,
            );
            self.fresh_directory().await?;
        }
        require()
    }

    /// Says why the program does not fit the directory, if it does not. This node may have missed a deletion while it was down. So before it
    /// refuses to start, it asks the other members. It erases nothing until its own replica of the directory shows the deletion.
    pub(super) async fn reason_not_to_start(&self) -> Option<String> {
        let (first, own) = (self.first(), self.local.get());
        let reason = self.misfit(&own)?;
        let membership = &first.consensus.membership();
        let request = GroupsRequest { newer_than: own.index, ..GroupsRequest::default() };
        let ask = |id: RaftId| async move {
            let node = first.peers.endpoint_of(id, membership);
            // Only a greeting tells this cluster from another one with the same name and members.
            first.peers.greet(id, membership, REPLY_TIMEOUT).await?;
            first.peers.in_time(id, REPLY_TIMEOUT, node.groups(request)).await.ok()?.ok()?.directory
        };
        let others = membership.members.keys().copied().filter(|id| id.node != self.disk().node);
        let mut answers: FuturesUnordered<_> = others.map(ask).collect();
        while let Some(answer) = answers.next().await {
            if let Some(newer) =
                answer.filter(|newer| newer.cluster == own.cluster && self.misfit(newer).is_none())
            {
                self.replicas.skip_deleted(&newer);
                return None;
            }
        }
        Some(reason)
    }

    /// A program needs no definition only if all names of the cluster are deleted.
    fn misfit(&self, directory: &Directory) -> Option<String> {
        let are_all_deleted = directory.placements.is_empty() && !directory.names.is_empty();
        let lacks_groups = self.definitions.is_empty() && !are_all_deleted;
        lacks_groups
            .then(|| super::NEEDS_GROUPS.to_owned())
            .or_else(|| self.contradiction(directory))
            .or_else(|| self.undefined(directory))
    }
}

/// Frees what remains of deleted groups after their replicas are erased: settings, subscribers, files that repairs have set aside, and
/// space in the log.
pub(super) async fn release(parts: &SharedParts, directory: Arc<Directory>) {
    parts.shares.forget(|name| directory.is_deleted(name));
    lock(&parts.first.history.node.retentions).retain(|name, _| !directory.is_deleted(name));
    let bookmarks = &parts.first.history.node.bookmarks;
    bookmarks.forget(|group| directory.deleted_name_of(group).is_some());
    if let Err(error) = parts.stores.release(directory).await.and(bookmarks.save().await) {
        tracing::warn!(%error, "cannot free all space of the deleted groups; the next start tries again");
    }
}
