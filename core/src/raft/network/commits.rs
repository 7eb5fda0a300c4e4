//! Holds back requests that carry only a new commit index, so that the next entry can carry it.
//!
//! Such a request costs two messages for each follower. Holding it back does not delay the reply to a write. It delays only the moment
//! at which the follower applies the write. So the leader holds nothing back while somebody on that follower waits.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use openraft::raft::AppendEntriesRequest;

use crate::planted::{self, Bug};
use crate::ports::runtime;
use crate::raft::leadership::followers::Follower;
use crate::raft::types::Types;

pub(super) type Requests = BoxStream<'static, AppendEntriesRequest<Types>>;

/// Delays each request without entries by at most `hold`. If the next request comes within this time, it replaces the delayed one. It
/// begins at the same entry, and has the same commit index or a later one.
pub(super) fn hold_back(requests: Requests, follower: Arc<Follower>, hold: Duration) -> Requests {
    let next = move |(mut requests, follower): (stream::Fuse<Requests>, Arc<Follower>)| async move {
        let mut request = requests.next().await?;
        if may_wait(&request) {
            let replace = async {
                while may_wait(&request)
                    && let Some(next) = requests.next().await
                {
                    crate::sometimes!("a commit index travels with a later request");
                    request = next;
                }
            };
            tokio::select! {
                biased;
                () = follower.until_commits_are_awaited() => {}
                () = replace => {}
                () = runtime::sleep(hold) => {}
            }
        }
        Some((request, (requests, follower)))
    };
    stream::unfold((requests.fuse(), follower), next).boxed()
}

fn may_wait(request: &AppendEntriesRequest<Types>) -> bool {
    request.entries.is_empty() || planted::is(Bug::HoldBackEntries)
}
