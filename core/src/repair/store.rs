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

/// `closed` is `None` if the node cannot borrow from others. A store follows from committed entries alone, and the old one moves aside
/// if the disk has [room](super::room) for both. So this repair needs no permission.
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

/// Warns if a state in memory takes over the log of a state on disk. Such a switch works only until the first snapshot,
/// and so passes every short test.
pub(crate) async fn open_without(snapshots: &dyn SnapshotStore, log: &dyn LogStore) -> io::Result<()> {
    let folders = snapshots.store_folders().filter(|folders| !folders.is_simulated());
    let Some(folders) = folders.filter(|_| snapshots.list().is_empty()) else { return Ok(()) };
    if log.state().last_index > 0 && runtime::blocking(move || folders.current()).await?.is_some() {
        tracing::warn!(
            target: "lovebird",
            "the data has a store, but this program keeps its state in memory. Such a switch works only until the first snapshot"
        );
    }
    Ok(())
}
