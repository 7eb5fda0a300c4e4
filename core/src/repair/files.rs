//! Mends the entries and the snapshot of one replica. The replica keeps its id, its vote and the end of its log.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::lenders::{Image, Lenders};
use super::{Mend, Upkeep, WAYS_OUT, room};
use crate::format::identity::{GroupId, RaftId};
use crate::peers::Peers;
use crate::ports::log_store::LogStore;
use crate::ports::runtime::{self, Instant};
use crate::ports::snapshot_store::SnapshotStore;
use crate::raft::snapshots::Provenance;
use crate::raft::snapshots::borrow::{Streamed, Use};

/// After a power cut, the other nodes may start a little later. So a repair waits this long for them.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

/// Pause between two attempts.
pub(super) const PAUSE: Duration = Duration::from_millis(250);

/// The result of [`borrow_entries`].
#[derive(Default)]
pub(crate) struct BorrowedEntries {
    pub(crate) mended: usize,
    /// The raft index of the last entry that is still damaged.
    pub(crate) lacking: Option<u64>,
}

/// Overwrites the damaged entries of a group with copies from other nodes.
pub(crate) async fn borrow_entries(upkeep: &Upkeep, nodes: &Lenders, group: GroupId) -> BorrowedEntries {
    let (mut result, mut silent) = (BorrowedEntries::default(), Vec::new());
    // The log is of no use before an entry that nobody has. So the search begins at the end.
    'entries: for raft_index in
        upkeep.on_disk(move |medium| medium.damaged_entries(group)).await.into_iter().rev()
    {
        for node in &nodes.0 {
            if silent.contains(&node.status.id) {
                continue;
            }
            if let Ok(Some(entry)) =
                node.entry(group, raft_index).await.map_err(|()| silent.push(node.status.id))
                && entry.header.raft_index == raft_index
                && upkeep.on_disk(move |medium| medium.put_entry(group, &entry)).await
            {
                crate::sometimes!("a node borrows a damaged entry from another one");
                result.mended += 1;
                continue 'entries;
            }
        }
        result.lacking = Some(raft_index);
        break;
    }
    result
}

/// A replica whose consensus has not started yet.
pub(crate) struct ClosedReplica<'a> {
    pub(crate) upkeep: &'a Upkeep,
    /// The peers of the node's first group.
    pub(crate) first: &'a Peers,
    pub(crate) log: &'a Arc<dyn LogStore>,
    pub(crate) snapshots: &'a Arc<dyn SnapshotStore>,
    pub(crate) provenance: &'a Provenance,
    /// Whether the group has a retention.
    pub(crate) retains: bool,
}

