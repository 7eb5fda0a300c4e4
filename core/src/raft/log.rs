//! Implements openraft's log storage on top of any [`LogStore`].
//!
//! The adapter passes entries on unchanged. openraft leaves some tasks to the log storage. This module handles them as follows:
//!
//! - `append` and `save_vote` complete when the log reports that the entries or the vote are durable.
//! - `save_committed`, `purge` and `truncate_after` only queue their work and return at once, because openraft's core waits for these
//!   functions.
//! - After a crash, the saved commit index may be ahead of the log. So `read_committed` ignores the saved commit index if the log lacks the
//!   entry at this index.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::alias::{LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use tokio::sync::oneshot;

use super::failed_reads::FailedReads;
use super::types::{LogEntry, Types, from_log_id, from_raft_vote, to_log_id, to_raft_vote};
use super::unsynced::Unsynced;
use crate::format::entry::{Entry, EntryId};
use crate::format::identity::GroupId;
use crate::monitoring::Telemetry;
use crate::planted::{self, Bug};
use crate::ports::log_store::{LogStore, Vote};
use crate::ports::runtime;
use crate::ports::runtime::lock;
use crate::ports::runtime::trace::{self, Point};

/// Usual total size of the entries in an append message, in bytes. With messages of this size, the round-trip time hardly reduces the
/// throughput. Even a follower with a slow disk can store a message of this size and reply within a heartbeat interval.
const MESSAGE_BYTES: usize = 2 << 20;

/// A smaller body is copied before it enters the log's cache. Otherwise it would keep the whole buffer in which it has arrived.
const SHARED_BYTES_MIN: usize = 4 << 10;

/// Pause before a leader reads a damaged entry again.
const REPAIR_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

/// Maximum size of the log entries that one read loads for the replica, in bytes.
const APPLY_BYTES: usize = 4 << 20;

/// The last entry that the log has reported as durable. The log may have dropped this entry since then. Clones share the value.
#[derive(Clone, Debug, Default)]
pub(super) struct LastDurable(Arc<Mutex<Option<EntryId>>>);

impl LastDurable {
    pub(super) fn last(&self) -> Option<EntryId> {
        *lock(&self.0)
    }
}

/// Gives the log of one group the interface that openraft expects. Clones share the log.
#[derive(Clone)]
pub(crate) struct LogAdapter {
    pub(super) log: Arc<dyn LogStore>,
    group: GroupId,
    durable: LastDurable,
    telemetry: Arc<Telemetry>,
    pub(super) failed_reads: Arc<FailedReads>,
    /// `None` if the state is in memory.
    pub(super) unsynced: Option<Arc<Unsynced>>,
    /// Whether consensus applies the committed entries during its start. Otherwise it waits for a leader's word.
    pub(super) applies_at_start: bool,
}

impl LogAdapter {
    pub(crate) fn new(log: Arc<dyn LogStore>, group: GroupId, telemetry: Arc<Telemetry>) -> Self {
        LogAdapter {
            log,
            group,
            durable: LastDurable::default(),
            telemetry,
            failed_reads: Arc::default(),
            unsynced: None,
            applies_at_start: true,
        }
    }

    pub(super) fn durable(&self) -> LastDurable {
        self.durable.clone()
    }

    async fn read(&self, raft_indexes: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        self.try_to_read(raft_indexes, bytes_max).await.inspect_err(|error| self.failed_reads.note(error))
    }

    async fn try_to_read(&self, raft_indexes: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        let entries = match self.log.read_cached(raft_indexes.clone(), bytes_max) {
            Some(entries) => entries,
            None => {
                let log = self.log.clone();
                runtime::blocking(move || log.read(raft_indexes, bytes_max)).await?
            }
        };
        Ok(entries.into_iter().map(LogEntry::new).collect())
    }

    /// Removes the first of these consecutive entries, and returns them with their bodies. Reads a few megabytes at most.
    pub(super) async fn take_whole(&self, entries: &mut Vec<LogEntry>) -> io::Result<Vec<LogEntry>> {
        if entries.iter().all(LogEntry::is_whole) {
            return Ok(std::mem::take(entries));
        }
        let first = entries[0].log_id();
        let whole = self.read(first.index..first.index + entries.len() as u64, APPLY_BYTES).await?;
        if whole.first().map(LogEntry::log_id) != Some(first) {
            return Err(io::Error::other(format!(
                "the log lacks the committed entry {}",
                from_log_id(first)
            )));
        }
        entries.drain(..whole.len());
        Ok(whole)
    }

