//! A handle for the operator of a cluster: shows the members, changes them, and sets holds on versions.
//!
//! Create the handle with the addresses of some nodes. The handle finds the leader by itself. You can safely repeat every call, because the
//! cluster makes no change twice. If the leader fails, the handle retries by itself until it times out.
//!
//! ```no_run
//! # use lovebird_core::client::operator::{Operator, OperatorError};
//! # use lovebird_core::ports::transport::{Change, Standing, Transport};
//! # async fn example(transport: &dyn Transport) -> Result<(), OperatorError> {
//! let operator = Operator::over(transport, ["10.0.0.1:7001".to_owned(), "10.0.0.2:7001".to_owned()]);
//! let change = Change::Add { node: 4, address: "10.0.0.4:7001".to_owned(), standing: Standing::Voter };
//! operator.change(change, None, |progress| println!("{progress:?}")).await?;
//! # Ok(())
//! # }
//! ```

mod change;
mod groups;
mod history;
mod keys;
mod maintenance;
mod repairs;
mod skips;
mod trial;
mod zones;
mod drain;
mod extension;

use std::cmp::Reverse;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use thiserror::Error;

use crate::collections::SharedSort;
use crate::error::Codes;
use crate::format::identity::{GroupId, NodeId};
use crate::ports::runtime::{self, Instant, join_all};
use crate::ports::transport::refusal::{Code, Refusal};
use crate::ports::transport::{
    Change, Endpoint, ExportPiece, FollowerProgress, HandOverReply, HandOverRequest, MembershipVersion,
    Replies, Report, Role, Status, Transport, TransportError, TransportResult, calls,
};
use change::{Changing, Step};
pub use zones::ZoneMap;

/// Timeout for one node's answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the next message from a node that is handing over leadership, changing the members, or sending a snapshot.
const SILENCE_MAX: Duration = Duration::from_secs(40);

/// Pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Default time after which the handle stops retrying.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The progress of a node that catches up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatchingUp {
    /// The node.
    pub node: NodeId,
    /// What the leader knows about the node's copy of the log.
    pub following: FollowerProgress,
    /// The log index of the leader's last record.
    pub last: u64,
    /// Estimated time until the node has caught up, if known.
    pub remaining: Option<Duration>,
    /// If this is not 0, the change waits until so many groups have moved to or from the node. Only [`CatchingUp::node`] is then valid.
    pub groups_left: u32,
}

/// The request was not carried out, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum OperatorError {
    /// The cluster refused the request. If you repeat the request, the cluster refuses it again until the reason for the refusal is gone.
    /// A call also returns this error if most of the given nodes deny access.
    #[error("{0}")]
    Refused(String),
    /// No node confirmed the request in time. The cluster may have carried out the request. You can safely repeat it.
    #[error("{0}; timed out; safe to retry")]
    Unavailable(String),
}

impl OperatorError {
    /// Whether the same request may succeed if you repeat it, after a pause. True only for `Unavailable`.
    pub fn is_retryable(&self) -> bool {
        matches!(self, OperatorError::Unavailable(_))
    }

    /// The matching HTTP status: 409 for `Refused`, and 503 for `Unavailable`.
    pub fn http_status(&self) -> u16 {
        self.codes().http
    }

    /// The number of the matching gRPC code: `FAILED_PRECONDITION` for `Refused`, and `UNAVAILABLE` for `Unavailable`.
    pub fn grpc_code(&self) -> i32 {
        self.codes().grpc
    }

    fn codes(&self) -> Codes {
        if self.is_retryable() { Codes::UNAVAILABLE } else { Codes::CONFLICT }
    }
}

/// Shows the members of a cluster, and changes them. Cheap to clone.
#[derive(Clone)]
pub struct Operator {
    nodes: Vec<(String, Arc<dyn Endpoint>)>,
    group: GroupId,
    timeout: Duration,
}

impl std::fmt::Debug for Operator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let addresses: Vec<&String> = self.nodes.iter().map(|(address, _)| address).collect();
        f.debug_struct("Operator").field("nodes", &addresses).finish_non_exhaustive()
    }
}

