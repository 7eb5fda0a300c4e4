//! Sends heartbeats on a stream that stays open. openraft itself would open a new stream for each heartbeat.
//!
//! Heartbeats do not share the stream of the entries, because they would wait there behind a large entry.

use std::time::Duration;

use openraft::RPCTypes;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::mpsc;

use super::Connection;
use super::appends::AppendStream;
use crate::ports::runtime::lock;
use crate::ports::transport::request_stream::outgoing;
use crate::raft::types::{Types, from_raft_vote};

/// A stream on which no heartbeat is in flight.
pub(super) type IdleStream = (mpsc::UnboundedSender<AppendEntriesRequest<Types>>, AppendStream);

impl Connection {
    /// Gives up soon. openraft sends one heartbeat at a time, so a lost one would hold up the next ones until an election.
    ///
    /// The timeout runs on the link's clock, on which a quarter of the election timeout suffices for an answer. The node's own clock
    /// ignores a far follower that no majority needs, and the leader would never hear that follower while the group is idle.
    pub(super) async fn heartbeat(
        &self,
        request: AppendEntriesRequest<Types>,
        interval: Duration,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        if self.may_vouch(from_raft_vote(&request.vote).term) {
            crate::sometimes!("a waking leader vouches for a member that sends pulses");
            return Ok(Ok(request.prev_log_id));
        }
        let ttl = interval.max(self.election / 4);
        let reply = self.link.patience.timeout(ttl, self.exchange(request)).await;
        reply.unwrap_or_else(|_| Err(self.timeout(RPCTypes::AppendEntries, ttl)))
    }

    /// A member needs a real answer in this term, because the status would otherwise take its silence from openraft.
    fn may_vouch(&self, term: u64) -> bool {
        self.vouching.is_allowed()
            && self.peers.seems_up(self.target)
            && !self.follower.is_suspect()
            && self.follower.silence(term).is_some()
    }

    /// Sends one request, and waits for its reply. A failure closes the stream. So does dropping the future.
    pub(super) async fn exchange(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let ended = || RPCError::Network(NetworkError::from_string("the append stream ended early"));
        let idle = lock(&self.idle)
            .take()
            .filter(|(requests, _)| !requests.is_closed() && !self.follower.is_suspect());
        let (requests, mut stream) = match idle {
            Some((requests, stream)) => {
                requests.send(request).map_err(|_| ended())?;
                (requests, stream)
            }
            None => {
                let (requests, outgoing) = outgoing();
                requests.send(request).map_err(|_| ended())?;
                (requests, self.stream(outgoing).await?)
            }
        };
        let reply = stream.next(self).await.ok_or_else(ended)??;
        if reply.is_ok() {
            *lock(&self.idle) = Some((requests, stream));
        }
        Ok(reply)
    }
}
