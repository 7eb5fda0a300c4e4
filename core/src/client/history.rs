//! Asks the nodes questions about the history.
//!
//! Each question has a call of its own, beside the streams of commands and queries. So a long replay delays nothing else, and a node
//! without the history does not make the client leave that node.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;

use super::Nodes;
use super::nodes::KnownNode;
use super::operator::OperatorError;
use crate::error::{Cause, QueryError};
use crate::format::identity::NodeId;
use crate::format::reply::{Reply, replies};
use crate::ports::metadata_store::Need;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::request_stream::no_answer;
use crate::ports::transport::{
    Endpoint, HistoryReply, HistoryRequest, Question, TransportError, TransportResult,
};

/// A working node reports its progress well within this time. A large answer on a slow link needs more: the time doubles in each round.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Pause between two rounds over all nodes.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Called with the log index that a replay has reached.
pub(crate) type Progress<'a> = &'a (dyn Fn(u64) + Sync);

/// The reason why no node has answered.
pub(super) struct Unanswered {
    reason: String,
    cause: Cause,
}

impl From<Unanswered> for OperatorError {
    fn from(Unanswered { reason, cause }: Unanswered) -> Self {
        if cause == Cause::Temporary {
            OperatorError::Unavailable(reason)
        } else {
            OperatorError::Refused(reason)
        }
    }
}

/// Asks one node, and waits for its last reply.
pub(crate) async fn ask_node(
    node: &dyn Endpoint,
    request: HistoryRequest,
    progress: Progress<'_>,
) -> TransportResult<HistoryReply> {
    ask_within(node, request, SILENCE_MAX, progress).await
}

async fn ask_within(
    node: &dyn Endpoint,
    request: HistoryRequest,
    silence_max: Duration,
    progress: Progress<'_>,
) -> TransportResult<HistoryReply> {
    let mut replies =
        runtime::timeout(silence_max, node.history(request)).await.map_err(|_| no_answer())??;
    loop {
        match runtime::timeout(silence_max, replies.next()).await.ok().flatten().ok_or_else(no_answer)?? {
            HistoryReply::Working(index) => progress(index),
            reply => return Ok(reply),
        }
    }
}

/// Asks one node after the other, until one has the answer or `timeout` is over. Gives up at once if no retry can help. The result is
/// never [`HistoryReply::Failed`]. It is [`HistoryReply::NotKept`] if no node that this caller reaches has the history.
pub(super) async fn ask(
    nodes: impl Fn() -> Result<Vec<KnownNode>, Unanswered>,
    client: Option<&Nodes>,
    request: HistoryRequest,
    timeout: Duration,
    progress: Progress<'_>,
) -> Result<HistoryReply, Unanswered> {
    let (deadline, mut silence_max) = (Instant::now() + timeout, SILENCE_MAX);
    let mut outcome =
        Err(Unanswered { reason: "no node can be reached".to_owned(), cause: Cause::Temporary });
    loop {
        let nodes = nodes()?;
        let (mut not_kept, mut failure, mut denials, mut may_change) = (None, None, 0, false);
        for (_, node) in &nodes {
            let begun = Instant::now();
            let asked = runtime::timeout(begun.until(deadline), async {
                let reply = ask_within(&**node, request.clone(), silence_max, progress);
                match client {
                    Some(client) => client.checked(&**node, reply).await,
                    None => reply.await,
                }
            });
            let error = match asked.await {
                Ok(Ok(HistoryReply::NotKept { first, elsewhere })) => {
                    not_kept = not_kept.take().into_iter().chain([(first, elsewhere)]).min();
                    continue;
                }
                Ok(Ok(HistoryReply::Failed(reason))) => {
                    failure = Some(reason);
                    continue;
                }
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => error,
                // An earlier error says more than a node that had no time.
                Err(_) if begun.until(deadline) < SILENCE_MAX / 2 => return outcome,
                Err(_) => {
                    let reason =
                        "timed out while the node was working; a retry of a query continues its replay"
                            .to_owned();
                    return Err(Unanswered { reason, cause: Cause::Temporary });
                }
            };
            denials += usize::from(matches!(error, TransportError::Denied(_)));
            if 2 * denials > nodes.len() {
                return Err(Unanswered { reason: error.to_string(), cause: Cause::Denied });
            }
            (outcome, may_change) =
                (Err(Unanswered { reason: error.to_string(), cause: Cause::Temporary }), true);
        }
        // If a member goes back further, it may be the node that has not answered.
        let is_final = !may_change || not_kept.as_ref().is_some_and(|(_, elsewhere)| elsewhere.is_empty());
        match (failure, not_kept) {
            (Some(reason), _) if !may_change => outcome = Err(Unanswered { reason, cause: Cause::Refused }),
            (Some(reason), _) => outcome = Err(Unanswered { reason, cause: Cause::Temporary }),
            (None, Some((first, elsewhere))) => outcome = Ok(HistoryReply::NotKept { first, elsewhere }),
            (None, None) => {}
        }
        if is_final || Instant::now() + RETRY_INTERVAL >= deadline {
            return outcome;
        }
        silence_max = silence_max.saturating_mul(2).min(timeout / 2).max(SILENCE_MAX);
        runtime::sleep(RETRY_INTERVAL).await;
    }
}