impl Operator {
    /// Creates a handle that reaches the cluster through the nodes at `addresses`, for group 0.
    ///
    /// # Panics
    /// Panics if `addresses` is empty.
    pub fn over(transport: &dyn Transport, addresses: impl IntoIterator<Item = String>) -> Self {
        let nodes: Vec<_> =
            addresses.into_iter().map(|address| (address.clone(), transport.endpoint(&address))).collect();
        assert!(!nodes.is_empty(), "an operator needs the address of at least one node");
        Operator { nodes, group: 0, timeout: TIMEOUT }
    }

    /// Sets how long the handle retries. By default 30 s. While a new member catches up, this time starts again whenever the member answers
    /// the leader.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Returns a handle for another group of the same nodes. [`Directory::find`](crate::format::directory::Directory::find) gives the id
    /// of a group. A node that does not hold the group refuses its calls, so give the addresses of all nodes.
    ///
    /// The directory decides on the members of its groups. So for them, [`Operator::change`] only sets and releases holds. After
    /// [`Operator::hand_over`], the group soon returns to the leader that the directory names.
    pub fn for_group(&self, group: GroupId) -> Self {
        Operator { group, ..self.clone() }
    }

    /// Asks each given node for its status. Returns the status, or the error if the node did not answer. Asks all nodes at the same time,
    /// and waits 5 s at most. Changes nothing.
    pub async fn statuses(&self) -> Vec<(String, Result<Status, TransportError>)> {
        self.ask_all(|node| node.status(self.group)).await
    }

    /// Like [`Operator::statuses`], but each node also reports its health, its load and its latest events.
    pub async fn reports(&self) -> Vec<(String, Result<Report, TransportError>)> {
        self.ask_all(|node| node.report(self.group)).await
    }

