//! The node's side of a question about the history. The node reports its progress until it has the answer.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt};
use tokio::sync::{mpsc, oneshot};

use super::subscription_server::Source;
use crate::format::identity::GroupId;
use crate::history::{ReplayError, Seat, jobs};
use crate::ports::budget::{Account, held_until_sent};
use crate::ports::limits::{REQUEST_BYTES, TIMEOUT_MAX};
use crate::ports::runtime::{self, Worker};
use crate::ports::transport::{HistoryReply, Question, Replies, TransportError, TransportResult};
use crate::replica::JobSize;
use crate::service::context::Context;
use crate::service::machine::Machine;
use crate::service::on_disk::NO_PAST;

/// Interval between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The node waits this long for a record that it has not applied yet. Then the caller should ask another node.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers one question. The work ends if the caller drops the stream.
pub(crate) fn serve(
    source: Arc<Source>,
    group: GroupId,
    account: Account,
    question: Question,
) -> TransportResult<Replies<HistoryReply>> {
    let query_bytes = match &question {
        Question::Query { query, .. } | Question::Blame { query, .. } => query.len(),
        _ => 0,
    };
    let mut held =
        account.hold(REQUEST_BYTES + query_bytes).ok_or_else(|| TransportError::refusal(account.refuse()))?;
    let (replies, outgoing) = mpsc::channel(1);
    runtime::spawn(async move {
        let reached = AtomicU64::new(0);
        let mut answered =
            pin!(runtime::timeout(TIMEOUT_MAX, answer(&source, group, &account, question, &reached)));
        let reply = loop {
            tokio::select! {
                biased;
                () = replies.closed() => return,
                reply = &mut answered => {
                    let timed_out = |_| Err(TransportError::refusal("the replay has timed out"));
                    break reply.unwrap_or_else(timed_out);
                }
                // If the channel is full, the caller has an unread report.
                () = runtime::sleep(PROGRESS_INTERVAL) => {
                    let working = HistoryReply::Working(reached.load(Ordering::Relaxed));
                    drop(replies.try_send((Ok(working), None)));
                }
            }
        };
        held.shrink(usize::MAX);
        let bytes = reply.as_ref().map_or(0, bytes_of);
        let fits = held.grow(bytes) || held.grow_beyond_share(bytes);
        let reply = if fits { reply } else { Err(TransportError::refusal(account.refuse())) };
        // An error means that the caller has disconnected.
        let _ = replies.send((reply, Some(held))).await;
    });
    Ok(held_until_sent(outgoing).boxed())
}

fn bytes_of(reply: &HistoryReply) -> usize {
    match reply {
        HistoryReply::Answer(answer) => answer.len(),
        HistoryReply::State { text, .. } => text.len(),
        HistoryReply::Record(record) => REQUEST_BYTES + record.events.iter().map(String::len).sum::<usize>(),
        HistoryReply::Subscribers(all) => {
            all.iter().map(|(name, _)| name.len() + size_of::<(String, u64)>()).sum()
        }
        _ => 0,
    }
}

async fn answer(
    source: &Source,
    group: GroupId,
    account: &Account,
    question: Question,
    reached: &AtomicU64,
) -> TransportResult<HistoryReply> {
    let Source { replica, history, others, .. } = source;
    let replayed = match (jobs::of(&question), question) {
        (_, Question::State { index: Some(index) }) if replica.store().is_some() => {
            own_state(source, Some(index)).await
        }
        (Some((needed, job)), question) => {
            if runtime::timeout(APPLY_TIMEOUT, replica.wait_index(*needed.end())).await.is_err() {
                let (needed, applied) = (needed.end(), replica.applied_index());
                return Err(TransportError::refusal(format!(
                    "there is no record {needed} yet: the last one here is {applied}"
                )));
            }
            let run = |seat: Seat| seat.run(job, |index| reached.store(index, Ordering::Relaxed));
            let seat = match question {
                Question::Digest { .. } | Question::Record { .. } => {
                    history.replay_outputs(account, *needed.start()).await
                }
                _ => history.replay(account, *needed.start()).await,
            };
            std::future::ready(seat).and_then(run).await.map(|(reply, _)| reply)
        }
        (None, Question::Subscribers) => Ok(HistoryReply::Subscribers(history.node.bookmarks.list(group))),
        (None, Question::Register { name, need, incarnation }) => {
            let bookmarks = &history.node.bookmarks;
            match bookmarks.set(group, &name, need, replica.applied_index()) {
                Err(reason) => return Ok(HistoryReply::Failed(reason)),
                // A new place can wait for the next regular save.
                Ok(false) => {}
                Ok(true) => bookmarks
                    .save()
                    .await
                    .map_err(|error| TransportError::refused("the subscriber cannot be stored", &error))?,
            }
            if need.is_none() {
                history.keeper.warn_of_subscribers();
            }
            Ok(HistoryReply::Registered(if incarnation == 0 {
                others.register(&name, need).await
            } else {
                Vec::new()
            }))
        }
        (None, _) => own_state(source, None).await,
    };
    match replayed {
        Ok(reply) => Ok(reply),
        Err(ReplayError::NotKept) => {
            crate::sometimes!("a caller asks for a state that its node no longer keeps");
            let first = history.first();
            Ok(HistoryReply::NotKept { first, elsewhere: others.with_history_before(first).await })
        }
        Err(error @ (ReplayError::Interrupted | ReplayError::Busy)) => Err(error.refusal()),
        Err(error) => Ok(HistoryReply::Failed(summary(&error))),
    }
}

/// The state of the live replica, unless another log index is `wanted`. Commands wait only while the service captures it.
async fn own_state(source: &Source, wanted: Option<u64>) -> Result<HistoryReply, ReplayError> {
    let turn = source.history.turn_for_live_state().await?;
    // The turn travels with the job. So a caller that gives up cannot queue one capture after the other.
    let capture = |machine: &dyn Machine, context: &Context| {
        (context.index(), machine.capture_text(context.version()), turn)
    };
    let (index, captured, turn) =
        source.replica.with_state(JobSize::Large, capture).await.map_err(|_| ReplayError::Interrupted)?;
    if wanted.is_some_and(|wanted| wanted != index) {
        return Err(ReplayError::failed(NO_PAST));
    }
    let worker = Worker::try_start("lovebird-replay")
        .map_err(|error| ReplayError::caused("no thread can be started", error))?;
    let (done, described) = oneshot::channel();
    worker.submit(runtime::give_way);
    worker.submit(move || drop((done.send(jobs::describe_state(index, captured)), turn)));
    described.await.map_err(|_| ReplayError::Interrupted)?
}

/// The text of an error for callers on other machines. Logs the whole error.
pub(super) fn summary(error: &ReplayError) -> String {
    match error {
        ReplayError::Failed { summary, cause: Some(_) } => {
            crate::throttled!(error, %error, "a replay has failed; the node continues");
            format!("{summary}; the log of this node says why")
        }
        error => error.to_string(),
    }
}
