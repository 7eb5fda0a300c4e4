//! Holds back requests that carry only a new commit index, so that the next request with entries can carry the index.
//!
//! Such a request costs two messages for each follower. Holding it back does not delay the reply to a write. It delays only the moment
//! at which the follower applies the write. So the leader holds nothing back while a query or a subscriber on that follower waits.
//!
//! The leader holds requests back only while entries follow each other closely. Otherwise no entry would come in time. There is a second
//! reason: the request also says which entry the leader has on disk. Followers use this to detect an older copy of the leader's directory.
//! So a held request can hide a copy only if the copy lacks nothing but the writes just before the leader failed.
//!
//! While many groups of a node are busy, each of them writes less often. So their leaders hold requests back for longer.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;

use crate::peers::pipeline::BusyGroups;
use crate::planted::{self, Bug};
use crate::ports::runtime::{self, Instant};
use crate::raft::leadership::followers::Follower;
use crate::raft::types::Types;

pub(super) type Requests = BoxStream<'static, AppendEntriesRequest<Types>>;

/// With the default heartbeat interval, a commit index waits at most 2 ms for the next entry, or 50 ms among many busy groups.
const HOLDS_PER_HEARTBEAT: u32 = 50;
const HOLDS_PER_HEARTBEAT_AMONG_MANY: u32 = 2;

/// Entries follow each other closely if the last two were sent within the longest delay times this factor.
const BUSY_HOLDS: u32 = 10;

/// Delays requests without entries for a short time. If the next request comes within this time, it replaces the delayed one. The next
/// request begins at the same entry, and has the same commit index or a later one.
pub(super) fn hold_back(
    requests: Requests,
    follower: Arc<Follower>,
    groups: BusyGroups,
    heartbeat: Duration,
) -> Requests {
    let holder = Holder { requests: requests.fuse(), follower, groups, heartbeat, entries_sent: [None; 2] };
    stream::unfold(holder, async |mut holder| Some((holder.next().await?, holder))).boxed()
}

struct Holder {
    requests: stream::Fuse<Requests>,
    follower: Arc<Follower>,
    groups: BusyGroups,
    heartbeat: Duration,
    /// The times of the last two requests with entries, the older one first.
    entries_sent: [Option<Instant>; 2],
}

impl Holder {
    async fn next(&mut self) -> Option<AppendEntriesRequest<Types>> {
        let mut request = self.requests.next().await?;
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
        if !request.entries.is_empty() {
            self.entries_sent = [self.entries_sent[1], Some(Instant::now())];
        }
        Some(request)
    }
}

/// A planted bug: the request claims that its own entries are committed.
fn overstate_commit(request: &mut AppendEntriesRequest<Types>) {
    if planted::is(Bug::CommitCarrier)
        && let Some(last) = request.entries.last()
    {
        request.leader_commit = Some(last.log_id());
    }
}