    /// The leader's status. Only the leader knows how much of the log each member holds. If there is no leader, waits for one. A node that has
    /// lost its majority is no leader. Changes nothing.
    ///
    /// # Errors
    /// [`OperatorError::Unavailable`] if no leader could be found.
    pub async fn leader(&self, transport: &dyn Transport) -> Result<Status, OperatorError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let mut reason = "no node knows the leader".to_owned();
            let mut denials = DenialCount::new(self.nodes.len());
            let mut answers: Vec<_> = self.nodes.iter().zip(self.statuses().await).collect();
            // A leader that is cut off has not heard of the later term.
            answers.shared_sort_by_key(|(_, (_, status))| {
                Reverse(status.as_ref().ok().map(|it| (it.term, it.role == Role::Leader)))
            });
            let mut lonely = None;
            for ((address, node), (_, status)) in answers {
                let status = match status {
                    Ok(status) if status.role == Role::Leader => {
                        if self.has_majority(address, &**node).await {
                            return Ok(status);
                        }
                        lonely = Some(status.id);
                        continue;
                    }
                    Ok(status) => status,
                    Err(error) => {
                        reason = denials.check(&error)?;
                        continue;
                    }
                };
                let leader = status.members.iter().find(|member| Some(member.id) == status.leader);
                let Some(leader) = leader else { continue };
                let endpoint = transport.endpoint(&leader.address);
                match in_time(&leader.address, endpoint.status(self.group)).await {
                    Ok(status) if status.role != Role::Leader => {}
                    Ok(status) if self.has_majority(&leader.address, &*endpoint).await => return Ok(status),
                    Ok(status) => lonely = Some(status.id),
                    Err(error) => reason = error.to_string(),
                }
            }
            pause(
                deadline,
                lonely.map_or(reason, |id| format!("node {id} has led, but no majority answers it")),
            )
            .await?;
        }
    }

    /// A node that refuses the call gets the benefit of the doubt.
    async fn has_majority(&self, address: &str, node: &dyn Endpoint) -> bool {
        in_time(address, calls::has_majority(node, self.group)).await.unwrap_or(true)
    }

    /// Changes the members, and waits until the change is committed. Calls `progress` while a node catches up.
    ///
    /// `expected` protects against a change by somebody else at the same time. Pass the version that you have seen in [`Status::version`].
    /// If the members have changed since then, the cluster refuses your change. [`Change::Hold`] and [`Change::Release`] ignore `expected`.
    ///
    /// If you drop the future while a node catches up, this node stays a learner. If no node is catching up, the cluster may still make the
    /// change.
    ///
    /// # Errors
    /// - [`OperatorError::Refused`]: the cluster did not make the change. The text has the reason.
    /// - [`OperatorError::Unavailable`]: timed out. The change may have been made. You can safely request the same change again.
    pub async fn change(
        &self,
        change: Change,
        expected: Option<MembershipVersion>,
        mut progress: impl FnMut(CatchingUp),
    ) -> Result<MembershipVersion, OperatorError> {
        let mut changing = Changing::begin(self, change, expected);
        loop {
            match changing.next().await {
                Step::Progress(catching_up) => progress(catching_up),
                Step::Done(result) => return result,
            }
        }
    }

    /// Makes the leader hand over leadership to the node `to`. If `to` is `None`, the leader chooses the best successor. Returns the new
    /// leader.
    ///
    /// If you drop the future, the leader may still hand over. In group 0, the new leader stays even if the cluster prefers another zone.
    ///
    /// # Errors
    /// - [`OperatorError::Refused`]: the node `to` cannot lead now. If `to` is `None`, no other node can lead now. The text has the reason.
    /// - [`OperatorError::Unavailable`]: timed out. Ask again.
    pub async fn hand_over(&self, to: Option<NodeId>) -> Result<NodeId, OperatorError> {
        let request = HandOverRequest { group: self.group, to, forwarded: false, incarnation: 0 };
        self.insist(|node| async move {
            Ok(match node.hand_over(request).await? {
                HandOverReply::Done { leader } => Ok(leader),
                HandOverReply::Refused { reason, retry } => Err(Refusal::new(reason, retry)),
            })
        })
        .await
    }

    /// Asks one node after the other to take a snapshot, until a node has taken one. Returns the log index that the snapshot covers.
    ///
    /// This call has no timeout, because a large state takes long to write. You can drop the future; the node still takes the snapshot.
    ///
    /// # Errors
    /// [`OperatorError::Unavailable`] if none of the nodes took a snapshot. The text has the error of the last node.
    pub async fn take_snapshot(&self) -> Result<u64, OperatorError> {
        self.first_answer(|node| node.take_snapshot(self.group)).await
    }

    /// Reads a snapshot that has every command that was acknowledged before this call, piece by piece. So the group needs a leader.
    /// Write the pieces to a file, one after the other. You can start a new cluster from this file.
    ///
    /// This call has no timeout, because the node may first take a new snapshot.
    ///
    /// # Errors
    /// [`OperatorError::Unavailable`] if no node has sent a snapshot. The text has the error of the last node.
    pub async fn export(&self) -> Result<Export, OperatorError> {
        let pieces = self.first_answer(|node| async move {
            calls::backlog(node, self.group, 0, true).await?;
            node.export(self.group).await
        });
        Ok(Export { pieces: pieces.await?, received: 0 })
    }

    /// Like [`Operator::export`], but takes what the first node that answers has applied. **The snapshot may lack acknowledged
    /// commands.** It needs no leader, and also copies a parked shard.
    ///
    /// # Errors
    /// As there.
    pub async fn export_stale(&self) -> Result<Export, OperatorError> {
        Ok(Export { pieces: self.first_answer(|node| node.export(self.group)).await?, received: 0 })
    }

    /// Makes a call at all nodes at the same time, and waits [`REPLY_TIMEOUT`] at most.
    async fn ask_all<'a, T: Send, F: Future<Output = TransportResult<T>> + Send>(
        &'a self,
        call: impl Fn(&'a dyn Endpoint) -> F,
    ) -> Vec<(String, TransportResult<T>)> {
        let asked: Vec<_> =
            self.nodes.iter().map(|(address, node)| in_time(address, call(&**node))).collect();
        let answers = join_all(asked).await;
        self.nodes.iter().map(|(address, _)| address.clone()).zip(answers).collect()
    }

    /// Makes a call at one node after the other, until one answers. Has no timeout.
    async fn first_answer<'a, T, F: Future<Output = TransportResult<T>>>(
        &'a self,
        call: impl Fn(&'a dyn Endpoint) -> F,
    ) -> Result<T, OperatorError> {
        let mut reason = String::new();
        let mut denials = DenialCount::new(self.nodes.len());
        for (_, node) in &self.nodes {
            match call(&**node).await {
                Ok(answer) => return Ok(answer),
                Err(error) => reason = denials.check(&error)?,
            }
        }
        Err(OperatorError::Unavailable(reason))
    }

    /// Makes a call at one node after the other, again and again, until it succeeds, is refused for good, or times out. The call must be
    /// safe to repeat.
    async fn insist<'a, T, F: Future<Output = TransportResult<Result<T, Refusal>>>>(
        &'a self,
        call: impl Fn(&'a dyn Endpoint) -> F,
    ) -> Result<T, OperatorError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let mut reason = String::new();
            let mut denials = DenialCount::new(self.nodes.len());
            for (address, node) in &self.nodes {
                match within(SILENCE_MAX, address, call(&**node)).await {
                    Ok(Ok(done)) => return Ok(done),
                    Ok(Err(refusal)) if refusal.retry => reason = refusal.reason,
                    Ok(Err(refusal)) => return Err(OperatorError::Refused(refusal.reason)),
                    Err(error) => reason = denials.check(&error)?,
                }
            }
            pause(deadline, reason).await?;
        }
    }
}

