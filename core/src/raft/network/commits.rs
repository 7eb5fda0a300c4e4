//! Decides when a follower learns a new commit index.
//!
//! A late index does not delay the reply to a write. It delays only the moment at which the follower applies the write. So the leader
//! saves work in two ways, unless a query or a subscriber on that follower waits.
//!
//! # A request without entries is held back
//!
//! Such a request costs two messages for each follower. The next request with entries can carry its index instead.
//!
//! The leader holds requests back only while entries follow each other closely. Otherwise no entry would come in time. There is a second
//! reason: the request also says which entry the leader has on disk. Followers use this to detect an older copy of the leader's directory.
//! So a held request can hide a copy only if the copy lacks nothing but the writes just before the leader failed.
//!
//! While many groups of a node are busy, each of them writes less often. So their leaders hold requests back for longer.
//!
//! # A request with entries repeats the old index
//!
//! Each new index wakes the follower's state machine, which costs more than a few records do. So for a short time, requests repeat the
//! index that the follower knows, and it then applies several small entries in one job. Raft allows that: an older index is still true.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use openraft::alias::LogIdOf;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;

use crate::peers::pipeline::BusyGroups;
use crate::planted::{self, Bug};
use crate::ports::runtime::{self, Instant};
use crate::raft::leadership::followers::{COMMITS_AWAITED_FOR, Follower};
use crate::raft::types::Types;

pub(super) type Request = AppendEntriesRequest<Types>;
pub(super) type Requests = BoxStream<'static, Request>;

/// With the default heartbeat interval, a commit index waits at most 2 ms for the next entry, or 50 ms among many busy groups.
const HOLDS_PER_HEARTBEAT: u32 = 50;
const HOLDS_PER_HEARTBEAT_AMONG_MANY: u32 = 2;

/// Entries follow each other closely if the last two were sent within the longest delay times this factor.
const BUSY_HOLDS: u32 = 10;

/// With the default heartbeat interval, requests repeat an index for 10 ms.
const REPEATS_PER_HEARTBEAT: u32 = 10;

/// An index is repeated only until this many records have followed it. The first read on the follower must wait until they are applied,
/// and a replica that lacks many more does not count as ready.
const REPEAT_RECORDS_MAX: u64 = 10;

/// Passes openraft's requests on, with their commit indexes delayed as the module describes. No entry is delayed.
pub(super) fn hold_back(
    requests: Requests,
    follower: Arc<Follower>,
    groups: BusyGroups,
    heartbeat: Duration,
) -> Requests {
    let now = Instant::now();
    let holder = Holder {
        requests: requests.fuse(),
        follower,
        groups,
        heartbeat,
        opened: now,
        entries_sent: [None; 2],
        told: Told { index: None, at: now, records_since: 0 },
        withheld: None,
    };
    // The stream moves its state for each request.
    stream::unfold(Box::new(holder), async |mut holder| Some((holder.next().await?, holder))).boxed()
}

struct Holder {
    requests: stream::Fuse<Requests>,
    follower: Arc<Follower>,
    groups: BusyGroups,
    heartbeat: Duration,
    opened: Instant,
    /// The times of the last two requests with entries, the older one first.
    entries_sent: [Option<Instant>; 2],
    told: Told,
    /// If the last request has repeated an old index: a request without entries that follows it, and has the true one.
    withheld: Option<Request>,
}

/// The highest commit index on this stream.
struct Told {
    index: Option<LogIdOf<Types>>,
    /// The time of the first request with this index.
    at: Instant,
    /// The records in that request and in all later ones. An entry without records counts as one.
    records_since: u64,
}

