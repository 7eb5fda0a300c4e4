//! Sends a client's commands: numbers them, sends them in order, and retries commands that got no answer.
//!
//! Each client has one task for commands with a session or a key, and one for all other commands. Each task has one stream to one node at a
//! time. The task puts the queued commands into one message. Several messages can be in flight ([`Pipeline`]). If a command must be retried
//! or its outcome is unknown, the task stops sending new commands. The task then waits until all messages in flight have an answer, or
//! until the stream breaks. Then the task opens a new stream, perhaps to the next node, or [backs off](BackOff) if the leader is only busy. Some commands still have no outcome. The task
//! handles them by these rules:
//!
//! - If a command of the client's own session may have entered the log, the task sends it again with its old number, before any new
//!   command. A second copy is harmless, because the leader accepts each number only once and in order ([`crate::session`]). The retries
//!   end when the deadline has passed and the caller no longer waits.
//! - Commands that certainly have not entered the log return to the queue. The client can use their numbers again.
//! - Commands whose number was chosen by the caller are sent again with the same number.
//! - Commands without a number are sent again only if they certainly have not entered the log. Otherwise, their callers get the error that
//!   the outcome is unknown.
//!
//! The task opens a session before it sends the first command. If the session expires, the task opens another session before the next
//! command. If a command of the old session may have entered the log, nobody can find out its outcome any more. So its caller gets an
//! "expired" error. When the client is dropped, the task waits for the messages in flight, and then closes the session.

mod in_flight;
mod penalty;
mod resend;
mod versions;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use smallvec::SmallVec;

use super::back_off::{Answer, BackOff};
use super::callers::{CallerId, Delivery, SHORT_REPLY_BYTES_MAX};
use super::command::{Command, Numbering, number, timeout_for};
use super::{Denials, Nodes, millis, read_opened};
use crate::client::nodes::open_timeout;
use crate::format::codec::{Bincode, Codec};
use crate::format::note::Note;
use crate::format::record::{Number, RecordRef, push_record};
use crate::peers::pipeline::{self, BusyGroups, Pipeline};
use crate::ports::limits::IDLE_STREAM_TIMEOUT;
use crate::ports::queue::{Queue, Queued};
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::outcome::{Pieces, not_committed, unknown};
use crate::ports::transport::refusal::{Code, Refusal};
use crate::ports::transport::request_stream::RequestStream;
use crate::ports::transport::{
    Endpoint, Outcome, ProposalKind, ProposeOpen, ProposeReply, ProposeRequest, TransportResult,
};
use crate::session::{CLIENTS_MAX, Opened, Opening, Order};
use in_flight::InFlight;
use penalty::Penalty;
use resend::{ANSWER_TIMEOUT, ANSWER_TIMEOUT_MAX};
use versions::KnownVersion;

/// Pause between two attempts.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(15);

/// Interval between two checks for callers whose deadline has passed.
const TICK: Duration = Duration::from_millis(20);

/// A client that was dropped tries for this long to give up its session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum size of the records in a message, in bytes. A larger command is sent in a message of its own.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of commands in a message. A message leaves only if that many more fit into the session's window.
const MESSAGE_COMMANDS_MAX: usize = 8 << 10;

/// State of the task that sends commands.
pub(super) struct CommandSender {
    waiting: Arc<Queue<Command>>,
    nodes: Arc<Nodes>,
    busy_groups: BusyGroups,
    back_off: Arc<BackOff>,
    denials: Denials,
    expiry: Duration,
    session: Option<u64>,
    /// Commands of the session that were sent and have no outcome yet.
    in_flight: InFlight,
    /// Some commands were sent more than once and already have their outcome. This is the highest of their sequence numbers. A late copy of
    /// such a command may still reach the leader. So the client never gives this number, or a lower number, to another command.
    used_up: u64,
    /// Whether the cluster has reported that the session has expired.
    lost_session: bool,
    /// Time of the next check for callers whose deadline has passed.
    next_check: Instant,
    /// The current timeout for an answer.
    answer_timeout: Duration,
    penalty: Penalty,
}

