//! A client's commands.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use crate::client::callers::{CallerId, Callers, Delivery};
use crate::client::payload::Payload;
use crate::format::note::Note;
use crate::format::record::{Number, RECORD_HEADER_BYTES, RecordRef};
use crate::monitoring::spans::ProposeSpan;
use crate::planted::{self, Bug};
use crate::ports::queue::{Queue, Queued, too_late};
use crate::ports::runtime::Instant;
use crate::ports::transport::outcome::{not_committed, unknown};
use crate::ports::transport::refusal::{Code, Refusal};
use crate::ports::transport::{Outcome, ProposalKind};

/// Says who chooses the sequence number of a command: the client, the caller, or nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Numbering {
    /// The command has no sequence number. The client may send the command again only if the log certainly does not hold the command.
    None,
    /// When the client sends the command, the client chooses the next sequence number of its own session.
    Own,
    /// The caller has chosen the number, and the note.
    Given(Number, Option<Note>),
}

impl Numbering {
    /// Whether it is safe to send a proposal of this kind again, even if the log already holds it.
    pub(super) fn is_repeatable(self, kind: ProposalKind) -> bool {
        kind == ProposalKind::Openings || self != Numbering::None || planted::is(Bug::SendPlainAgain)
    }
}

/// One command, one request to open a session, or a batch of commands.
///
/// Each command must end with [`Command::finish`] or [`Command::into_delivery`]. Only the end of the sending task may drop commands.
#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) kind: ProposalKind,
    pub(crate) numbering: Numbering,
    pub(crate) content: Content,
    pub(crate) deadline: Instant,
    pub(crate) caller: CallerId,
    /// Whether an earlier attempt may have put the command into the log.
    pub(crate) in_doubt: bool,
    /// Whether the command was already queued when the client last asked for the version in force.
    pub(crate) precedes_question: bool,
    /// The reason why the client's last attempt failed.
    pub(crate) failure: Option<Arc<Refusal>>,
    pub(crate) span: Option<Box<ProposeSpan>>,
}

impl Command {
    /// Whether it is safe to send the command again, even if the log already holds it.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.numbering.is_repeatable(self.kind)
    }

    /// Keeps the reason of a refusal that may outlast the deadline, so that the caller learns it then.
    pub(crate) fn note_refusal(&mut self, refusal: &Refusal) {
        if matches!(refusal.code, Code::Drained | Code::NoKeysYet | Code::Slowed | Code::Overloaded) {
            self.failure = Some(Arc::new(refusal.clone()));
        }
    }

    /// Keeps the reason why a node could not be asked. A group's first key waits for just such a node, so the
    /// leader's refusal of that key says more, and stays.
    pub(crate) fn note_failure(&mut self, failure: &Arc<Refusal>) {
        if self.failure.as_ref().is_none_or(|known| known.code != Code::NoKeysYet) {
            self.failure = Some(failure.clone());
        }
    }

    /// Sends the outcome to the caller.
    pub(crate) fn finish(self, queue: &Queue<Command>, outcome: Outcome) {
        queue.deliver([self.into_delivery(Delivery::Outcome(outcome))]);
    }

    /// Ends the command. Pass the result to [`Queue::deliver`].
    #[must_use]
    pub(super) fn into_delivery(self, delivery: Delivery) -> (CallerId, Delivery) {
        match delivery {
            // This attempt certainly failed. But an earlier attempt may have put the command into the log, so the outcome is unknown.
            Delivery::Outcome(Outcome::NotCommitted(refusal)) if self.in_doubt => match refusal.may_pass() {
                true => (self.caller, Delivery::Outcome(unknown(refusal.reason))),
                false => (self.caller, Delivery::UnknownForGood(refusal)),
            },
            delivery => (self.caller, delivery),
        }
    }
}

/// The records of a [`Command`].
#[derive(Debug)]
pub(crate) enum Content {
    /// The payload of one record.
    One(Payload),
    /// A batch of records. They have no numbers, or those of one [key](super::keyed_batch).
    Batch { records: Vec<u8>, count: u32, version: u32 },
}

impl Content {
    /// Number of records.
    pub(crate) fn count(&self) -> u32 {
        match self {
            Content::One(_) => 1,
            Content::Batch { count, .. } => *count,
        }
    }