impl ClosedReplica<'_> {
    /// Gives the replica a snapshot, and a log that can be read from there on. The caller has set damaged snapshots aside.
    pub(crate) async fn mend(&self, mend: Mend) -> io::Result<()> {
        // Consensus takes the whole log for durable. But the replica may have run a moment ago.
        let (done, durable) = oneshot::channel();
        self.log.append(Vec::new(), Box::new(move |result| _ = done.send(result)))?;
        durable.await.map_err(io::Error::other)??;
        let deadline = Instant::now() + PATIENCE;
        while let Err(reason) = self.attempt(mend).await? {
            if Instant::now() >= deadline {
                let group = self.provenance.group;
                let text = match mend {
                    Mend::Store => format!(
                        "Group {group} needs a copy of it, but {reason}. {WAYS_OUT}. If no directory has a sound store, restore a backup"
                    ),
                    _ => format!(
                        "a snapshot or an entry of group {group} is damaged or missing, and {reason}. {WAYS_OUT}"
                    ),
                };
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            runtime::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// The inner error says why the other nodes have not helped.
    async fn attempt(&self, mend: Mend) -> io::Result<Result<(), String>> {
        let ClosedReplica { upkeep, first, log, snapshots, provenance, retains } = *self;
        let (group, telemetry, nodes) =
            (provenance.group, provenance.replica.telemetry(), Lenders::nodes(first).await);
        let BorrowedEntries { mended, lacking } = borrow_entries(upkeep, &nodes, group).await;
        if mended > 0 {
            telemetry.repaired(&format!("copied {mended} damaged entries from other nodes"));
        }
        // The snapshot must cover all that the log cannot give.
        let own = snapshots.list().last().and_then(|newest| newest.last).map(|last| last.raft_index);
        let needed = lacking.max(log.state().purged.map(|last| last.raft_index));
        // A borrowed snapshot would replace a log that is behind it. A topic has no state that is worth this.
        if own < needed || (mend >= Mend::Store && !provenance.replica.is_topic) {
            let lenders =
                nodes.of_group(group, RaftId::new(first.local().node, provenance.incarnation)).await;
            let image = match self.borrow(&lenders, mend, needed.max(own).unwrap_or(0)).await {
                Ok(image) => image,
                Err(reason) => return Ok(Err(reason)),
            };
            crate::sometimes!("a starting replica borrows a snapshot");
            if let Some(store) = provenance.replica.store().cloned() {
                runtime::blocking(move || store.doubt()).await;
            }
            let (lender, file) = match image {
                Image::File(borrowed) => {
                    let lender = borrowed.lender;
                    (lender, borrowed.keep(snapshots.clone(), mend == Mend::State).await?)
                }
                // The replica takes over the store when it restores the checkpoint.
                Image::Stream(Streamed { imported, lender, .. }) => {
                    (lender, runtime::blocking(move || imported.publish_checkpoint()).await?)
                }
            };
            let index = file.meta().numbering.last_index;
            if mend == Mend::State {
                provenance.metadata.change(move |metadata| metadata.diverged.remove(&group)).await?;
            }
            telemetry.repaired(&format!("copied the state at log index {index} from node {lender}"));
        }
        // If the replica can start without the damaged entry, the retained records before that entry stay.
        if let Some(lacking) = lacking.filter(|_| !retains || own <= lacking) {
            self.purge(lacking).await?;
            telemetry.repaired("purged damaged entries that a snapshot covers");
        }
        Ok(Ok(()))
    }

    /// Only [`Mend::Store`] can take a stream, because the other repairs open the old store afterwards.
    async fn borrow(&self, lenders: &Lenders, mend: Mend, raft_index: u64) -> Result<Image, String> {
        let provenance = self.provenance;
        let Some(store) = provenance.replica.store().filter(|_| mend == Mend::Store) else {
            return lenders
                .snapshot(provenance, self.snapshots, Use::Replace(raft_index))
                .await
                .map(Image::File);
        };
        let reason = match lenders.image(provenance, store, raft_index).await {
            Ok(image) => return Ok(image),
            Err(reason) => reason,
        };
        if !self.upkeep.is_automatic || room::make(self.first, provenance, store).await.is_none() {
            return Err(reason);
        }
        lenders.image(provenance, store, raft_index).await
    }

    /// Purges the log up to a damaged entry, which the newest snapshot covers.
    async fn purge(&self, raft_index: u64) -> io::Result<()> {
        let (log, snapshots, group) = (self.log.clone(), self.snapshots.clone(), self.provenance.group);
        self.upkeep
            .on_disk(move |medium| {
                let snapshot = snapshots.latest()?.ok_or(io::ErrorKind::NotFound)?;
                let last = snapshot.meta().last_entry();
                match medium.id_at(group, raft_index) {
                    Some(damaged) if medium.id_at(group, last.raft_index) == Some(last) => log.purge(damaged),
                    // The log does not lead to the snapshot. So the snapshot has all its committed entries.
                    _ => {
                        log.truncate_after(log.state().purged)?;
                        log.install(last, snapshot.meta().numbering)?;
                        log.purge(last)
                    }
                }
            })
            .await
    }
}