/// A part of a message in flight.
#[allow(clippy::large_enum_variant, reason = "a box would cost each command with a key an allocation")]
enum Slot {
    /// The sequence numbers of consecutive commands in the client's own session.
    Own(Range<u64>),
    /// Any other command.
    Other(Command),
}

impl Slot {
    /// Number of records in this part.
    fn count(&self) -> u32 {
        match self {
            Slot::Own(range) => (range.end - range.start) as u32,
            Slot::Other(command) => command.content.count(),
        }
    }

    /// Whether this part has several commands without a session, which are committed together or not at all.
    fn is_plain_batch(&self) -> bool {
        matches!(self, Slot::Other(command) if command.numbering == Numbering::None && command.content.count() > 1)
    }

    /// Number of callers that wait for this part.
    fn callers(&self) -> usize {
        if let Slot::Own(_) = self { self.count() as usize } else { 1 }
    }

    /// Adds a command of the client's own session to the parts of a message.
    fn push_own(slots: &mut Vec<Slot>, sequence: u64) {
        match slots.last_mut() {
            Some(Slot::Own(range)) if range.end == sequence => range.end += 1,
            _ => slots.push(Slot::Own(sequence..sequence + 1)),
        }
    }
}

/// A message in flight.
struct Message {
    slots: Vec<Slot>,
    sent: Instant,
    weight: usize,
    /// Whether the message opens the client's own session.
    opens: bool,
}

/// A node has failed, has refused a command for now, or is too slow.
struct TryNextNode;

/// A stream to one node.
struct Stream {
    messages: RequestStream<ProposeRequest, ProposeReply, Message>,
    /// Whether a message on this stream has failed. If a message has failed, the client sends no new commands on this stream.
    failed: bool,
    /// Whether a busy leader has put commands off. They go again on this stream, because another node would not help.
    is_put_off: bool,
    /// Commands to send again.
    again: Vec<Command>,
    version: KnownVersion,
}

impl CommandSender {
    pub(super) fn new(
        waiting: Arc<Queue<Command>>,
        nodes: Arc<Nodes>,
        busy_groups: BusyGroups,
        back_off: Arc<BackOff>,
        expiry: Duration,
    ) -> Self {
        CommandSender {
            waiting,
            nodes,
            busy_groups,
            back_off,
            denials: Denials::default(),
            expiry,
            session: None,
            in_flight: InFlight::before(1),
            used_up: 0,
            lost_session: false,
            next_check: Instant::now(),
            answer_timeout: ANSWER_TIMEOUT,
            penalty: Penalty::default(),
        }
    }

    /// Runs until the client is closed. Commands that are in flight at that time get an unknown outcome.
    pub(super) async fn run(mut self) {
        loop {
            if self.in_flight.is_empty() {
                self.waiting.wait_or_closed().await;
            }
            if self.waiting.is_closed() {
                break;
            }
            let (turn, endpoint) = self.nodes.preferred();
            if self.serve(&endpoint).await.is_err() {
                crate::sometimes!("a client switches to another node");
                self.nodes.try_next(turn);
                runtime::sleep(RETRY_INTERVAL).await;
            }
            self.check_deadlines(None);
        }
        for command in self.take_in_flight() {
            command.finish(&self.waiting, unknown("the node stopped while the command was in flight"));
        }
        // A client that has ended with its node or its runtime reaches nobody.
        if let Some(session) = self.session.filter(|_| self.nodes.ended().is_none()) {
            let _ = runtime::timeout(CLOSE_TIMEOUT, self.close_session(session)).await;
        }
    }

