//! A client's commands.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use crate::client::queue::{Queued, too_late};
use crate::client::ticket::Responder;
use crate::format::record::{Number, RECORD_HEADER_BYTES, push_record};
use crate::monitoring::spans::ProposeSpan;
use crate::planted::{self, Bug};
use crate::ports::runtime::Instant;
use crate::ports::transport::outcome::{not_committed, unknown};
use crate::ports::transport::{Outcome, ProposalKind};

/// Says who chooses the sequence number of a command: the client, the caller, or nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Numbering {
    /// The command has no sequence number. The client may send the command again only if the log certainly does not hold the command.
    None,
    /// When the client sends the command, the client chooses the next sequence number of its own session.
    Own,
    /// The caller has chosen the number.
    Given(Number),
}

/// One command, one request to open a session, or a batch of commands without sequence numbers.
#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) kind: ProposalKind,
    pub(crate) numbering: Numbering,
    pub(crate) content: Content,
    pub(crate) deadline: Instant,
    pub(crate) done: Responder,
    /// Whether an earlier attempt may have put the command into the log.
    pub(crate) in_doubt: bool,
    /// The reason why the client's last attempt to reach a node failed.
    pub(crate) failure: Option<Arc<str>>,
    pub(crate) span: Option<Box<ProposeSpan>>,
}

impl Command {
    /// Wakes the caller if the command's deadline has passed.
    pub(crate) fn wake_if_late(&self, now: Instant) {
        if self.deadline <= now {
            self.done.wake();
        }
    }

    /// Whether it is safe to send the command again, even if the log already holds it.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.kind == ProposalKind::Openings
            || self.numbering != Numbering::None
            || planted::is(Bug::SendPlainAgain)
    }

    /// Sends the outcome to the caller.
    pub(crate) fn finish(self, outcome: Outcome) {
        let outcome = match outcome {
            // This attempt certainly failed. But an earlier attempt may have put the command into the log, so the outcome is unknown.
            Outcome::NotCommitted { reason, .. } if self.in_doubt => unknown(reason),
            outcome => outcome,
        };
        self.done.finish(outcome);
    }
}

/// The records of a [`Command`].
#[derive(Debug)]
pub(crate) enum Content {
    /// The payload of one record.
    One(Vec<u8>),
    /// A batch of records without sequence numbers, and the count of its records.
    Batch(Vec<u8>, u32),
}

impl Content {
    /// Number of records.
    pub(crate) fn count(&self) -> u32 {
        match self {
            Content::One(_) => 1,
            Content::Batch(_, count) => *count,
        }
    }

    /// Appends the records to a batch. If the content is a single record, `number` becomes the identity of this record in its session.
    pub(crate) fn push(&self, batch: &mut BytesMut, number: Number) {
        match self {
            Content::One(payload) => push_record(batch, number, payload),
            Content::Batch(records, _) => batch.extend_from_slice(records),
        }
    }
}

impl Queued for Command {
    const FULL: &str = "this client has more commands waiting than it accepts; try again later";

    fn bytes(&self) -> usize {
        match &self.content {
            Content::One(payload) => RECORD_HEADER_BYTES + payload.len(),
            Content::Batch(records, _) => records.len(),
        }
    }

    fn deadline(&self) -> Instant {
        self.deadline
    }

    fn can_batch_with(&self, first: &Self) -> bool {
        self.kind == first.kind
    }

    fn take_out(&self) -> bool {
        self.done.begin_sending()
    }

    fn put_back(&self) {
        if !self.in_doubt {
            self.done.wait_again();
        }
    }

    fn refuse(self, reason: &str) {
        self.finish(not_committed(reason));
    }

    fn deny(self, reason: &str) {
        self.done.deny();
        self.refuse(reason);
    }

    fn expire(self) {
        let outcome = match &self.failure {
            Some(reason) => not_committed(format!("no node took the command before its deadline: {reason}")),
            None => too_late(),
        };
        self.finish(outcome);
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
    let longest = commands.iter().map(|command| now.until(command.deadline)).max().unwrap_or_default();
    if commands.iter().all(Command::is_repeatable) { longest.min(answer_timeout) } else { longest }
}

#[cfg(all(test, not(madsim)))]
pub(super) mod tests {
    use std::task::{Context, Poll, Waker};
    use std::time::Duration;