impl Holder {
    async fn next(&mut self) -> Option<Request> {
        let mut request = match self.next_from_consensus().await {
            Some(request) => self.wait_for_entries(request).await,
            None => self.withheld.take()?,
        };
        let now = Instant::now();
        self.withheld = self.withhold_index(&mut request, now);

        if request.leader_commit > self.told.index {
            self.told = Told { index: request.leader_commit, at: now, records_since: 0 };
        }
        for entry in &request.entries {
            self.told.records_since += u64::from(entry.record_count().max(1));
        }
        if !request.entries.is_empty() {
            self.entries_sent = [self.entries_sent[1], Some(now)];
        }
        Some(request)
    }

    /// Returns `None` at the end of the stream, and if a withheld index cannot wait any longer.
    async fn next_from_consensus(&mut self) -> Option<Request> {
        if self.withheld.is_none() {
            return self.requests.next().await;
        }
        // openraft believes that it has sent the index. Its next request comes with the next entry or commit, and that may take long.
        tokio::select! {
            biased;
            request = self.requests.next() => request,
            () = self.follower.until_commits_are_awaited() => None,
            () = runtime::sleep(self.heartbeat / REPEATS_PER_HEARTBEAT) => None,
        }
    }

    /// Delays a request without entries for a short time. If the next request comes within this time, it replaces the delayed one. The
    /// next request begins at the same entry, and has the same commit index or a later one.
    async fn wait_for_entries(&mut self, mut request: Request) -> Request {
        let holds = if self.groups.are_many() { HOLDS_PER_HEARTBEAT_AMONG_MANY } else { HOLDS_PER_HEARTBEAT };
        let hold = self.heartbeat / holds;
        let is_recent = |sent: Instant| sent.until(Instant::now()) < hold * BUSY_HOLDS;
        if request.entries.is_empty() && self.entries_sent[0].is_some_and(is_recent) {
            let replace = async {
                while request.entries.is_empty()
                    && let Some(next) = self.requests.next().await
                {
                    crate::sometimes!("a commit index travels with a later request");
                    request = next;
                    overstate_commit(&mut request);
                }
            };
            tokio::select! {
                biased;
                () = self.follower.until_commits_are_awaited() => {}
                () = replace => {}
                () = runtime::sleep(hold) => {}
            }
        }
        request
    }

    /// Gives the request the old index, if its new one can wait. Then returns a request that makes up for this.
    fn withhold_index(&self, request: &mut Request, now: Instant) -> Option<Request> {
        let last = Some(request.entries.last()?.log_id());
        // If the index covers the last entry, the follower is catching up, and no further commit may follow.
        let has_successor = request.leader_commit < last;
        let is_early = self.told.at.until(now) < self.heartbeat / REPEATS_PER_HEARTBEAT
            && self.told.records_since < REPEAT_RECORDS_MAX;
        // A follower says only now and then that somebody waits. So a new leader cannot know it yet.
        let may_be_awaited = self.opened.until(now) < COMMITS_AWAITED_FOR || self.follower.awaits_commits();
        if request.leader_commit <= self.told.index || !has_successor || !is_early || may_be_awaited {
            return None;
        }
        crate::sometimes!("a request repeats an old commit index");
        let leader_commit = std::mem::replace(&mut request.leader_commit, self.told.index);
        Some(Request { vote: request.vote, prev_log_id: last, entries: Vec::new(), leader_commit })
    }
}