    /// Gives up the session, with one attempt. If that fails, the session expires.
    async fn close_session(&mut self, session: u64) -> TransportResult<()> {
        let mut stream = Stream::open(&self.nodes, &self.nodes.preferred().1).await?;
        // A leader that ignores the note opens a session, which expires at once.
        let opening = Opening { name: String::new(), expiry_ms: 1, order: Order::Ordered };
        let payload = &Bincode::encode(&opening).expect("an opening is plain data");
        let mut batch = BytesMut::new();
        RecordRef { number: Number::NONE, note: Some(&Note::Close(session).encode()), payload }
            .push_to(&mut batch);
        stream.send(ProposalKind::Openings, batch, Vec::new(), CLOSE_TIMEOUT, true);
        stream.messages.next_reply().await.map(drop)
    }

    /// Sends to one node until something fails.
    async fn serve(&mut self, endpoint: &Arc<dyn Endpoint>) -> Result<(), TryNextNode> {
        let mut stream = self.open(endpoint).await?;
        self.denials.clear();
        self.send_again(&mut stream);
        let result = self.exchange(&mut stream).await;
        self.recover(&mut stream);
        result
    }

    /// Opens a stream. Meanwhile, checks the callers' deadlines.
    async fn open(&mut self, endpoint: &Arc<dyn Endpoint>) -> Result<Stream, TryNextNode> {
        let nodes = self.nodes.clone();
        let mut stream = std::pin::pin!(Stream::open(&nodes, endpoint));
        loop {
            match runtime::timeout(TICK, &mut stream).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => {
                    tracing::debug!(%error, "a client tries another node");
                    let failure = Arc::new(Refusal::temporary(error.to_string()));
                    self.waiting.update_all(|command| command.note_failure(&failure));
                    if self.denials.are_final(&nodes, endpoint, &error) {
                        self.waiting.deny_all(&failure.reason);
                        self.drop_abandoned();
                    }
                    return Err(TryNextNode);
                }
                Err(_) => self.check_deadlines(None),
            }
        }
    }

    /// Checks the deadlines of all commands. If the deadline of a queued command has passed, the command leaves the queue, and its caller
    /// gets an error. If the deadline of a sent command has passed, its caller wakes up and gets an unknown outcome. This caller may
    /// continue to wait.
    fn check_deadlines(&mut self, stream: Option<&Stream>) {
        let now = Instant::now();
        self.next_check = now + TICK;
        self.drop_vain(now);
        self.waiting.expire();
        self.in_flight.iter().for_each(|(_, command)| self.waiting.wake_if_late(command, now));
        let Some(stream) = stream else { return };
        for slot in stream.messages.in_flight.values().flat_map(|sent| &sent.slots) {
            if let Slot::Other(command) = slot {
                self.waiting.wake_if_late(command, now);
            }
        }
        stream.again.iter().for_each(|command| self.waiting.wake_if_late(command, now));
    }

    /// Sends messages and takes their replies, until the stream fails or is no longer needed.
    async fn exchange(&mut self, stream: &mut Stream) -> Result<(), TryNextNode> {
        let (waiting, redirects) = (self.waiting.clone(), self.nodes.redirects());
        let mut pipeline = Pipeline::new(&self.busy_groups);
        loop {
            // If the client has meanwhile been told to prefer another node, this stream ends like one that has failed.
            stream.failed |= self.nodes.redirects() != redirects;
            let now = Instant::now();
            if self.next_check <= now {
                self.check_deadlines(Some(stream));
            }
            // Even after a failure, wait for the messages in flight: their answers spare their callers an unknown outcome.
            if stream.messages.in_flight.is_empty() && (stream.failed || waiting.is_closed()) {
                if stream.is_put_off && !waiting.is_closed() {
                    self.back_off(stream).await;
                    continue;
                }
                return if stream.failed { Err(TryNextNode) } else { Ok(()) };
            }
            // New commands wait while the pipeline is full, and while the session or the version in force is not known.
            let is_asking = stream.version.is_asking();
            let weight = || stream.messages.in_flight.values().map(|message| message.weight).sum();
            let free = pipeline.has_room(stream.messages.in_flight.len(), weight)
                && !stream.failed
                && !stream.messages.in_flight.values().any(|message| message.opens)
                && self.window_has_room()
                && !is_asking
                && !waiting.is_closed();
            tokio::select! {
                biased;
                reply = stream.messages.next_reply() => match reply {
                    Ok(reply) => {
                        if let Some(message) = stream.messages.in_flight.get(&reply.id) {
                            pipeline.measure(message.sent);
                        }
                        self.take_reply(stream, reply);
                    }
                    Err(error) => {
                        tracing::debug!(%error, "a client's stream of commands broke");
                        return Err(TryNextNode);
                    }
                },
                answer = stream.version.answer(), if is_asking => self.take_version(stream, answer),
                () = waiting.wait_or_closed(), if free => {
                    waiting.gather().await;
                    self.send(stream);
                }
                () = runtime::sleep(pipeline.pause(now.until(self.next_check))), if is_asking || !stream.messages.in_flight.is_empty() => {
                    // `pipeline.pause` also ends when the next batch may be sent, which can be long before the deadlines are due for a
                    // check.
                    if Instant::now() < self.next_check {
                        continue;
                    }
                    self.check_deadlines(Some(stream));
                    if stream.messages.in_flight.values().any(|message| message.is_overdue(&waiting, self.answer_timeout())) {
                        crate::sometimes!("a node does not answer a client in time");
                        self.answer_timeout = (self.answer_timeout * 2).min(ANSWER_TIMEOUT_MAX);
                        return Err(TryNextNode);
                    }
                }
                // A client may use thousands of shards, so their idle streams close.
                () = runtime::sleep(IDLE_STREAM_TIMEOUT), if self.nodes.group != 0 && stream.messages.in_flight.is_empty() => return Ok(()),
            }
        }
    }

    /// Whether one more message fits into the session's window.
    fn window_has_room(&self) -> bool {
        self.in_flight.next() - self.in_flight.lowest() + MESSAGE_COMMANDS_MAX as u64 <= u64::from(u16::MAX)
    }

    /// Sends queued commands. If the first queued command needs a session and no session is open, opens a session instead.
    fn send(&mut self, stream: &mut Stream) {
        assert!(!stream.failed, "no new command overtakes one that must be sent again");
        let Some(numbering) = self.waiting.peek(|command| command.numbering) else { return };
        if numbering == Numbering::Own && self.session.is_none() {
            return self.open_session(stream);
        }
        let mut commands =
            self.waiting.take(MESSAGE_BYTES_MAX, MESSAGE_COMMANDS_MAX.min(self.back_off.message_commands()));
        // If no session is open, stop before the first command that needs a session.
        if self.session.is_none()
            && let Some(first) = commands.iter().position(|command| command.numbering == Numbering::Own)
        {
            self.waiting.put_back(commands.split_off(first));
        }
        // A command that needs a later version of the service waits until that is known to be in force.
        self.hold_back_newer(stream, &mut commands);
        // `peek` saw the first queued command, but this command may have expired since then. So read the kind from the commands that `take`
        // has returned.
        let Some(kind) = commands.first().map(|command| command.kind) else { return };
        // Number the commands, and keep each until it has an outcome.
        let time = timeout_for(&commands, self.answer_timeout());
        let mut batch = BytesMut::with_capacity(commands.iter().map(Command::bytes).sum());
        let lowest = self.in_flight.lowest();
        let mut slots = Vec::new();
        for mut command in commands {
            let (number, note) = match command.numbering {
                Numbering::None => (Number::NONE, None),
                Numbering::Given(number, note) => (number, note),
                Numbering::Own => {
                    let session = self.session.expect("commands that need a session wait until it is open");
                    (number(session, self.in_flight.next(), lowest), None)
                }
            };
            command.content.push(&mut batch, number, note);
            if let Some(span) = &mut command.span {
                span.begin(number);
            }
            if command.numbering == Numbering::Own {
                Slot::push_own(&mut slots, self.in_flight.push(command));
            } else {
                slots.push(Slot::Other(command));
            }
        }
        stream.send(kind, batch, slots, time, false);
    }

    fn open_session(&self, stream: &mut Stream) {
        let opening = Opening { name: String::new(), expiry_ms: millis(self.expiry), order: Order::Ordered };
        let mut batch = BytesMut::new();
        push_record(&mut batch, Number::NONE, &Bincode::encode(&opening).expect("an opening is plain data"));
        stream.send(ProposalKind::Openings, batch, Vec::new(), self.answer_timeout(), true);
    }

    /// Handles the answer to a message.
    fn take_reply(&mut self, stream: &mut Stream, reply: ProposeReply) {
        let Some(message) = stream.messages.in_flight.remove(&reply.id) else { return };
        if message.sent.until(Instant::now()) < ANSWER_TIMEOUT / 2 {
            self.answer_timeout = ANSWER_TIMEOUT;
        }
        if message.opens {
            return self.take_session(stream, reply.outcome);
        }
        // The answer has the outcomes in the order of the commands. Each is final, or makes its command go again.
        let mut pieces = Pieces::new(reply.outcome, message.slots.iter().map(Slot::count).sum());
        let commands = message.slots.iter().map(Slot::callers).sum();
        let mut finished = Vec::with_capacity(commands);
        let was_put_off = std::mem::take(&mut stream.is_put_off);
        for slot in message.slots {
            match slot {
                Slot::Own(range) => finished.extend(range.filter_map(|sequence| {
                    self.finish_own(stream, sequence, take_delivery(&mut pieces), message.sent)
                })),
                Slot::Other(command) => {
                    let delivery = match (command.kind, command.content.count()) {
                        (ProposalKind::Commands, 1) => take_delivery(&mut pieces),
                        (_, count) => Delivery::Outcome(pieces.take(count)),
                    };
                    finished.extend(self.finish_other(stream, command, delivery, message.sent));
                }
            }
        }
        self.back_off.note(Answer {
            sent: message.sent,
            commands,
            answered: finished.len(),
            is_put_off: stream.is_put_off,
        });
        stream.is_put_off |= was_put_off;
        self.waiting.deliver(finished);
    }

    /// Handles the answer to [`CommandSender::open_session`].
    fn take_session(&mut self, stream: &mut Stream, outcome: Outcome) {
        if let Outcome::NotCommitted(refusal @ Refusal { retry: false, .. }) = &outcome {
            return self.refuse_waiting(&Outcome::NotCommitted(refusal.within("cannot open a session")));
        }
        match opened(outcome) {
            Some(Opened::Session(session)) => {
                // The client has sent no command in the new session yet. All commands of the old session have their outcome, or are
                // back in the queue.
                (self.session, self.in_flight, self.used_up) = (Some(session), InFlight::before(1), 0);
            }
            Some(Opened::Full) => self.refuse_waiting(&not_committed(format!(
                "{CLIENTS_MAX} clients have a session, and no more can open one: use one client per process, or a shorter \
                 `session_expiry`"
            ))),
            Some(Opened::Gone) | None => stream.failed = true,
        }
    }

    /// Refuses all queued commands that need a session, because the cluster opens none. These commands were never sent.
    fn refuse_waiting(&mut self, refusal: &Outcome) {
        let waiting = self.waiting.take(usize::MAX, usize::MAX);
        let (refused, others): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|command| command.numbering == Numbering::Own);
        self.waiting.put_back(others);
        for command in refused {
            command.finish(&self.waiting, refusal.clone());
        }
    }

    /// Returns the outcome for the caller, unless the command must be sent again or its answer is delayed.
    fn finish_own(
        &mut self,
        stream: &mut Stream,
        sequence: u64,
        delivery: Delivery,
        sent: Instant,
    ) -> Option<(CallerId, Delivery)> {
        match delivery {
            Delivery::Outcome(Outcome::NotCommitted(refusal @ Refusal { retry: true, .. })) => {
                stream.is_put_off |= refusal.code == Code::Overloaded;
                if let Some(command) = self.in_flight.get_mut(sequence) {
                    command.note_refusal(&refusal);
                }
            }
            Delivery::Outcome(Outcome::Unknown { .. }) => {
                if let Some(command) = self.in_flight.get_mut(sequence) {
                    command.in_doubt = true;
                }
            }
            Delivery::Outcome(Outcome::Expired) => self.lost_session = true,
            delivery => {
                let command = self.in_flight.remove(sequence)?;
                if command.in_doubt {
                    self.used_up = self.used_up.max(sequence);
                }
                return self.penalty.finish(&self.waiting, command, delivery, sent);
            }
        }
        stream.failed = true;
        None
    }

    /// Returns the outcome for the caller, unless the command must be sent again or its answer is delayed.
    fn finish_other(
        &mut self,
        stream: &mut Stream,
        mut command: Command,
        delivery: Delivery,
        sent: Instant,
    ) -> Option<(CallerId, Delivery)> {
        let again = match &delivery {
            Delivery::Outcome(Outcome::NotCommitted(refusal @ Refusal { retry: true, .. })) => {
                stream.is_put_off |= refusal.code == Code::Overloaded;
                stream.failed |= stream.is_put_off;
                command.note_refusal(refusal);
                true
            }
            Delivery::Outcome(Outcome::Unknown { .. }) if command.is_repeatable() => {
                command.in_doubt = true;
                true
            }
            _ => false,
        };
        if !again || self.waiting.is_forgotten(&command) {
            return self.penalty.finish(&self.waiting, command, delivery, sent);
        }
        stream.failed = true;
        stream.again.push(command);
        None
    }
}