    use super::*;
    use crate::client::queue::Queue;
    use crate::client::ticket::Ticket;

    fn poll(ticket: &Ticket) -> Poll<Outcome> {
        ticket.poll_outcome(&mut Context::from_waker(Waker::noop()))
    }

    fn command(kind: ProposalKind, numbering: Numbering, timeout: Duration) -> (Command, Ticket) {
        let (outcome, done) = Ticket::new();
        let command = Command {
            kind,
            numbering,
            content: Content::One(b"payload".to_vec()),
            deadline: Instant::now() + timeout,
            done,
            in_doubt: false,
            failure: None,
            span: None,
        };
        (command, outcome)
    }

    /// A command of the client's own session. Nobody waits for its outcome.
    pub(in crate::client) fn own(byte: u8) -> Command {
        let (mut command, _) = command(ProposalKind::Commands, Numbering::Own, MINUTE);
        command.content = Content::One(vec![byte]);
        command
    }

    const MINUTE: Duration = Duration::from_secs(60);

    /// Regression test for this bug: the first queued command had just expired, and the next item was a request to open a session. The
    /// client then sent this request as an ordinary command.
    #[test]
    fn an_expired_command_does_not_decide_the_kind_of_the_batch() {
        let waiting = Queue::default();
        let (late, at_late) = command(ProposalKind::Commands, Numbering::Own, Duration::ZERO);
        let (opening, _at_opening) = command(ProposalKind::Openings, Numbering::None, MINUTE);
        waiting.push(late);
        waiting.push(opening);
        let taken = waiting.take(1 << 20, 100);
        assert_eq!(taken.len(), 1);
        assert_eq!(taken[0].kind, ProposalKind::Openings);
        assert!(matches!(poll(&at_late), Poll::Ready(Outcome::NotCommitted { .. })));
    }

    #[test]
    fn a_command_abandoned_in_the_queue_is_never_sent() {
        let waiting = Queue::default();
        let (command, ticket) = command(ProposalKind::Commands, Numbering::Own, MINUTE);
        waiting.push(command);
        assert!(ticket.abandon());
        assert!(waiting.take(1 << 20, 100).is_empty());
        assert!(ticket.abandon(), "the result stays certain");
    }

    #[test]
    fn a_sent_command_can_be_abandoned_only_after_a_refusal() {
        let waiting = Queue::default();
        let (command, ticket) = command(ProposalKind::Commands, Numbering::Own, MINUTE);
        waiting.push(command);
        let taken = waiting.take(1 << 20, 100);
        assert!(!ticket.abandon());
        waiting.put_back(taken);
        assert!(ticket.abandon());
        assert!(waiting.take(1 << 20, 100).is_empty());
    }

    #[test]
    fn a_command_that_may_have_entered_stays_unknown() {
        let waiting = Queue::default();
        let (command, ticket) = command(ProposalKind::Commands, Numbering::Own, MINUTE);
        waiting.push(command);
        let mut taken = waiting.take(1 << 20, 100);
        taken[0].in_doubt = true;
        waiting.put_back(taken);
        assert!(!ticket.abandon());
        waiting.close("gone");
        assert!(matches!(poll(&ticket), Poll::Ready(Outcome::Unknown { .. })));
    }

    #[test]
    fn commands_put_back_go_first_and_kinds_do_not_mix() {
        let waiting = Queue::default();
        let mut receivers = Vec::new();
        let mut push = |kind, numbering| {
            let (command, outcome) = command(kind, numbering, MINUTE);
            waiting.push(command);
            receivers.push(outcome);
        };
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
        let (first, at_first) = command(ProposalKind::Commands, Numbering::Own, MINUTE);
        waiting.push(first);
        let (second, at_second) = command(ProposalKind::Commands, Numbering::Own, MINUTE);
        waiting.push(second);
        let taken = waiting.take(40, 1);
        waiting.close("gone");
        assert!(matches!(poll(&at_second), Poll::Ready(Outcome::NotCommitted { .. })));
        waiting.put_back(taken);
        assert!(matches!(poll(&at_first), Poll::Ready(Outcome::NotCommitted { .. })));
    }
}
