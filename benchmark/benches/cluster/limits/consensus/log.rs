//! A raft log in a vector. The log reports every write as durable immediately, although the log is lost when the process ends.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};

use lovebird_benchmark::lock;
use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};

use super::Types;

/// Clones share the same log.
#[derive(Clone, Default)]
pub(super) struct Log(Arc<Mutex<LogData>>);

#[derive(Default)]
struct LogData {
    vote: Option<VoteOf<Types>>,
    /// The entry with raft index `n` is at position `n`, because nothing is purged.
    entries: Vec<EntryOf<Types>>,
}

impl Log {
    fn data(&self) -> MutexGuard<'_, LogData> {
        lock(&self.0)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<B>(&mut self, range: B) -> Result<Vec<EntryOf<Types>>, io::Error>
    where
        B: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let data = self.data();
        let length = data.entries.len();
        let start = match range.start_bound() {
            Bound::Included(start) => *start as usize,
            Bound::Excluded(before) => *before as usize + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => *last as usize + 1,
            Bound::Excluded(end) => *end as usize,
            Bound::Unbounded => length,
        };
        Ok(data.entries.get(start..end.min(length)).unwrap_or_default().to_vec())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        Ok(self.data().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let last_log_id = self.data().entries.last().map(RaftEntry::log_id);
        Ok(LogState { last_purged_log_id: None, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        self.data().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.data().entries.extend(entries);
        done.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        self.data().entries.truncate(last.map_or(0, |last| last.index as usize + 1));
        Ok(())
    }

    async fn purge(&mut self, _: LogIdOf<Types>) -> Result<(), io::Error> {
        Err(io::Error::other("there are no snapshots, so nothing can be purged"))
    }
}
