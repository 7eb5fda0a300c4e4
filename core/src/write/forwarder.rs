//! Sends a follower's proposals to the leader over one stream, and returns their outcomes.
//!
//! If the stream ends, the outcome of all unanswered proposals is unknown. The forwarder does not change the leader's replies, and never
//! retries a refused proposal. Only the client can retry its commands in the right order.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};

use crate::peers::pipeline::{self, BusyGroups, Pipeline};
use crate::planted::{self, Bug};
use crate::ports::limits::{IDLE_STREAM_TIMEOUT, TIMEOUT_MAX};
use crate::ports::queue::Queue;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::outcome::{not_committed, unknown};
use crate::ports::transport::refusal::{Code, Refusal};
use crate::ports::transport::request_stream::{RequestStream, no_answer};
use crate::ports::transport::{Endpoint, Outcome, ProposeOpen, ProposeReply, ProposeRequest, TransportError};
use crate::write::proposal::{Batch, Proposal};

/// Interval at which a forwarder checks for timeouts.
const TICK: Duration = Duration::from_millis(20);

/// If a batch in flight has timed out, and the leader has sent no reply for this time, the forwarder leaves the stream.
const SILENCE_MAX: Duration = Duration::from_millis(500);

/// The reason why a forwarder stopped.
#[derive(Debug)]
pub(crate) enum End {
    /// The future `until` has completed, or the stream was idle or silent. A background task still waits for the batches in flight.
    Interrupted,
    /// The stream could not be opened, the stream broke, or the leader gave no answer in time.
    Broken(TransportError),
    /// The leader refused a proposal. The client may send it again.
    Refused,
}

/// Sends queued proposals until `until` is ready, the stream ends, or the leader refuses a proposal. Calls `on_silence` again
/// and again while proposals wait for a silent leader. Combines only as many records as `records_max` says, because the leader
/// cannot divide them again if a batch without a session is among them.
pub(crate) async fn forward_queued(
    endpoint: &Arc<dyn Endpoint>,
    open: ProposeOpen,
    queue: &Arc<Queue<Proposal>>,
    open_timeout: impl Future<Output = ()>,
    until: impl Future<Output = ()>,
    on_silence: impl Fn(),
    records_max: impl Fn() -> u32,
) -> End {
    let mut until = pin!(until);
    let opened = tokio::select! {
        biased;
        // If the leader has failed, the attempt to open a stream may end only after a long timeout. If the nodes elect a new leader before
        // this timeout, `until` completes and stops the attempt.
        () = &mut until => return End::Interrupted,
        opened = RequestStream::open(TIMEOUT_MAX, |requests| endpoint.propose(open, requests)) => opened,
        () = open_timeout => Err(no_answer()),
    };
    let stream = match opened {
        Ok(stream) => stream,
        Err(error) => return End::Broken(error),
    };
    let mut forwarder = Forwarder {
        queue: queue.clone(),
        stream,
        // The clients and the leaders already space the batches of many busy groups.
        pipeline: Pipeline::new(&BusyGroups::default()),
        last_reply: Instant::now(),
        closes_when_idle: open.group != 0,
    };
    let end = forwarder.run(until, on_silence, records_max).await;
    match end {
        End::Broken(ref error) => {
            let reason =
                format!("the connection to the leader broke while the command was in flight: {error}");
            for (batch, _) in std::mem::take(&mut forwarder.stream.in_flight).into_values() {
                crate::sometimes!("a stream breaks with a forwarded command in flight");
                batch.finish(match planted::is(Bug::RefuseForwarded) {
                    true => not_committed(reason.clone()),
                    false => unknown(reason.clone()),
                });
            }
        }
        End::Interrupted | End::Refused => forwarder.finish_in_background(),
    }
    end
}

