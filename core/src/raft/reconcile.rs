//! Makes the log fit the newest snapshot, before consensus starts.

use std::io;
use std::sync::Arc;

use crate::format::entry::Entry;
use crate::planted::{self, Bug};
use crate::ports::log_store::LogStore;
use crate::ports::medium::ADVICE;
use crate::ports::runtime;
use crate::ports::snapshot_store::SnapshotStore;

/// Drops entries of the log that contradict the newest snapshot.
///
/// When a node receives a snapshot, it first makes the snapshot durable. Then the node truncates and purges its log. If the node crashes
/// between these two steps, uncommitted entries at the end of the log may contradict the snapshot:
///
/// - The log may have a different entry at the raft index of the snapshot's last entry.
/// - The log's last entry may have a lower raft index than the snapshot's last entry, but a higher term.
///
/// openraft treats both cases as a damaged log.
///
/// In both cases, this function drops all entries of the log. No committed entry is lost in this way. The snapshot covers only committed
/// entries. So if an entry contradicts the snapshot, neither this entry nor any later entry was ever committed. The snapshot covers all
/// earlier entries of the log.
pub(super) async fn reconcile(log: &Arc<dyn LogStore>, snapshots: &Arc<dyn SnapshotStore>) -> io::Result<()> {
    let (log, snapshots) = (log.clone(), snapshots.clone());
    runtime::blocking(move || {
        let snapshot = snapshots.latest()?;
        let covered = snapshot.as_ref().map(|snapshot| snapshot.meta().last_entry().raft_index);
        if let Some(purged) = log.state().purged.filter(|purged| Some(purged.raft_index) > covered) {
            let text = format!("the log begins after entry {purged}, but the snapshot up to there is missing. {ADVICE}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let Some(snapshot) = snapshot else { return Ok(()) };
        let last = snapshot.meta().last_entry();
        crate::sometimes!(
            log.state().last > Some(last),
            "a node recovers from a snapshot and the log behind it"
        );
        crate::sometimes!(
            log.state().last < Some(last),
            "a node recovers from a snapshot that its log does not reach"
        );
        let held = log.read(last.raft_index..last.raft_index + 1, 0)?.first().map(Entry::id);
        let before = log.state().last.filter(|end| end.raft_index < last.raft_index && end.term > last.term);
        let contradiction = held.filter(|held| *held != last).or(before);
        match contradiction.filter(|_| !planted::is(Bug::KeepContradiction)) {
            Some(held) => {
                crate::sometimes!("a starting node cuts a log tail that contradicts its snapshot");
                tracing::warn!(snapshot = %last, %held, "dropping uncommitted entries that contradict a snapshot");
                log.truncate_after(log.state().purged)
            }
            None => Ok(()),
        }
    })
    .await
}
