//! Lets a leader fetch its snapshots from its followers, so that it need not stop its commands to capture the state.
//!
//! The leader [borrows](super::borrow) from one follower after the other a snapshot that covers its own last applied entry. A snapshot
//! replaces the log. So the leader makes the file visible only when it has applied the file's last entry itself, and its log has the same
//! entry, with the same numbering.
//!
//! After these checks, the file is as good as a snapshot that this node has taken at that entry. This stays true if the node loses its
//! leadership, or installs a later snapshot meanwhile: the store keeps the newest file.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::borrow::{Loan, Use};
use super::provenance::Provenance;
use crate::collections::SharedSort;
use crate::format::entry::{Entry, EntryId};
use crate::format::identity::RaftId;
use crate::peers::Peers;
use crate::ports::log_store::LogStore;
use crate::ports::runtime::{self, Instant};
use crate::ports::snapshot_store::{SnapshotFile, SnapshotMeta, SnapshotStore};
use crate::ports::transport::Role;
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
        let patience = self.peers.patience().stretch(self.consensus.lease) * SILENT_ELECTIONS_MAX;
        let purpose = Use::Compact(last);
        let loan = Loan { provenance: &self.provenance, store: &self.snapshots, purpose, patience };
        let endpoint = self.peers.endpoint_of(follower, &self.consensus.membership());
        let route = self.peers.route(follower);
        let borrowed = loan.take_from(&*endpoint, route, self.until_hopeless(follower)).await?;
        tokio::select! {
            biased;
            _ = self.replica.wait_applied(borrowed.file.meta().last_entry().raft_index) => {}
            reason = self.until_hopeless(follower) => return Err(io::Error::other(reason)),
        }
        self.check_position(borrowed.file.meta()).await?;
        borrowed.keep(self.snapshots.clone(), false).await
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
