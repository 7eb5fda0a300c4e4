//! The node's side of a propose stream. The server receives commands, and returns the outcome of each command as soon as the outcome is
//! known.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::{Semaphore, mpsc};

use crate::monitoring::{InFlightCommands, Telemetry};
use crate::ports::access::Rejection;
use crate::ports::budget::Account;
use crate::ports::limits::{ITEM_BYTES, REQUEST_BYTES, capped_timeout};
use crate::ports::queue::Queue;
use crate::ports::runtime::trace::{self, Point};
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::outcome::not_committed;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{Outcome, ProposeOpen, ProposeReply, ProposeRequest, Replies, Role};
use crate::raft::Consensus;
use crate::write::proposal::{Proposal, SHUTTING_DOWN, Sender, TERM_ENDED, UnreadReplies, reply_bytes};
use crate::write::request;
use crate::write::tenant_stream::TenantStream;

/// Maximum number of unanswered requests in one stream. Further requests wait in the transport.
const UNANSWERED_MAX: usize = 1024;

/// Receives proposals from clients and other nodes, and puts them into the node's queue.
#[derive(Clone)]
pub(crate) struct ProposeServer {
    pub(crate) queue: Arc<Queue<Proposal>>,
    pub(crate) consensus: Consensus,
    /// Counts and limits the memory of the proposals.
    pub(crate) account: Account,
    pub(crate) telemetry: Arc<Telemetry>,
    /// Set if the caller has sessions and keys of its own.
    pub(crate) tenant: Option<Arc<Mutex<TenantStream>>>,
    /// Set if the caller is a leader's task.
    pub(crate) only_in_term: Option<Weak<u64>>,
    /// Whether the node shuts down. `None` for its own clients, which turn new calls away themselves, and must still retry older ones.
    pub(crate) is_draining: Option<Arc<AtomicBool>>,
}

impl ProposeServer {
    /// Serves one stream until the sender closes it.
    pub(crate) fn serve(
        self,
        open: ProposeOpen,
        mut requests: BoxStream<'static, ProposeRequest>,
    ) -> Replies<ProposeReply> {
        let (replies, outgoing) = mpsc::unbounded_channel();
        let room = Arc::new(Semaphore::new(UNANSWERED_MAX));
        let permits = room.clone();
        let unread = UnreadReplies::on(&self.account);
        let unread_replies = unread.clone();
        let tenant = self.tenant.clone();
        // One task takes the requests. Their outcomes come from the proposer, in any order.
        runtime::spawn(async move {
            loop {
                tokio::select! {
                    biased;
                    () = replies.closed() => return,
                    // When the reply to the request is sent, the permit is given back.
                    room = room.acquire() => match room {
                        Ok(room) => room.forget(),
                        Err(_) => return,
                    },
                }
                let Some(mut request) = requests.next().await else { return };
                trace::mark(Point::RequestReceived, 0);
                if let Some(tenant) = &self.tenant {
                    lock(tenant).renumber(&mut request);
                }
                let id = request.id;
                if let Err(outcome) = self.take(open, request, &replies, &unread) {
                    // An error means that the sender has disconnected.
                    let _ = replies.send(ProposeReply { id, outcome });
                }
            }
        });
        // The transport asks for the next reply only after it has sent the earlier reply. So the memory of the earlier reply is released
        // here.
        let replies = stream::unfold(
            (outgoing, permits, unread_replies, 0),
            async |(mut outgoing, permits, unread, sent)| {
                unread.read(sent);
                let reply: ProposeReply = outgoing.recv().await?;
                trace::mark(Point::ReplySent, 0);
                permits.add_permits(1);
                let bytes = reply_bytes(&reply.outcome);
                Some((Ok(reply), (outgoing, permits, unread, bytes)))
            },
        );
        let Some(tenant) = tenant else { return replies.boxed() };
        let translate = move |mut reply| {
            lock(&tenant).translate_reply(&mut reply);
            reply
        };
        replies.map_ok(translate).boxed()
    }

    /// Checks and queues one request. If the node refuses the request, returns the outcome for the sender.
    fn take(
        &self,
        open: ProposeOpen,
        mut request: ProposeRequest,
        replies: &mpsc::UnboundedSender<ProposeReply>,
        unread: &Arc<UnreadReplies>,
    ) -> Result<(), Outcome> {
        // All later steps, and all replicas, rely on a batch that is well formed.
        request::check(&request).map_err(|malformed| {
            let reason = malformed.to_string();
            self.telemetry.reject(Rejection::Malformed, 1, &reason);
            Outcome::NotCommitted(Refusal::permanent(reason))
        })?;
        // A tenant may use only its own sessions and keys.
        if let Some(tenant) = &self.tenant {
            request.batch = lock(tenant).batch_of(&request).map_err(|denied| {
                self.telemetry.reject(Rejection::Denied, 1, &denied.to_string());
                Outcome::NotCommitted(Refusal::permanent(denied.to_string()))
            })?;
        }
        // Only the leader takes forwarded commands. A follower would forward the commands again, and the commands could travel in circles.
        if open.forwarded && self.consensus.leadership().role != Role::Leader {
            crate::sometimes!("a command is forwarded to a node that does not lead");
            return Err(not_committed("the command was forwarded to a node that is not the leader"));
        }
        // A leader's task that has ended may still have had requests on their way.
        let only_in_term = self
            .only_in_term
            .as_ref()
            .map(|term| term.upgrade().ok_or_else(|| not_committed(TERM_ENDED)))
            .transpose()?;

        // The request counts against its caller's memory until it is answered.
        let bytes = REQUEST_BYTES + request.batch.len() + request.count as usize * ITEM_BYTES;
        let Some(held) = self.account.hold_request(bytes) else {
            crate::sometimes!("a caller's commands exceed its memory");
            return Err(not_committed(self.account.refuse()));
        };
        // Hand it to the proposer. A full or closed queue answers the sender itself.
        self.consensus.wake();
        let now = Instant::now();
        let commands =
            InFlightCommands::new(self.telemetry.clone(), &request, (!open.forwarded).then_some(now));
        // The count comes first. So either a node that shuts down waits for these commands, or they see its flag.
        if self.is_draining.as_ref().is_some_and(|flag| flag.load(Ordering::SeqCst)) {
            return Err(not_committed(SHUTTING_DOWN));
        }
        let is_queued = self.queue.push(Proposal {
            kind: request.kind,
            batch: request.batch,
            count: request.count,
            codec: request.codec,
            is_divisible: request.is_divisible,
            only_in_term,
            deadline: now + capped_timeout(request.timeout_ms),
            sender: Sender::new(request.id, replies.clone()).holding(held, unread.clone(), commands),
        });
        if !is_queued && !self.queue.is_closed() {
            self.telemetry.reject(Rejection::QueueFull, 1, "the queue of commands is full");
        }
        Ok(())
    }
}