    /// The version of the service that must be in force before the records are sent.
    pub(crate) fn version(&self) -> u32 {
        match self {
            Content::One(payload) => payload.version,
            Content::Batch { version, .. } => *version,
        }
    }

    /// Length of the records in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Content::One(payload) => RECORD_HEADER_BYTES + payload.as_slice().len(),
            Content::Batch { records, .. } => records.len(),
        }
    }

    /// Appends the records to a batch. If the content is a single record, `number` becomes the identity of this record in its session.
    #[inline]
    pub(crate) fn push(&self, batch: &mut BytesMut, number: Number, note: Option<Note>) {
        match self {
            Content::One(payload) => {
                RecordRef { number, note: note.map(Note::encode).as_ref(), payload: payload.as_slice() }
                    .push_to(batch);
            }
            Content::Batch { records, .. } => batch.extend_from_slice(records),
        }
    }
}

impl Queued for Command {
    type Callers = Callers;

    const FULL: &str = "this client has more commands waiting than it accepts; try again later";

    fn bytes(&self) -> usize {
        self.content.bytes()
    }

    fn deadline(&self) -> Instant {
        self.deadline
    }

    fn can_batch_with(&self, first: &Self) -> bool {
        self.kind == first.kind
    }

    fn take_out(&self, callers: &mut Callers) -> bool {
        callers.begin_sending(self.caller)
    }

    fn put_back(&self, callers: &mut Callers) {
        if !self.in_doubt {
            callers.wait_again(self.caller);
        }
    }

    fn refuse(self, queue: &Queue<Self>, reason: &str) {
        self.finish(queue, not_committed(reason));
    }

    fn deny(self, queue: &Queue<Self>, reason: &str) {
        queue.with_callers(|callers| callers.deny(self.caller));
        self.refuse(queue, reason);
    }

    fn expire(self, queue: &Queue<Self>) {
        let outcome = match &self.failure {
            Some(failure) => {
                Outcome::NotCommitted(failure.within("no node took the command before its deadline"))
            }
            None => too_late(),
        };
        self.finish(queue, outcome);
    }
}

/// The identity of a command in its session. `lowest` is the lowest sequence number in flight.
pub(super) fn number(session: u64, sequence: u64, lowest: u64) -> Number {
    let window = u16::try_from(sequence - lowest).expect("the commands in flight fit into the window");
    Number { session, sequence, window }
}

/// Timeout for a message with these commands: the time until the latest of their deadlines. With a shorter timeout, the node could refuse
/// commands whose callers still wait. If all commands can be sent again, the timeout is at most `answer_timeout`.
pub(super) fn timeout_for(commands: &[Command], answer_timeout: Duration) -> Duration {
    let now = Instant::now();
    let longest = now.until(commands.iter().map(|command| command.deadline).max().unwrap_or(now));
    if commands.iter().all(Command::is_repeatable) { longest.min(answer_timeout) } else { longest }
}

#[cfg(all(test, not(madsim)))]
pub(super) mod tests {
    use std::ops::Deref;
    use std::task::{Context, Poll, Waker};
    use std::time::Duration;

    use super::*;
    use crate::client::ticket::Ticket;

    const MINUTE: Duration = Duration::from_secs(60);

