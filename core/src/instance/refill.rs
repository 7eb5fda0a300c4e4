//! Lets a repaired replica pass on its retained records again.
//!
//! A repair keeps the log, but sets the old snapshots aside. A new replica, and a reader of old replies or events, can use
//! the retained records only with a snapshot from before them. So the replica borrows the oldest one that its log
//! continues. It serves meanwhile.

use std::sync::Arc;
use std::time::Duration;

use super::{Instance, Servers, Tasks};
use crate::ports::runtime;
use crate::raft::snapshots::Provenance;
use crate::raft::snapshots::borrow::Use;
use crate::repair::lenders::Lenders;

/// The replica looks at its snapshots at this interval. It doubles up to [`PAUSE_MAX`] while nobody has an older one.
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
    let borrowed = lenders.snapshot(provenance, snapshots, Use::Refill(start.raft_index)).await?;
    let (lender, index) = (borrowed.lender, borrowed.file.meta().numbering.last_index);
    if index >= first {
        return Err(format!("node {lender} has no older snapshot that this log continues"));
    }
    let _no_repair = replica.rebuilding.read().await;
    borrowed.keep(snapshots.clone(), false).await.map_err(|error| error.to_string())?;
    tracing::info!(group, index, lender, "borrowed a snapshot from before the retained records");
    Ok(())
}
