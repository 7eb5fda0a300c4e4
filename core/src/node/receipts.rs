//! Saves digests of the replies that a node's replicas have given. At its next start, the node applies the same records again. If they give
//! other replies then, a new build has changed a rule without a new version ([`crate::replica::receipt_check`]).
//!
//! The same file says how far the log was synced, with or without the audit. Only that shows a log whose end was
//! replaced by zeros.
//!
//! Each replica also writes its latest receipt to another file before it replies, but without a sync.

use std::collections::BTreeSet;
use std::time::Duration;

use super::mender::Mender;
use crate::format::identity::GroupId;
use crate::instance::Instance;
use crate::ports::medium::Receipts;
use crate::ports::runtime;

/// Time between two saves. No command waits for them.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(super) async fn keep_saving(mender: Mender) {
    let mut saved = mender.upkeep.receipts.clone();
    let mut saved_log_bytes = 0;
    while mender.first.instance.stop.get().is_none() {
        runtime::sleep(INTERVAL).await;
        let receipts = collect(&mender, &saved);
        let log_bytes = mender.upkeep.medium.synced_log_bytes();
        if (receipts != saved || log_bytes != saved_log_bytes) && save(&mender, receipts.clone()).await {
            saved = receipts;
            saved_log_bytes = log_bytes;
        }
    }
}

/// Saves the receipts, because the node ends.
pub(super) async fn save_last(mender: &Mender) {
    save(mender, collect(mender, &mender.upkeep.receipts)).await;
}

/// Returns whether the receipts were saved.
async fn save(mender: &Mender, receipts: Receipts) -> bool {
    let is_void = void_groups(mender);
    let saving = mender.upkeep.on_disk(move |medium| {
        medium.save_receipts(&receipts)?;
        medium.forget_latest_receipts(&is_void)
    });
    saving.await.inspect_err(|error| tracing::debug!(%error, "cannot save the receipts")).is_ok()
}

fn collect(mender: &Mender, saved: &Receipts) -> Receipts {
    // A group that has not started yet keeps its receipt.
    let mut receipts = saved.clone();
    for servers in mender.replicas() {
        let Instance { group, identity, replica, .. } = &*servers.instance;
        let incarnation = identity.id.incarnation;
        let build = servers.audit.build;
        let after = replica.snapshot_index();
        match replica.digests().and_then(|digests| digests.receipt(incarnation, build, after)) {
            Some(receipt) => receipts.insert(*group, receipt),
            None => receipts.remove(group),
        };
    }
    let is_void = void_groups(mender);
    receipts.retain(|group, _| !is_void(*group));
    receipts
}

/// Tells the groups whose replies bind no later run: their replica has no audit or was overruled, or they were deleted.
fn void_groups(mender: &Mender) -> impl Fn(GroupId) -> bool + Send + use<> {
    let of_replicas: BTreeSet<GroupId> = mender
        .replicas()
        .iter()
        .map(|servers| &servers.instance)
        .filter(|instance| instance.replica.digests().is_none() || instance.stop.is_overruled())
        .map(|instance| instance.group)
        .collect();
    let directory = mender.groups.upgrade().map(|groups| groups.local_directory());
    move |group| {
        of_replicas.contains(&group)
            || directory.as_ref().is_some_and(|directory| directory.deleted_name_of(group).is_some())
    }
}