/// The runtime may drop the task at any await, with commands in flight.
impl Drop for CommandSender {
    fn drop(&mut self) {
        self.waiting.end_sent();
    }
}

impl Stream {
    async fn open(nodes: &Nodes, endpoint: &Arc<dyn Endpoint>) -> TransportResult<Stream> {
        let open =
            ProposeOpen { cluster: nodes.cluster, group: nodes.group, forwarded: false, incarnation: 0 };
        let messages = RequestStream::open(open_timeout::LONGEST, |requests| {
            Box::pin(nodes.open_timeout.limit(nodes.checked(&**endpoint, endpoint.propose(open, requests))))
        })
        .await?;
        Ok(Stream {
            messages,
            failed: false,
            is_put_off: false,
            again: Vec::new(),
            version: KnownVersion::new(endpoint.clone()),
        })
    }

    fn send(
        &mut self,
        kind: ProposalKind,
        batch: BytesMut,
        slots: Vec<Slot>,
        answer_timeout: Duration,
        opens: bool,
    ) {
        let count = if opens { 1 } else { slots.iter().map(Slot::count).sum() };
        let weight = pipeline::weight(batch.len(), count as usize);
        let is_divisible = !slots.iter().any(Slot::is_plain_batch);
        self.messages.send(Message { slots, sent: Instant::now(), weight, opens }, |id, _| ProposeRequest {
            id,
            kind,
            timeout_ms: millis(answer_timeout),
            codec: Bincode::ID,
            count,
            batch: batch.freeze(),
            is_divisible,
        });
    }
}

/// Takes the outcome of the next command.
fn take_delivery(pieces: &mut Pieces) -> Delivery {
    let short = pieces
        .take_reply(SHORT_REPLY_BYTES_MAX, |index, reply| Delivery::Short(index, SmallVec::from(reply)));
    short.unwrap_or_else(|| Delivery::Outcome(pieces.take(1)))
}

/// The result of opening a session. `None` if the result is unknown.
fn opened(outcome: Outcome) -> Option<Opened> {
    let Outcome::Committed { replies, .. } = outcome else { return None };
    read_opened(replies)
}
