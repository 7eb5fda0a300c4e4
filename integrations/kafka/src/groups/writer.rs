//! Writes the offsets and rosters of one coordinator to the log, in the order of its decisions.
//!
//! So a commit that was admitted in one generation is in the log before any member hears of the next generation.
//! If a roster fails, or an outcome is unknown, the coordinator's memory may differ from the log.
//! The writer then ends, and a new coordinator loads the log's state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird_core::client::Client;
use lovebird_core::error::ProposeError;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::Turn;
use lovebird_core::ports::transport::Read;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::roster;
use crate::offsets::{ByPartition, Command, Offsets};
use crate::wire::Code;

const BATCH_MAX: usize = 256;

/// Interval at which a busy writer checks that its term has not ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Write {
    /// Without a change, the caller only waits for the earlier writes, and for a confirmation of the term.
    pub(super) change: Option<Change>,
    /// Gets whether the change had room. It is dropped if the write fails.
    pub(super) done: oneshot::Sender<bool>,
}

pub(super) struct Change {
    pub(super) id: String,
    pub(super) offsets: ByPartition,
    /// The group's current roster, encoded.
    pub(super) roster: Arc<str>,
}

pub(super) struct Writer {
    pub(super) client: Client<Offsets>,
    pub(super) group: GroupId,
    pub(super) term: u64,
    /// Keeps the client's commands out of later terms. A node that stands in for a leader without a port has none.
    pub(super) turn: Option<Turn>,
}

impl Writer {
    pub(super) async fn run(self, mut queue: mpsc::UnboundedReceiver<Write>) {
        let node = self.turn.as_ref().map(|turn| turn.node().clone());
        let Writer { group, term, .. } = self;
        let term_ends = || async {
            while node.as_ref().is_none_or(|node| node.term_as_leader(group) == Some(term)) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let mut batch = Vec::new();
        while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
            tokio::select! {
                biased;
                () = term_ends() => return,
                written = self.write_batch(std::mem::take(&mut batch)) => if written.is_err() { break },
            }
        }
        // A successor in the same term starts when the queue closes. By then, no command of ours may be on its way.
        if let Some(turn) = self.turn {
            tokio::select! {
                () = term_ends() => {}
                () = turn.settle(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Asks a majority whether the term still lasts. Returns the identity of the log.
    pub(super) async fn confirm_term(&self) -> Result<u64, Code> {
        let log = self.client.backlog(0, true).await.map_err(failed)?.end.log();
        let term = self.client.replica_status().await.map_err(failed)?.term;
        (term == self.term).then_some(log).ok_or(Code::NotCoordinator)
    }

    pub(super) async fn stored(&self, id: &str) -> Result<ByPartition, Code> {
        // The leader's own replica has all that the writer has awaited.
        let read = if self.turn.is_some() { Read::Stale } else { Read::Linearizable };
        Ok(self.client.query(id.to_owned(), read).await.map_err(failed)?.answer)
    }

    async fn write_batch(&self, batch: Vec<Write>) -> Result<(), Code> {
        let log = self.confirm_term().await?;

        // Each group gets one command, with its newest offsets and its newest roster.
        let mut merged = BTreeMap::<&str, (ByPartition, &str)>::new();
        for change in batch.iter().filter_map(|write| write.change.as_ref()) {
            let (offsets, roster) = merged.entry(&change.id).or_default();
            offsets.extend(change.offsets.clone());
            *roster = &change.roster;
        }
        let mut writes = Vec::new();
        for (id, (offsets, roster)) in &merged {
            writes.push(self.write_group(id, offsets, roster, log));
        }
        let results = try_join_all(writes).await?;

        let had_room: BTreeMap<_, _> = merged.into_keys().map(str::to_owned).zip(results).collect();
        for write in batch {
            if let Some(had_room) = write.change.map_or(Some(true), |change| had_room[&change.id]) {
                let _ = write.done.send(had_room);
            }
        }
        Ok(())
    }

    /// Returns whether the offsets had room, or `None` if the cluster has refused them, as when its disks are full.
    async fn write_group(
        &self,
        id: &str,
        offsets: &ByPartition,
        roster: &str,
        log: u64,
    ) -> Result<Option<bool>, Code> {
        let stored = self.stored(id).await?;
        // A next coordinator can do without a roster, but it must not find an outdated one.
        let is_roster_safe = ["", roster].contains(&roster::text_in(&stored));
        match self.propose(id, &stored, offsets, roster, log).await {
            Ok(had_room) => Ok(Some(had_room)),
            Err(ProposeError::NotCommitted { .. }) if is_roster_safe => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    async fn propose(
        &self,
        id: &str,
        stored: &ByPartition,
        offsets: &ByPartition,
        roster: &str,
        log: u64,
    ) -> Result<bool, ProposeError> {
        // A group that ends without a commit leaves nothing behind. But without a fence, a late deletion could hit new offsets.
        let is_unused = roster.is_empty() && offsets.is_empty() && !roster::has_offsets(stored);
        if is_unused && self.turn.is_some() {
            self.client.propose(Command::Delete(id.to_owned())).await?;
            return Ok(true);
        }
        if self.commit(id, roster::entries(stored, offsets, roster, log)).await? {
            return Ok(true);
        }
        // Offsets matter more than members.
        if !roster.is_empty() && self.commit(id, roster::entries(stored, offsets, "", log)).await? {
            roster::warn_of_no_room(id);
            return Ok(true);
        }
        // The offsets are refused, but an outdated roster must not stay. An empty one always has room.
        if roster != roster::text_in(stored) {
            self.commit(id, roster::entries(stored, &ByPartition::new(), "", log)).await?;
        }
        Ok(false)
    }

    async fn commit(&self, id: &str, entries: ByPartition) -> Result<bool, ProposeError> {
        if entries.is_empty() {
            return Ok(true);
        }
        Ok(self.client.propose(Command::Commit(id.to_owned(), entries)).await?.reply)
    }
}

fn failed(reason: impl std::fmt::Display) -> Code {
    tracing::debug!(%reason, "this node stops coordinating Kafka's consumer groups");
    Code::NotCoordinator
}
