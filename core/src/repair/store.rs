//! Opens the store of a state on disk, and replaces one that is damaged, foreign, missing or too old.

use std::io;
use std::sync::Arc;

use super::Mend;
use super::files::ClosedReplica;
use crate::monitoring::Telemetry;
use crate::ports::log_store::LogStore;
use crate::ports::runtime;
use crate::ports::snapshot_store::SnapshotStore;
use crate::service::on_disk::live::LiveStore;

/// `closed` is `None` if the node cannot borrow from others. A store follows from committed entries alone, and the old one moves aside.
/// So this repair needs no permission.
pub(crate) async fn open(
    store: &Arc<LiveStore>,
    closed: Option<&ClosedReplica<'_>>,
    telemetry: &Telemetry,
) -> io::Result<()> {
    let (opening, renewing) = (store.clone(), store.clone());
    let Err(problem) = runtime::blocking(move || opening.open()).await? else { return Ok(()) };
    crate::sometimes!("a replica replaces its store at its start");
    if store.setting().log.state().purged.is_none() {
        runtime::blocking(move || renewing.begin_anew()).await?;
        telemetry.repaired(&format!("{problem}; building a new one from the log"));
        return Ok(());
    }
    let closed = closed.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, problem.clone()))?;
    tracing::warn!(target: "lovebird", "{problem}. Asking the other nodes for a copy");
    closed
        .mend(Mend::Store)
        .await
        .map_err(|error| io::Error::new(error.kind(), format!("{problem}. {error}")))
}

/// Keeps a state in memory and a state on disk from sharing a log before its first snapshot. Later, that snapshot
/// does. Such a switch would work only until then, and would pass every short test.
pub(crate) async fn open_without(snapshots: &dyn SnapshotStore, log: &dyn LogStore) -> io::Result<()> {
    let folders = snapshots.store_folders().filter(|folders| !folders.is_simulated());
    let Some(folders) = folders.filter(|_| snapshots.list().is_empty()) else { return Ok(()) };
    let has_records = log.state().last_index > 0;
    runtime::blocking(move || {
        if has_records && !folders.is_in_memory()? && folders.current()?.is_some() {
            let text = "the data belongs to a service with its state on disk: start the right program";
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
        // A node must start even on a full disk.
        if let Err(error) = folders.set_in_memory(true) {
            tracing::debug!(%error, "cannot note that a state is in memory");
        }
        Ok(())
    })
    .await
}