    /// The outcome, if it has arrived.
    pub(in crate::client) fn poll(
        ticket: &mut Ticket<impl Deref<Target = Queue<Command>>>,
    ) -> Option<Outcome> {
        match ticket.poll_outcome(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Delivery::Outcome(outcome)) => Some(outcome),
            Poll::Ready(short) => panic!("no test here delivers {short:?}"),
            Poll::Pending => None,
        }
    }

    fn push(
        queue: &Queue<Command>,
        kind: ProposalKind,
        numbering: Numbering,
        timeout: Duration,
    ) -> Ticket<&Queue<Command>> {
        let content = Content::One(Payload::encode(b"payload").unwrap());
        Ticket::issue(queue, (kind, numbering), content, Instant::now() + timeout, None)
    }

    /// Queues a command of the client's own session.
    pub(in crate::client) fn push_own(queue: &Queue<Command>) -> Ticket<&Queue<Command>> {
        push(queue, ProposalKind::Commands, Numbering::Own, MINUTE)
    }

    /// A command of the client's own session. Nobody waits for its outcome.
    pub(in crate::client) fn own(byte: u8) -> Command {
        let queue = Queue::default();
        push_own(&queue);
        Command { content: Content::One(Payload::encode(&byte).unwrap()), ..queue.take(1 << 20, 1).remove(0) }
    }

    /// A request to open a session waits behind a command that has just expired. It must not leave as an ordinary command.
    #[test]
    fn an_expired_command_does_not_decide_the_kind_of_the_batch() {
        let waiting = Queue::default();
        let mut late = push(&waiting, ProposalKind::Commands, Numbering::Own, Duration::ZERO);
        let _opening = push(&waiting, ProposalKind::Openings, Numbering::None, MINUTE);
        let taken = waiting.take(1 << 20, 100);
        assert_eq!(taken.len(), 1);
        assert_eq!(taken[0].kind, ProposalKind::Openings);
        assert!(matches!(poll(&mut late), Some(Outcome::NotCommitted { .. })));
    }

    #[test]
    fn a_command_abandoned_in_the_queue_is_never_sent() {
        let waiting = Queue::default();
        let ticket = push_own(&waiting);
        assert!(ticket.abandon());
        assert!(waiting.take(1 << 20, 100).is_empty());
        assert!(ticket.abandon(), "the result stays certain");
    }

    #[test]
    fn a_sent_command_can_be_abandoned_only_after_a_refusal() {
        let waiting = Queue::default();
        let ticket = push_own(&waiting);
        let taken = waiting.take(1 << 20, 100);
        assert!(!ticket.abandon());
        waiting.put_back(taken);
        assert!(ticket.abandon());
        assert!(waiting.take(1 << 20, 100).is_empty());
    }

    #[test]
    fn a_command_that_may_have_entered_stays_unknown() {
        let waiting = Queue::default();
        let mut ticket = push_own(&waiting);
        let mut taken = waiting.take(1 << 20, 100);
        taken[0].in_doubt = true;
        waiting.put_back(taken);
        assert!(!ticket.abandon());
        waiting.close("gone");
        assert!(matches!(poll(&mut ticket), Some(Outcome::Unknown { .. })));
    }

    /// A caller that waits as long as the outcome may still come must not spin.
    #[test]
    fn a_refused_retry_and_a_second_call_are_unknown_for_good() {
        let waiting = Queue::default();
        let mut ticket = push_own(&waiting);
        let command = Command { in_doubt: true, ..waiting.take(1 << 20, 100).remove(0) };
        command.finish(&waiting, Outcome::NotCommitted(Refusal::permanent("needs version 2")));
        for _ in 0..2 {
            let delivery = ticket.poll_outcome(&mut Context::from_waker(Waker::noop()));
            assert!(matches!(delivery, Poll::Ready(Delivery::UnknownForGood(_))), "{delivery:?}");
        }
    }

    #[test]
    fn commands_put_back_go_first_and_kinds_do_not_mix() {
        let waiting = Queue::default();
        let push = |kind, numbering| drop(push(&waiting, kind, numbering, MINUTE));
        push(ProposalKind::Commands, Numbering::None);
        push(ProposalKind::Commands, Numbering::Own);
        push(ProposalKind::Openings, Numbering::None);
        let taken = waiting.take(1 << 20, 100);
        assert_eq!(taken.len(), 2);
        push(ProposalKind::Commands, Numbering::Own);
        waiting.put_back(taken);
        let again = waiting.take(1 << 20, 100);
        assert_eq!(
            again.iter().map(|command| command.numbering).collect::<Vec<_>>(),
            [Numbering::None, Numbering::Own]
        );
        assert_eq!(waiting.take(1 << 20, 100)[0].kind, ProposalKind::Openings);
        assert_eq!(waiting.take(1 << 20, 100).len(), 1);
    }

    #[test]
    fn a_closed_queue_refuses_all_commands() {
        let waiting = Queue::default();
        let (mut first, mut second) = (push_own(&waiting), push_own(&waiting));
        let taken = waiting.take(40, 1);
        waiting.close("gone");
        assert!(matches!(poll(&mut second), Some(Outcome::NotCommitted { .. })));
        waiting.put_back(taken);
        assert!(matches!(poll(&mut first), Some(Outcome::NotCommitted { .. })));
    }
}
