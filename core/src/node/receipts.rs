//! Saves digests of the replies that a node's replicas have given. At its next start, the node applies the same records again. If they give
//! other replies then, a new build has changed a rule without a new version.

use std::time::Duration;

use super::mender::Mender;
use crate::instance::Instance;
use crate::ports::medium::Receipts;
use crate::ports::runtime;

/// Time between two saves. They need no sync.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(super) async fn keep_saving(mender: Mender) {
    let mut saved = mender.upkeep.receipts.clone();
    while mender.first.instance.stop.get().is_none() {
        runtime::sleep(INTERVAL).await;
        saved = save(&mender, &saved, false).await;
    }
}

/// Saves the receipts, unless they equal `saved`. Returns them.
pub(super) async fn save(mender: &Mender, saved: &Receipts, syncs: bool) -> Receipts {
    // A group that has not started yet keeps its receipt.
    let mut receipts = saved.clone();
    for servers in mender.replicas() {
        let Instance { group, identity, replica, .. } = &*servers.instance;
        let digests = replica.digests().filter(|_| !replica.is_suspended());
        match digests.and_then(|digests| digests.receipt(identity.id.incarnation, replica.snapshot_index())) {
            Some(receipt) => receipts.insert(*group, receipt),
            None => receipts.remove(group),
        };
    }
    if let Some(directory) = mender.groups.upgrade().map(|groups| groups.local_directory()) {
        receipts.retain(|group, _| directory.deleted_name_of(*group).is_none());
    }
    let new = receipts.clone();
    if new != *saved
        && let Err(error) = mender.upkeep.on_disk(move |medium| medium.save_receipts(&new, syncs)).await
    {
        tracing::debug!(%error, "cannot save the receipts");
    }
    receipts
}