    /// Streams the entries of `raft_indexes`, a few megabytes at a time.
    fn stream(self, raft_indexes: Range<u64>) -> impl Stream<Item = Result<LogEntry, io::Error>> + Send {
        struct State {
            log: LogAdapter,
            raft_indexes: Range<u64>,
            ready: std::vec::IntoIter<LogEntry>,
        }
        let state = State { log: self, raft_indexes, ready: Vec::new().into_iter() };
        futures_util::stream::try_unfold(state, async |mut state| {
            if let Some(entry) = state.ready.next() {
                return Ok(Some((entry, state)));
            }
            if state.raft_indexes.is_empty() {
                return Ok(None);
            }
            let entries = state.log.read(state.raft_indexes.clone(), APPLY_BYTES).await?;
            state.raft_indexes.start += entries.len() as u64;
            state.ready = entries.into_iter();
            match state.ready.next() {
                Some(entry) => Ok(Some((entry, state))),
                // The requested range may end after the last entry of the log. In this case, the stream ends with the last entry of the
                // log.
                None if state
                    .log
                    .log
                    .state()
                    .last
                    .is_none_or(|last| last.raft_index < state.raft_indexes.start) =>
                {
                    Ok(None)
                }
                None => Err(io::Error::other(format!(
                    "the log lacks the committed entries {:?}",
                    state.raft_indexes
                ))),
            }
        })
    }
}

fn to_range(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<Types> for LogAdapter {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<LogEntry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read(to_range(&range), usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        if planted::is(Bug::ForgetVote) {
            return Ok(None);
        }
        let remembered =
            |vote: Vote| Vote { committed: vote.committed && !planted::is(Bug::ForgetLease), ..vote };
        Ok(self.log.state().vote.map(remembered).map(to_raft_vote))
    }

    /// Reads entries to send to a peer, but none from behind a gap. If there are none, openraft sends a heartbeat.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        let entries = match (self.try_to_read(start..end, MESSAGE_BYTES).await, &self.failed_reads.scrub) {
            // The follower can wait for the repair.
            (Err(_), Some(scrub)) => {
                scrub.raise();
                runtime::sleep(REPAIR_PAUSE).await;
                Vec::new()
            }
            (entries, _) => entries.inspect_err(|error| self.failed_reads.note(error))?,
        };
        Ok(if entries.first().is_some_and(|first| first.index() == start) { entries } else { Vec::new() })
    }

    /// Reads entries to apply. openraft collects thousands of them, whatever their size. So they wait without their bodies.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.clone().stream(to_range(&range)).map_ok(LogEntry::without_body)
    }
}

impl RaftLogStorage<Types> for LogAdapter {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(to_log_id),
            last_log_id: state.last.map(to_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        let (done, durable) = oneshot::channel();
        let unsynced = self.telemetry.load.begin_sync();
        self.log.save_vote(
            from_raft_vote(vote),
            Box::new(move |result| {
                if result.is_ok() {
                    unsynced.end();
                }
                // An error only means that openraft is being dropped and no longer waits for the result.
                let _ = done.send(result);
            }),
        )?;
        durable.await.map_err(|_| io::Error::other("the log was closed before it saved the vote"))?
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        self.log.save_committed(committed.map(from_log_id))
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<Types>>, io::Error> {
        let state = self.log.state();
        if planted::is(Bug::CommitWholeLog) {
            return Ok(state.last.map(to_log_id));
        }
        let Some(committed) = state.committed.filter(|_| self.applies_at_start) else { return Ok(None) };
        if state.purged.is_some_and(|purged| committed <= purged) {
            return Ok(Some(to_log_id(committed)));
        }
        let held = self.read(committed.raft_index..committed.raft_index + 1, 0).await?;
        let held = held.into_iter().next().map(|entry| entry.into_entry().id());
        Ok((held == Some(committed)).then(|| to_log_id(committed)))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let group = self.group;
        let entries: Vec<Entry> = entries
            .into_iter()
            .map(|entry| {
                let mut entry = entry.into_entry();
                entry.header.group = group;
                if entry.body.len() < SHARED_BYTES_MIN {
                    entry.body = bytes::Bytes::copy_from_slice(&entry.body);
                }
                entry
            })
            .collect();
        if planted::is(Bug::AcceptBeforeDurable) {
            self.log.append(entries, Box::new(|_| {}))?;
            callback.io_completed(Ok(()));
            return Ok(());
        }
        let (last, durable) = (entries.last().map(Entry::id), self.durable.clone());
        let unsynced = self.telemetry.load.begin_sync();
        let raft_index = last.map_or(0, |last| last.raft_index);
        trace::mark(Point::Appended, raft_index);
        let appends = self
            .unsynced
            .clone()
            .inspect(|appends| appends.begin(entries.first().map(|first| first.header.raft_index)));
        let done = move |result: io::Result<()>| {
            if result.is_ok() {
                trace::mark(Point::Durable, raft_index);
                *lock(&durable.0) = last;
                unsynced.end();
            }
            appends.inspect(|appends| appends.end());
            callback.io_completed(result);
        };
        self.log.append(entries, Box::new(done))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        self.log.truncate_after(last.map(from_log_id))?;
        crate::sometimes!("a follower has truncated its log");
        Ok(())
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> Result<(), io::Error> {
        if planted::is(Bug::KeepLogBehindSnapshot)
            && self.log.state().last.is_none_or(|last| last.raft_index < upto.index)
        {
            return Ok(());
        }
        self.log.purge(from_log_id(upto))
    }
}