/// A snapshot file in transfer.
pub struct Export {
    pieces: Replies<ExportPiece>,
    received: u64,
}

impl std::fmt::Debug for Export {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Export").field("received", &self.received).finish_non_exhaustive()
    }
}

/// A piece of an [`Export`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The log index that the snapshot covers.
    pub index: u64,
    /// Bytes received so far, including this piece.
    pub received: u64,
    /// Length of the whole file in bytes.
    pub length: u64,
    /// The next bytes of the file.
    pub bytes: Bytes,
}

impl Export {
    /// Waits for the next piece. Returns `None` after the last one. You can drop the future and call this
    /// again without losing a piece.
    ///
    /// # Errors
    /// Returns an error if the node or the connection fails. The file is then incomplete.
    pub async fn next(&mut self) -> Option<Result<Piece, OperatorError>> {
        let piece = match within(SILENCE_MAX, "the node", async { Ok(self.pieces.next().await) }).await {
            Ok(piece) => piece?,
            Err(error) => Err(error),
        };
        Some(match piece {
            Ok(ExportPiece { index, length, bytes }) => {
                self.received += bytes.len() as u64;
                Ok(Piece { index, received: self.received, length, bytes })
            }
            Err(error) => Err(OperatorError::Unavailable(error.to_string())),
        })
    }
}

/// Counts the nodes that deny access, or that lack the call, during one round of attempts.
struct DenialCount {
    nodes: usize,
    denials: usize,
}

impl DenialCount {
    fn new(nodes: usize) -> Self {
        DenialCount { nodes, denials: 0 }
    }

    /// Returns the text of a node's error. Fails once most nodes have denied access or lack the call, because a retry would not help.
    fn check(&mut self, error: &TransportError) -> Result<String, OperatorError> {
        self.denials += usize::from(match error {
            TransportError::Refused(refusal) => refusal.code == Code::UnknownCall,
            other => matches!(other, TransportError::Denied(_)),
        });
        let text = error.to_string();
        match 2 * self.denials > self.nodes {
            true => Err(OperatorError::Refused(text)),
            false => Ok(text),
        }
    }
}

async fn in_time<T>(address: &str, call: impl Future<Output = TransportResult<T>>) -> TransportResult<T> {
    within(REPLY_TIMEOUT, address, call).await
}

async fn within<T>(
    timeout: Duration,
    address: &str,
    call: impl Future<Output = TransportResult<T>>,
) -> TransportResult<T> {
    let silent = |_| TransportError::Broken {
        address: address.to_owned(),
        reason: format!("it does not answer within {timeout:?}"),
    };
    runtime::timeout(timeout, call).await.map_err(silent)?
}

/// Waits before the next attempt. Fails if the deadline has passed.
async fn pause(deadline: Instant, reason: String) -> Result<(), OperatorError> {
    if Instant::now() >= deadline {
        return Err(OperatorError::Unavailable(reason));
    }
    runtime::sleep(RETRY_INTERVAL).await;
    Ok(())
}
