//! Repairs a data directory between two attempts to start.

use std::collections::BTreeSet;
use std::sync::Arc;

use lovebird_core::error::StartError;
use lovebird_core::planted::{self, Bug};
use lovebird_core::repair::RefusedNode;
use lovebird_storage::Origin;
use lovebird_storage::repair::{RefusedFiles, end_request, is_requested, known_addresses};

use super::{AnyNode, Host};

/// What an attempt to start knows about repairs.
#[derive(Default)]
pub(super) struct RepairState {
    /// Whether an operator has run `lovebird repair` on the data directory.
    pub(super) is_requested: bool,
    /// Describes the repairs that followed the first attempt. It is `None` during that attempt.
    pub(super) mended: Option<Vec<String>>,
    /// The members' addresses that were found in the damaged directory.
    pub(super) known_addresses: BTreeSet<String>,
}

impl Host {
    pub(super) async fn start_or_repair(&self) -> Result<AnyNode, StartError> {
        let is_requested = self.on_disk(|disk, path| is_requested(&*disk, path)).await;
        let mut repair = RepairState { is_requested, ..RepairState::default() };
        let node = match self.start_once(&repair).await {
            Err(error) if self.may_repair(&repair) && concerns_own_files(&error) => {
                self.platform.on_repair(&error);
                self.mend(error, &mut repair).await?;
                self.start_once(&repair).await?
            }
            started => started?,
        };
        if is_requested && let Err(error) = self.on_disk(|disk, path| end_request(&*disk, path)).await {
            tracing::warn!(%error, "cannot end the request for a repair, so it also applies to the next start");
        }
        Ok(node)
    }

    pub(super) fn may_repair(&self, repair: &RepairState) -> bool {
        self.config.repairs || (repair.is_requested && !planted::is(Bug::IgnoreRepairRequest))
    }

    /// The addresses of the other members, from whatever can still be read in the data directory.
    pub(super) async fn known_addresses(&self) -> BTreeSet<String> {
        let id = self.config.id;
        self.on_disk(move |disk, path| known_addresses(&*disk, path, id)).await
    }

    /// Prepares the second attempt. Returns `error`, which ended the first one, if a repair cannot help.
    async fn mend(&self, error: StartError, repair: &mut RepairState) -> Result<(), StartError> {
        // A directory that is in use, or that belongs to another node, must stay as it is.
        let expected = self.expected_identity(Origin::FromDirectory);
        let locked = self.on_disk(move |disk, path| RefusedFiles::lock(disk, path, &expected)).await;
        let Some(directory) = locked else { return Err(error) };

        repair.known_addresses = self.known_addresses().await;
        let mut contacts = repair.known_addresses.clone();
        contacts.extend(self.config.contacts());
        let node = RefusedNode {
            directory: Arc::new(directory),
            transport: self.platform.transport(),
            contacts,
            cluster: self.config.cluster.clone(),
            id: self.config.id,
        };
        let mended = node.mend().await.map_err(StartError::Storage)?;
        if mended.is_empty() && matches!(error, StartError::OldCopy { .. }) {
            return Err(error);
        }
        repair.mended = Some(mended);
        Ok(())
    }
}

fn concerns_own_files(error: &StartError) -> bool {
    matches!(error, StartError::Storage(_) | StartError::Foreign { .. } | StartError::OldCopy { .. })
}