/// Asks the nodes of a client.
async fn ask_as_client(
    nodes: &Nodes,
    question: Question,
    timeout: Duration,
) -> Result<HistoryReply, Unanswered> {
    let known = || match nodes.ended() {
        Some(reason) => Err(Unanswered { reason: reason.to_owned(), cause: Cause::Closed }),
        None => Ok(nodes.all()),
    };
    ask(
        known,
        Some(nodes),
        HistoryRequest { cluster: nodes.cluster, group: nodes.group, question },
        timeout,
        &|_| {},
    )
    .await
}

/// Asks a query of the state at `index`. Returns the encoded answer.
pub(super) async fn query_as_of(
    nodes: &Nodes,
    index: u64,
    query: Bytes,
    timeout: Duration,
) -> Result<Bytes, QueryError> {
    let unavailable = |Unanswered { reason, cause }| QueryError::Unavailable { reason, cause, applied: None };
    let unfit = || QueryError::Codec {
        reason: "the node has answered another question".to_owned(),
        is_too_large: false,
    };
    match ask_as_client(nodes, Question::Query { index, query }, timeout).await.map_err(unavailable)? {
        HistoryReply::Answer(batch) => match replies(batch).next().ok_or_else(unfit)? {
            Reply::Reply(answer) => Ok(answer),
            Reply::Undecodable(reason) => Err(QueryError::Codec { reason, is_too_large: false }),
        },
        HistoryReply::NotKept { first, elsewhere } => Err(QueryError::NotKept { index, first, elsewhere }),
        HistoryReply::Panicked(index) => Err(QueryError::Panicked { index }),
        _ => Err(unfit()),
    }
}

/// Registers, moves or removes a subscriber.
pub(super) async fn register(
    nodes: &Nodes,
    name: &str,
    need: Option<Need>,
    timeout: Duration,
) -> Result<HistoryReply, OperatorError> {
    Ok(ask_as_client(nodes, Question::Register { name: name.to_owned(), need, incarnation: 0 }, timeout)
        .await?)
}

/// Checks that all members have confirmed a registration.
pub(super) fn all_confirmed(reply: HistoryReply) -> Result<(), OperatorError> {
    let missing: Vec<NodeId> = match reply {
        HistoryReply::Registered(missing) => missing,
        _ => return Err(OperatorError::Refused("the node has answered another question".to_owned())),
    };
    if missing.is_empty() {
        Ok(())
    } else {
        Err(OperatorError::Unavailable(format!("the nodes {missing:?} have not confirmed this")))
    }
}