struct Forwarder {
    queue: Arc<Queue<Proposal>>,
    /// Has each batch in flight, with the time at which it left.
    stream: RequestStream<ProposeRequest, ProposeReply, (Batch, Instant)>,
    pipeline: Pipeline,
    /// The time of the leader's last reply. If no batch was in flight after that reply, this is the time at which the next batch was sent.
    last_reply: Instant,
    closes_when_idle: bool,
}

impl Forwarder {
    async fn run(
        &mut self,
        until: impl Future<Output = ()>,
        on_silence: impl Fn(),
        records_max: impl Fn() -> u32,
    ) -> End {
        let mut until = pin!(until.fuse());
        let queue = self.queue.clone();
        loop {
            let in_flight = self.stream.in_flight.values();
            let free = self.pipeline.has_room(in_flight.len(), || {
                in_flight.map(|(batch, _)| pipeline::weight(batch.batch.len(), batch.count as usize)).sum()
            });
            tokio::select! {
                biased;
                () = &mut until => return End::Interrupted,
                reply = self.stream.next_reply() => match reply {
                    Ok(reply) => {
                        if !self.finish_one(reply) {
                            return End::Refused;
                        }
                    }
                    Err(error) => return End::Broken(error),
                },
                () = queue.wait(), if free => {
                    runtime::yield_now().await;
                    if let Some(batch) = Batch::take(&queue, None, records_max()) {
                        self.send(batch);
                    }
                }
                () = runtime::sleep(self.pipeline.pause(TICK)), if !self.stream.in_flight.is_empty() => {
                    queue.expire();
                    let is_silent = self.last_reply.until(Instant::now()) > SILENCE_MAX;
                    if is_silent {
                        on_silence();
                    }
                    if is_silent && self.stream.in_flight.values().all(|(batch, _)| batch.has_expired()) {
                        crate::sometimes!("a leader does not answer forwarded commands before their deadlines");
                        return End::Broken(no_answer());
                    }
                    // The stream may be dead, or the leader slow. So new proposals take a new stream, while those
                    // with time left keep waiting on this one.
                    if is_silent && self.stream.in_flight.values().any(|(batch, _)| batch.has_expired()) {
                        crate::sometimes!("a follower leaves a silent stream on which commands still wait");
                        return End::Interrupted;
                    }
                }
                () = runtime::sleep(IDLE_STREAM_TIMEOUT), if self.closes_when_idle && self.stream.in_flight.is_empty() => return End::Interrupted,
            }
        }
    }

    fn send(&mut self, batch: Batch) {
        if self.stream.in_flight.is_empty() {
            self.last_reply = Instant::now();
        }
        self.stream.send((batch, Instant::now()), |id, (batch, _)| ProposeRequest {
            id,
            kind: batch.kind,
            timeout_ms: u64::try_from(batch.time_left().as_millis()).unwrap_or(u64::MAX),
            codec: batch.codec,
            count: batch.count,
            is_divisible: batch.is_divisible,
            batch: batch.batch.clone(),
        });
    }

    /// Passes the leader's reply to the senders of the batch. Returns `false` if the leader has refused the batch while a sender was still
    /// waiting.
    fn finish_one(&mut self, reply: ProposeReply) -> bool {
        self.last_reply = Instant::now();
        let Some((batch, sent)) = self.stream.in_flight.remove(&reply.id) else { return true };
        self.pipeline.measure(sent);
        // If all senders of a batch have timed out, the leader refuses the batch for this reason. The leader will still accept the next
        // batch, so the stream stays open. So it does if the leader is only busy.
        let refused = !batch.has_expired()
            && reply.outcome.code() != Code::Overloaded
            && matches!(reply.outcome, Outcome::NotCommitted(Refusal { retry: true, .. }));
        batch.finish(reply.outcome);
        !refused
    }