/// A planted bug: the request claims that its own entries are committed.
fn overstate_commit(request: &mut Request) {
    if planted::is(Bug::CommitCarrier)
        && let Some(last) = request.entries.last()
    {
        request.leader_commit = Some(last.log_id());
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::mpsc;

    use super::*;
    use crate::format::entry::{Entry, EntryId, EntryKind};
    use crate::format::identity::RaftId;
    use crate::ports::log_store::Vote;
    use crate::ports::transport::request_stream::outgoing;
    use crate::raft::leadership::followers::Followers;
    use crate::raft::types::{LogEntry, to_log_id, to_raft_vote};

    const HEARTBEAT: Duration = Duration::from_millis(100);

    struct Leader {
        consensus: mpsc::UnboundedSender<Request>,
        sent: Requests,
        followers: Followers,
    }

    fn id(raft_index: u64) -> Option<LogIdOf<Types>> {
        Some(to_log_id(EntryId::new(1, raft_index)))
    }

    impl Leader {
        fn new() -> Self {
            let (consensus, requests) = outgoing();
            let followers = Followers::default();
            let sent =
                hold_back(requests, followers.get(RaftId::new(2, 2)), BusyGroups::default(), HEARTBEAT);
            Leader { consensus, sent, followers }
        }

        /// Has sent the entries up to 3, and withholds the index 2.
        async fn withholding() -> Self {
            let mut leader = Leader::new();
            runtime::sleep(COMMITS_AWAITED_FOR).await;
            assert_eq!([2, 3].map(|entry| leader.write(entry)), [1, 1]);
            leader
        }

        /// Returns the commit index with which the entry leaves.
        fn send(&mut self, raft_index: u64, records: u32, committed: u64) -> u64 {
            let mut entry = Entry::new(EntryKind::Commands, bytes::Bytes::new());
            entry.header.term = 1;
            entry.header.raft_index = raft_index;
            entry.header.record_count = records;
            let request = Request {
                vote: to_raft_vote(Vote { term: 1, node: RaftId::new(1, 1), committed: true }),
                prev_log_id: id(raft_index - 1),
                entries: vec![LogEntry::new(entry)],
                leader_commit: id(committed),
            };
            self.consensus.send(request).unwrap();
            let sent = self.sent.next().now_or_never().flatten().expect("an entry leaves at once");
            sent.leader_commit.unwrap().index
        }

        fn write(&mut self, raft_index: u64) -> u64 {
            self.send(raft_index, 1, raft_index - 1)
        }
    }

    fn assert_makes_up(sent: &mut Requests) {
        let request = sent.next().now_or_never().flatten().expect("the index leaves");
        assert_eq!((request.prev_log_id, request.entries.len(), request.leader_commit), (id(3), 0, id(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_index_is_repeated_for_a_few_records_and_a_short_time() {
        let mut leader = Leader::withholding().await;
        let mut indexes: Vec<u64> = (4..25).map(|entry| leader.write(entry)).collect();
        indexes.dedup();
        assert_eq!(indexes, [1, 11, 21]);

        runtime::sleep(HEARTBEAT / REPEATS_PER_HEARTBEAT).await;
        assert_eq!(leader.send(25, 64, 24), 24);
        assert_eq!(leader.write(26), 25, "a batch is worth a job of its own");
    }

    #[tokio::test(start_paused = true)]
    async fn an_index_that_covers_the_last_entry_is_not_withheld() {
        assert_eq!(Leader::withholding().await.send(4, 1, 4), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_withholds_nothing() {
        let mut leader = Leader::new();
        assert_eq!([2, 3, 4].map(|entry| leader.write(entry)), [1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_gets_the_withheld_index_and_the_later_ones_at_once() {
        let mut leader = Leader::withholding().await;
        assert!(leader.sent.next().now_or_never().is_none());
        leader.followers.expedite_commits(RaftId::new(2, 2));
        assert_makes_up(&mut leader.sent);
        assert_eq!([4, 5].map(|entry| leader.write(entry)), [3, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_withheld_index_leaves_although_nothing_more_is_committed() {
        let mut leader = Leader::withholding().await;
        assert!(leader.sent.next().now_or_never().is_none());
        runtime::sleep(HEARTBEAT / REPEATS_PER_HEARTBEAT).await;
        assert_makes_up(&mut leader.sent);
        assert!(runtime::timeout(HEARTBEAT, leader.sent.next()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_withheld_index_leaves_before_the_stream_ends() {
        let Leader { consensus, mut sent, .. } = Leader::withholding().await;
        drop(consensus);
        assert_makes_up(&mut sent);
        assert!(sent.next().await.is_none());
    }
}
