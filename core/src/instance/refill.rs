//! Lets a repaired replica pass on its retained records again.
//!
//! A repair keeps the log, but sets the old snapshots aside. A new replica, and a reader of old replies or events, can use
//! the retained records only with a snapshot from before them. So the replica borrows the older snapshots that its
//! log continues. It serves meanwhile.

use std::sync::Arc;
use std::time::Duration;

use super::{Instance, Servers, Tasks};
use crate::ports::runtime;
use crate::raft::snapshots::Provenance;
use crate::raft::snapshots::borrow::Use;
use crate::repair::lenders::Lenders;

/// The interval at which the replica checks whether it lacks an older snapshot. It doubles up to [`PAUSE_MAX`] while no other node can send
/// one.
const PAUSE: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Starts the task, if the group has a retention.
pub(super) fn start(servers: &Servers, tasks: &Tasks) {
    let instance = servers.instance.clone();
    let provenance = servers.receiving.provenance.clone();
    if instance.history.keeper.retains() {
        tasks.add(runtime::spawn(run(instance, provenance)));
    }
}

async fn run(instance: Arc<Instance>, provenance: Provenance) {
    let mut pause = PAUSE;
    while instance.stop.get().is_none() {
        runtime::sleep(pause).await;
        pause = match refill(&instance, &provenance).await {
            Ok(()) => PAUSE,
            Err(reason) => {
                tracing::debug!(reason, "the retained records have no snapshot before them");
                PAUSE_MAX.min(pause * 2)
            }
        };
    }
}

async fn refill(instance: &Instance, provenance: &Provenance) -> Result<(), String> {
    let Instance { identity, group, peers, replica, history, .. } = instance;
    let snapshots = &history.past.snapshots;
    let has_file = |last| snapshots.list().iter().any(|base| base.last == Some(last));
    let Some(start) = history.keeper.promised().and_then(|base| base.last).filter(|last| !has_file(*last))
    else {
        return Ok(());
    };

    let first = history.status().first;
    let mut lenders = Lenders::nodes(peers.first()).await.of_group(*group, identity.id).await;
    lenders.0.retain(|lender| lender.status.history.as_ref().is_some_and(|history| history.first < first));
    let mut own = snapshots.list().into_iter().filter_map(|base| base.last);
    let before = own.find(|own| *own > start).ok_or("the replica has no snapshot yet")?.raft_index;

    // Borrow all missing snapshots, not only the oldest. The log of a replica that is repaired later may begin after the oldest.
    let mut from = start.raft_index;
    loop {
        let borrowed = match lenders.snapshot(provenance, snapshots, Use::Refill { from, before }).await {
            Ok(borrowed) => borrowed,
            Err(_) if from > start.raft_index => return Ok(()),
            Err(reason) => return Err(reason),
        };
        let (lender, index) = (borrowed.lender, borrowed.file.meta().numbering.last_index);
        from = borrowed.file.meta().last_entry().raft_index + 1;
        let _no_repair = replica.rebuilding.read().await;
        borrowed.keep(snapshots.clone(), false).await.map_err(|error| error.to_string())?;
        tracing::info!(group, index, lender, "borrowed an older snapshot for the retained records");
    }
}
