//! Lets a replica that cannot get past a record take over a later state from another member.

use std::io;

use super::RETRY_PAUSE;
use super::case::Case;
use crate::error::Stopped;
use crate::instance::Instance;
use crate::ports::runtime;
use crate::raft::snapshots::Provenance;
use crate::repair::lenders::Lenders;

/// Gives the replica a snapshot that covers its record.
pub(super) async fn jump(instance: &Instance, provenance: &Provenance, case: &Case) -> io::Result<()> {
    let Instance { identity, group, peers, replica, log, history, stop, .. } = instance;
    let snapshots = history.past.snapshots.clone();
    let _no_snapshots = replica.rebuilding.write().await;
    // The leader may have sent a snapshot, which consensus cannot install while the replica waits.
    let has_own = || snapshots.list().last().is_some_and(|newest| newest.index >= case.record.index);
    if !has_own() {
        let mut lenders = Lenders::nodes(peers.first()).await.of_group(*group, identity.id).await;
        lenders.0.retain(|lender| {
            lender.status.applied >= case.record.index && !replica.gate().suspects(lender.route.to)
        });
        let borrowed = lenders.snapshot(&snapshots, case.raft_index).await.map_err(io::Error::other)?;
        let meta = borrowed.file.meta().clone();
        // A state must not be ahead of its own log.
        while log.state().committed < Some(meta.last_entry()) && !has_own() {
            runtime::sleep(RETRY_PAUSE).await;
        }
        if !has_own() {
            replica.check_readable(borrowed.file.clone()).await?;
            provenance.note_received(meta.numbering.last_index).await?;
            // This node cannot replay the record, so its history begins anew.
            borrowed.keep(snapshots.clone(), true).await?;
        }
    }
    let file = runtime::blocking(move || snapshots.latest()).await?.ok_or(io::ErrorKind::NotFound)?;
    let index = file.meta().numbering.last_index;
    // After a failure, the state is neither the old nor the new one.
    replica.jump_to(file).await.inspect_err(|error| stop.set(Stopped::Storage(error.to_string())))?;
    history.forget_replays();
    crate::sometimes!("a parked replica takes over a later state");
    let text = format!(
        "took over the state at log index {index}, because this replica cannot get past record {}",
        case.record.index
    );
    replica.telemetry().repaired(&text);
    Ok(())
}
