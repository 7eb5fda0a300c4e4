//! Repairs a data directory between two attempts to start.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::node::Node;
use lovebird_core::ports::runtime;
use lovebird_core::repair::RefusedNode;
use lovebird_core::service::{Model, Service};
use lovebird_storage::repair::{RefusedFiles, end_request, is_requested, known_addresses};
use lovebird_storage::{ExpectedIdentity, Origin, RealDisk};
use lovebird_transport::GrpcTransport;

use super::{NodeBuilder, Settings};

impl<S: Service> NodeBuilder<S> {
    /// Lets the node repair itself without an operator. This is off by default.
    ///
    /// - It reads its files slowly in the background, and mends their damage while it serves.
    /// - If its files are damaged at the start, it mends them from the other nodes. If that is not enough, and all its groups have a
    ///   majority without it, it moves its data aside and copies everything again. [`NodeBuilder::start`] waits 10 s for the others.
    /// - If the audit finds its memory damaged, it takes the state of another node.
    ///
    /// The node logs each repair, and counts it in `lovebird_repairs_total`. Snapshots and directories that it takes out of use stay in
    /// the folder `aside` of the data directory, until you delete them.
    pub fn repair_automatically(mut self) -> Self {
        self.settings.repairs = true;
        self
    }

    pub(super) async fn start_or_repair(mut self) -> Result<Node<S>, StartError> {
        let (asked, ended) = (self.settings.data_dir.clone(), self.settings.data_dir.clone());
        let is_requested = runtime::blocking(move || is_requested(&RealDisk, &asked)).await;
        self.settings.repairs |= is_requested;
        let node = loop {
            match self.clone().start_here(is_requested).await {
                Err(error) if self.settings.repairs && self.settings.mended.is_none() => {
                    self.settings.mend(error, S::MODEL).await?
                }
                started => break started?,
            }
        };
        if is_requested && let Err(error) = runtime::blocking(move || end_request(&RealDisk, &ended)).await {
            tracing::warn!(%error, "cannot end the request for a repair, so it also applies to the next start");
        }
        Ok(node)
    }
}

impl Settings {
    /// Prepares the next attempt. Returns `error` if it does not concern this node's files.
    fn mend(&mut self, error: StartError, model: Model) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            if !matches!(
                error,
                StartError::Storage(_) | StartError::Foreign { .. } | StartError::OldCopy { .. }
            ) {
                return Err(error);
            }
            let (path, cluster, id) = (self.data_dir.clone(), self.cluster.clone(), self.id);
            let expected = ExpectedIdentity {
                cluster_name: cluster.clone(),
                node: id,
                model,
                origin: Origin::FromDirectory,
            };
            let lock = move || {
                Some((
                    RefusedFiles::lock(Arc::new(RealDisk), &path, &expected)?,
                    known_addresses(&RealDisk, &path, id),
                ))
            };
            let Some((directory, mut contacts)) = runtime::blocking(lock).await else { return Err(error) };
            self.remembered = contacts.clone();
            let others = self.members.iter().filter(|(member, _)| **member != id).map(|(_, address)| address);
            contacts.extend(others.chain(&self.contacts).cloned());
            let transport = Arc::new(GrpcTransport::with_security(self.security()));
            let node = RefusedNode { directory: Arc::new(directory), transport, contacts, cluster, id };
            let repairs = node.mend().await.map_err(StartError::Storage)?;
            if repairs.is_empty() && matches!(error, StartError::OldCopy { .. }) {
                return Err(error);
            }
            self.mended = Some(repairs);
            Ok(())
        })
    }
}
