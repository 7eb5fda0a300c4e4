//! Lets a leader fetch its snapshots from its followers, so that it need not stop its commands to capture the state.
//!
//! The leader asks one follower after the other for a snapshot that covers its own last applied entry. A snapshot replaces the log. So the
//! leader makes the file visible only after these checks:
//!
//! 1. The file is complete and undamaged.
//! 2. The leader itself has applied the file's last entry. The leader's log has the same entry, with the same numbering.
//! 3. The leader's build can read the sessions and the state.
//!
//! After these checks, the file is as good as a snapshot that this node has taken at that entry. This stays true if the node loses its
//! leadership, or installs a later snapshot meanwhile: the store keeps the newest file.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;

use super::provenance::Provenance;
use crate::collections::SharedSort;
use crate::format::entry::{Entry, EntryId};
use crate::format::identity::RaftId;
use crate::peers::Peers;
use crate::ports::log_store::LogStore;
use crate::ports::runtime::{self, Instant};
use crate::ports::snapshot_store::{SnapshotFile, SnapshotMeta, SnapshotReceiver, SnapshotStore};
use crate::ports::transport::{Replies, Role, SnapshotPiece};
use crate::raft::Consensus;
use crate::replica::Replica;

/// The leader gives up on a follower that is silent for this many election timeouts.
const SILENT_ELECTIONS_MAX: u32 = 10;

/// Fetches snapshots from followers; see the module documentation.
pub(crate) struct SnapshotFetcher {
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) provenance: Provenance,
    /// The time in which one follower must take a snapshot and send it.
    pub(crate) timeout: Duration,
    /// The followers whose last delivery has failed. The leader asks them last.
    pub(crate) failed: BTreeSet<RaftId>,
}

impl SnapshotFetcher {
    /// Returns a durable snapshot that covers all entries that are applied now. Returns `None` if this node does not lead, or if no
    /// follower has delivered.
    pub(super) async fn fetch(&mut self) -> Option<Arc<dyn SnapshotFile>> {
        // Read the amount before the position, so that the snapshot covers at least `applied`.
        let applied = self.replica.applied_amount();
        let last = self.replica.position().last?;
        let members = self.consensus.membership().members;
        self.failed.retain(|id| members.contains_key(id));
        let mut followers: Vec<RaftId> = members.into_keys().filter(|id| *id != self.peers.local()).collect();
        // The leader asks the same follower each time. So that follower needs no other snapshots between two requests.
        followers.shared_sort_by_key(|id| self.failed.contains(id));
        for follower in followers {
            if !self.leads() || self.replica.digests().is_some_and(|digests| !digests.begin_fetch()) {
                return None;
            }
            match self.fetch_from(follower, last).await {
                Ok(file) => {
                    crate::sometimes!("a leader fetches a snapshot from a follower");
                    self.failed.remove(&follower);
                    let index = file.meta().numbering.last_index;
                    // The file may cover much more than the leader has asked for. The leader must not fetch the same file again.
                    let applied_now = self.replica.applied_amount();
                    let covers_all = self.replica.position().last == Some(file.meta().last_entry());
                    self.replica.snapshot_taken(index, if covers_all { applied_now } else { applied });
                    self.replica.telemetry().snapshot_fetched(index, file.id().length, follower.node);
                    return Some(file);
                }
                Err(_) if !self.leads() => return None,
                Err(error) => {
                    crate::sometimes!("a follower does not deliver a snapshot to its leader");
                    self.failed.insert(follower);
                    self.replica.telemetry().fetch_failed(follower.node, &error.to_string());
                }
            }
        }
        None
    }

    fn leads(&self) -> bool {
        self.consensus.leadership().role == Role::Leader && !self.replica.has_stopped()
    }