    /// Sends no more batches, and waits in the background for the replies to the batches in flight.
    fn finish_in_background(self) {
        if self.stream.in_flight.is_empty() {
            return;
        }
        crate::sometimes!("the leader changes with forwarded commands in flight");
        let (mut replies, mut in_flight) = self.stream.close();
        runtime::spawn(async move {
            while !in_flight.values().all(|(batch, _)| batch.has_expired()) {
                match runtime::timeout(TICK, replies.next()).await {
                    Err(_) => {}
                    Ok(Some(Ok(reply))) => {
                        if let Some((batch, _)) = in_flight.remove(&reply.id) {
                            batch.finish(reply.outcome);
                        }
                    }
                    Ok(_) => break,
                }
            }
            for (batch, _) in in_flight.into_values() {
                batch.finish(unknown("the leader changed or fell silent while the command was in flight"));
            }
        });
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use bytes::BytesMut;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;
    use crate::format::record::{Number, push_record};
    use crate::ports::transport::{ProposalKind, TransportResult};
    use crate::write::proposal::Sender;

    const LONG: Duration = Duration::from_secs(60);

    /// A forwarder, and the leader's side of its stream. The test acts as the leader.
    struct LeaderStream {
        queue: Arc<Queue<Proposal>>,
        at_leader: mpsc::UnboundedReceiver<ProposeRequest>,
        answers: mpsc::UnboundedSender<TransportResult<ProposeReply>>,
        end: runtime::Task,
    }

    fn stream() -> LeaderStream {
        let queue: Arc<Queue<Proposal>> = Arc::default();
        let (requests, at_leader) = mpsc::unbounded_channel();
        let (answers, replies) = mpsc::unbounded_channel();
        let mut forwarder = Forwarder {
            queue: queue.clone(),
            stream: RequestStream::new(requests, UnboundedReceiverStream::new(replies).boxed()),
            pipeline: Pipeline::new(&BusyGroups::default()),
            last_reply: Instant::now(),
            closes_when_idle: false,
        };
        let end = runtime::spawn(async move {
            forwarder.run(std::future::pending(), || (), || u32::MAX).await;
        });
        LeaderStream { queue, at_leader, answers, end }
    }

    fn propose(queue: &Queue<Proposal>, time: Duration) -> mpsc::UnboundedReceiver<ProposeReply> {
        let mut batch = BytesMut::new();
        push_record(&mut batch, Number::NONE, b"command");
        let (replies, outcomes) = mpsc::unbounded_channel();
        queue.push(Proposal {
            only_in_term: None,
            kind: ProposalKind::Commands,
            batch: batch.freeze(),
            count: 1,
            codec: 1,
            is_divisible: false,
            deadline: Instant::now() + time,
            sender: Sender::new(7, replies),
        });
        outcomes
    }

    #[tokio::test]
    async fn a_short_timeout_does_not_shorten_the_timeout_of_another_sender() {
        let mut stream = stream();
        let _short = propose(&stream.queue, Duration::from_millis(500));
        let _long = propose(&stream.queue, LONG);
        let request = stream.at_leader.recv().await.unwrap();
        assert_eq!(request.count, 2);
        assert!(request.timeout_ms > 30_000, "the leader gets a timeout of only {} ms", request.timeout_ms);
        stream.end.abort();
    }

    #[tokio::test]
    async fn a_late_command_does_not_end_the_stream_to_the_leader() {
        let mut stream = stream();
        let mut late = propose(&stream.queue, Duration::from_millis(50));
        let request = stream.at_leader.recv().await.unwrap();
        // After this pause, the forwarder has noticed the timeout.
        runtime::sleep(Duration::from_millis(50) + 3 * TICK).await;
        let reply = ProposeReply { id: request.id, outcome: not_committed("it came too late") };
        stream.answers.send(Ok(reply)).unwrap();
        assert!(matches!(late.recv().await.unwrap().outcome, Outcome::NotCommitted { .. }));
        let _next = propose(&stream.queue, LONG);
        let next = runtime::timeout(Duration::from_secs(10), stream.at_leader.recv()).await.unwrap();
        assert!(next.is_some(), "the forwarder sends nothing more to the leader");
        stream.end.abort();
    }
}
