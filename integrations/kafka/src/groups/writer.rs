//! Writes the offsets and rosters of one coordinator to the log, in the order of its decisions.
//!
//! So a commit that was admitted in one generation is in the log before any member hears of the next generation.
//! If the log may hold something that the coordinator does not know, the writer ends, and a new coordinator loads the log's state.
//!
//! While the cluster refuses writes, commits fail, but rebalances go on, and their rosters are written later. A next coordinator may
//! thus load an outdated roster. But each commit brings the roster up to date in the same command. So a member of an outdated roster
//! can never overwrite an offset of a later generation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::Turn;
use lovebird_core::ports::transport::Read;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::fence::{Failure, Fence, ended};
use super::roster;
use crate::offsets::{ByPartition, Command};
use crate::wire::Code;

/// A write takes up to four commands, and those of one batch must fit into the window of a stand-in's keys.
const BATCH_MAX: usize = lovebird_core::client::KEYS_KEPT as usize / 4;

/// Interval at which a busy writer checks that its term has not ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Pause between the attempts to write the rosters that the cluster has refused.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Write {
    /// Without a change, the caller only waits for the earlier writes, and for a confirmation of the term.
    pub(super) change: Option<Change>,
    /// Gets whether the change had room. It is dropped if the write fails.
    pub(super) done: oneshot::Sender<bool>,
}

#[derive(Clone, Default)]
pub(super) struct Change {
    pub(super) id: String,
    /// Whether the group first loses all that is stored.
    pub(super) deletes: bool,
    pub(super) offsets: ByPartition,
    /// The group's current roster, encoded.
    pub(super) roster: Arc<str>,
}

impl Change {
    fn merge(&mut self, later: &Change) {
        if later.deletes {
            self.deletes = true;
            self.offsets.clear();
        }
        self.offsets.extend(later.offsets.clone());
        self.roster = later.roster.clone();
    }
}

#[derive(Clone, Copy)]
enum Outcome {
    Written { had_room: bool },
    Refused { is_roster_stored: bool },
}

pub(super) struct Writer {
    pub(super) fence: Fence,
    group: GroupId,
    /// Keeps a leader's commands out of later terms. A node that stands in for a leader without a port has none.
    turn: Option<Turn>,
    /// The current rosters that the cluster has refused, by group id.
    unsaved: BTreeMap<String, Arc<str>>,
    next_retry: Instant,
}

impl Writer {
    pub(super) fn new(fence: Fence, group: GroupId, turn: Option<Turn>) -> Writer {
        Writer { fence, group, turn, unsaved: BTreeMap::new(), next_retry: Instant::now() }
    }

    pub(super) async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Write>) {
        let node = self.turn.as_ref().map(|turn| turn.node().clone());
        let group = self.group;
        let term = self.fence.term;
        let term_ends = || async {
            while node.as_ref().is_none_or(|node| node.term_as_leader(group) == Some(term)) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        while let Some(batch) = self.next_batch(&mut queue).await {
            tokio::select! {
                biased;
                () = term_ends() => return,
                written = self.write_batch(batch) => if written.is_err() { break },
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

    pub(super) async fn stored(&self, id: &str) -> Result<ByPartition, Code> {
        // The leader's own replica has all that the writer has awaited.
        let read = if self.turn.is_some() { Read::Stale } else { Read::Linearizable };
        Ok(self.fence.client.query(id.to_owned(), read).await.map_err(ended)?.answer)
    }

    /// The next writes of the coordinator, or else a retry of unsaved rosters. `None` if the coordinator is gone.
    async fn next_batch(&mut self, queue: &mut mpsc::UnboundedReceiver<Write>) -> Option<Vec<Write>> {
        let mut batch = Vec::new();
        tokio::select! {
            biased;
            count = queue.recv_many(&mut batch, BATCH_MAX) => return (count > 0).then_some(batch),
            () = sleep_until(self.next_retry), if !self.unsaved.is_empty() => {}
        }
        self.next_retry = Instant::now() + RETRY_PAUSE;
        for (id, roster) in self.unsaved.iter().take(BATCH_MAX) {
            let change = Change { id: id.clone(), roster: roster.clone(), ..Change::default() };
            batch.push(Write { change: Some(change), done: oneshot::channel().0 });
        }
        Some(batch)
    }

    async fn write_batch(&mut self, batch: Vec<Write>) -> Result<(), Code> {
        // Each group gets one change, with its newest offsets and its newest roster.
        let mut merged = BTreeMap::<&str, Change>::new();
        for change in batch.iter().filter_map(|write| write.change.as_ref()) {
            merged
                .entry(&change.id)
                .and_modify(|first| first.merge(change))
                .or_insert_with(|| change.clone());
        }
        if !merged.is_empty() {
            self.fence.raise().await?;
        }
        let log = self.fence.confirm().await?;
        let writes: Vec<_> = merged.values().map(|change| self.write_group(change, log)).collect();
        let outcomes = try_join_all(writes).await?;

        // The end of the term also causes refusals. No member may then hear of a generation that is not stored.
        if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Refused { .. })) {
            self.fence.confirm().await?;
        }
        let mut written = BTreeMap::new();
        for (change, outcome) in merged.into_values().zip(outcomes) {
            self.unsaved.remove(&change.id);
            match outcome {
                Outcome::Written { had_room } => _ = written.insert(change.id, had_room),
                Outcome::Refused { is_roster_stored: false } => {
                    _ = self.unsaved.insert(change.id, change.roster)
                }
                Outcome::Refused { is_roster_stored: true } => {}
            }
        }
        for write in batch {
            if let Some(had_room) = write.change.map_or(Some(true), |change| written.get(&change.id).copied())
            {
                let _ = write.done.send(had_room);
            }
        }
        Ok(())
    }

    async fn write_group(&self, change: &Change, log: u64) -> Result<Outcome, Code> {
        let stored = self.stored(&change.id).await?;
        let is_roster_stored = *change.roster == *roster::text_in(&stored);
        match self.propose(change, stored, log).await {
            Ok(had_room) => Ok(Outcome::Written { had_room }),
            Err(Failure::Refused) => Ok(Outcome::Refused { is_roster_stored }),
            Err(Failure::Ended) => Err(Code::NotCoordinator),
        }
    }

    /// Returns whether the offsets had room.
    async fn propose(&self, change: &Change, mut stored: ByPartition, log: u64) -> Result<bool, Failure> {
        let Change { id, deletes, offsets, roster } = change;
        // A group that ends without a commit leaves nothing behind.
        let is_unused = offsets.is_empty() && !roster::has_offsets(&stored) && !roster::has_members(roster);
        let roster: &str = if is_unused { "" } else { roster };
        if *deletes || is_unused {
            self.fence.propose(Command::Delete(id.clone())).await?;
            stored.clear();
        }
        if self.commit(id, roster::entries(&stored, offsets, roster, log)).await? {
            return Ok(true);
        }
        // Offsets matter more than members.
        if !roster.is_empty() && self.commit(id, roster::entries(&stored, offsets, "", log)).await? {
            roster::warn_of_no_room(id);
            return Ok(true);
        }
        // The offsets are refused, but an outdated roster must not stay. An empty one always has room.
        if roster != roster::text_in(&stored) {
            self.commit(id, roster::entries(&stored, &ByPartition::new(), "", log)).await?;
        }
        Ok(false)
    }

    async fn commit(&self, id: &str, entries: ByPartition) -> Result<bool, Failure> {
        if entries.is_empty() {
            return Ok(true);
        }
        self.fence.propose(Command::Commit(id.to_owned(), entries)).await
    }
}