    async fn fetch_from(&self, follower: RaftId, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>> {
        let mut receiver = tokio::select! {
            biased;
            reason = self.until_hopeless(follower) => return Err(io::Error::other(reason)),
            receiver = self.download(follower, last) => receiver?,
        };
        let (receiver, file) =
            runtime::blocking(move || receiver.read_back().map(|file| (receiver, file))).await?;
        self.check_position(file.meta()).await?;
        let index = file.meta().numbering.last_index;
        self.replica.check_readable(file).await?;
        self.provenance.note_fetched(index).await?;
        runtime::blocking(move || receiver.finish()).await
    }

    /// Returns when the leader should stop waiting for this follower, with the reason.
    async fn until_hopeless(&self, follower: RaftId) -> String {
        // A group that sleeps is silent, although its members run.
        let _heartbeats = self.consensus.keep_heartbeats().await;
        let (began, election) = (Instant::now(), self.peers.patience().stretch(self.consensus.lease));
        loop {
            let waited = began.until(Instant::now());
            let silent_ms = self.consensus.replication(follower).and_then(|follower| follower.silent_ms);
            if !self.leads() {
                return "this node no longer leads".to_owned();
            }
            let silent = silent_ms.map_or(waited, Duration::from_millis);
            let silent = if self.consensus.on_demand().is_some() { silent.min(waited) } else { silent };
            if silent > election * SILENT_ELECTIONS_MAX {
                return "it does not answer".to_owned();
            }
            if waited >= self.timeout {
                return format!("it has not delivered within {:?}", self.timeout);
            }
            runtime::sleep(election.min(self.timeout - waited)).await;
        }
    }

    /// Receives a whole file that covers the entry `last`. Then waits until this node has applied all entries of the file.
    async fn download(&self, follower: RaftId, last: EntryId) -> io::Result<Box<dyn SnapshotReceiver>> {
        let endpoint = self.peers.endpoint_of(follower, &self.consensus.membership());
        let mut pieces =
            endpoint.fetch_snapshot(self.peers.route(follower), last).await.map_err(io::Error::other)?;
        let SnapshotPiece { id, mut bytes } = self.next_piece(&mut pieces).await?;
        if id.last.raft_index < last.raft_index {
            return Err(io::Error::other(format!("its snapshot ends at entry {}, before {last}", id.last)));
        }
        let snapshots = self.snapshots.clone();
        let mut receiver = runtime::blocking(move || snapshots.receive(id)).await?;
        // The store may still have the beginning of this file from an earlier attempt.
        let mut known = receiver.offset();
        loop {
            let skipped = known.min(bytes.len() as u64);
            known -= skipped;
            let new = bytes.slice(skipped as usize..);
            receiver = runtime::blocking(move || receiver.write(&new).map(|()| receiver)).await?;
            if receiver.offset() >= id.length {
                break;
            }
            bytes = self.next_piece(&mut pieces).await?.bytes;
        }
        self.replica.wait_applied(id.last.raft_index).await;
        Ok(receiver)
    }

    async fn next_piece(&self, pieces: &mut Replies<SnapshotPiece>) -> io::Result<SnapshotPiece> {
        match self.peers.patience().timeout(self.consensus.lease * SILENT_ELECTIONS_MAX, pieces.next()).await
        {
            Ok(Some(piece)) => piece.map_err(io::Error::other),
            Ok(None) => Err(io::Error::other("the transfer ended before the snapshot was complete")),
            Err(_) => Err(io::Error::other("the transfer has stalled")),
        }
    }

    /// Checks that the snapshot ends with an entry of this node's log.
    async fn check_position(&self, meta: &SnapshotMeta) -> io::Result<()> {
        let (log, last) = (self.log.clone(), meta.last_entry());
        let held = runtime::blocking(move || log.read(last.raft_index..last.raft_index + 1, 0)).await?;
        if held.first().map(Entry::id) != Some(last)
            || self.log.numbering_at(last.raft_index) != Some(meta.numbering)
        {
            return Err(io::Error::other(format!(
                "its snapshot ends at entry {last}, which is not in the log of this node"
            )));
        }
        Ok(())
    }
}
