//! Begins the leadership of this node: proposes a barrier, and takes a copy of the state.

use bytes::Bytes;

use super::{CLONE_PAUSE, Proposer, RETRY_INTERVAL};
use crate::format::entry::{Entry, EntryKind};
use crate::format::fence::Fence;
use crate::planted::{self, Bug};
use crate::ports::runtime;
use crate::raft::{LeadershipWatch, ProposeFailure};
use crate::write::leader_state::LeaderState;

impl Proposer {
    /// Proposes a barrier, and waits until this node has applied it. Returns `None` if the leadership in `term` ends, or if there is no
    /// copy of the state.
    pub(super) async fn begin(&self, term: u64, watch: &mut LeadershipWatch) -> Option<LeaderState> {
        loop {
            let token = self.tokens.create();
            self.replica.request_leader_start(token);
            let early = if planted::is(Bug::BeginEarly) { self.replica.capture().await.ok() } else { None };
            let mut entry = Entry::new(EntryKind::Barrier, Bytes::new());
            entry.header.group = self.group;
            entry.header.fence = Fence { token, position: 0 };
            let proposed = self.consensus.propose(term, entry).await.ok()?;
            crate::sometimes!("a leader proposes its barrier");
            let Some(outcome) = self.while_leading(term, watch, proposed.outcome()).await else {
                crate::sometimes!("a leadership ends before its barrier is applied");
                return None;
            };
            match outcome {
                Ok(_) => {
                    let Some(mut start) = self.replica.take_leader_start() else {
                        // Either the service could not be cloned, or this node has proposed a later barrier. So there is no copy of the
                        // state.
                        self.planner.clone_failed(term);
                        let _ = runtime::timeout(CLONE_PAUSE, watch.changed()).await;
                        return None;
                    };
                    self.planner.clone_succeeded();
                    if let Some(captured) = early {
                        start.sessions = captured.sessions.sessions().clone();
                    }
                    let (clock, membership) = (self.consensus.clock(), || self.consensus.membership());
                    let known = clock.lead(term, start.numbering.time, &self.peers, membership);
                    self.while_leading(term, watch, known).await?;
                    crate::sometimes!("a leader is ready for its first command");
                    return Some(
                        LeaderState::new(
                            self.origin,
                            self.group,
                            self.replica.model(),
                            self.replica.validator(),
                            term,
                            start,
                        )
                        .in_cluster(self.replica.cluster())
                        .behind(self.door.clone()),
                    );
                }
                Err(ProposeFailure::NotYet) => {
                    crate::sometimes!(
                        "a barrier comes before a quorum has answered the leader, and is proposed again"
                    );
                    runtime::sleep(RETRY_INTERVAL).await;
                }
                Err(_) => {
                    // The leadership has ended or is about to end. Wait until `watch` reports this change.
                    let _ = runtime::timeout(RETRY_INTERVAL, watch.changed()).await;
                    return None;
                }
            }
        }
    }
}
