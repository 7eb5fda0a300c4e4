//! Decides which commands are sent again, and when.

use std::time::Duration;

use bytes::BytesMut;

use super::in_flight::InFlight;
use super::{CommandSender, MESSAGE_BYTES_MAX, Message, Slot, Stream, TICK};
use crate::client::callers::Callers;
use crate::client::command::{Command, number};
use crate::planted::{self, Bug};
use crate::ports::queue::{Queue, Queued};
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::outcome::unknown;
use crate::ports::transport::{Outcome, ProposalKind, Refusal};

/// Timeout for a node's answer to commands that can be sent again. The client doubles this time after each timeout, because the cluster may
/// be slow.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const ANSWER_TIMEOUT_MAX: Duration = Duration::from_secs(32);

/// Maximum number of gaps that dropped commands may leave between the sequence numbers. Beyond it, only the oldest commands are dropped.
const GAPS_MAX: usize = 16;

impl CommandSender {
    pub(super) fn answer_timeout(&self) -> Duration {
        let of_node =
            self.nodes.home.get().map_or(Duration::ZERO, |home| home.patience.stretch(ANSWER_TIMEOUT / 4));
        self.answer_timeout.max(of_node)
    }

    /// Takes back the commands that a busy leader has put off, and goes on after a pause. All messages must have their answers.
    pub(super) async fn back_off(&mut self, stream: &mut Stream) {
        crate::sometimes!("a client backs off from a busy leader");
        self.recover(stream);
        (stream.failed, stream.is_put_off) = (false, false);
        let until = Instant::now() + self.back_off.end_round();
        loop {
            self.check_deadlines(None);
            let left = Instant::now().until(until);
            if left.is_zero() {
                return self.send_again(stream);
            }
            runtime::sleep(left.min(TICK)).await;
        }
    }

    /// A busy leader should do no work for a caller who has left, or who will have left when the answer comes.
    pub(super) fn drop_vain(&self, now: Instant) {
        let Some(latency) = self.back_off.lasting_latency() else { return };
        let is_vain = |command: &Command, callers: &Callers| {
            command.deadline <= now + TICK + latency || !callers.has_ticket(command.caller)
        };
        for command in self.waiting.remove_if(is_vain) {
            command.finish(&self.waiting, Outcome::NotCommitted(Refusal::overloaded()));
        }
    }

    /// Sends the commands without an outcome again, in order and with their old numbers. This must happen before any new command is sent.
    pub(super) fn send_again(&mut self, stream: &mut Stream) {
        self.drop_abandoned();
        let Some(session) = self.session.filter(|_| !self.in_flight.is_empty()) else { return };
        crate::sometimes!("a client retries unanswered commands");
        let lowest = self.in_flight.lowest();
        let (mut batch, mut slots) = (BytesMut::new(), Vec::new());
        for (sequence, command) in self.in_flight.iter() {
            if !slots.is_empty() && batch.len() + command.bytes() > MESSAGE_BYTES_MAX {
                let (batch, slots) = (std::mem::take(&mut batch), std::mem::take(&mut slots));
                stream.send(ProposalKind::Commands, batch, slots, self.answer_timeout(), false);
            }
            command.content.push(&mut batch, number(session, sequence, lowest), None);
            Slot::push_own(&mut slots, sequence);
        }
        stream.send(ProposalKind::Commands, batch, slots, self.answer_timeout(), false);
    }

    /// Removes and returns the commands in flight, in order.
    pub(super) fn take_in_flight(&mut self) -> impl Iterator<Item = Command> + use<> {
        let none = InFlight::before(self.in_flight.next());
        std::mem::replace(&mut self.in_flight, none).into_commands()
    }

    /// Called when a stream ends or pauses. Some commands of the stream may have no outcome yet. The client sends each of them again, or returns an
    /// error to its caller.
    pub(super) fn recover(&mut self, stream: &mut Stream) {
        let mut again = std::mem::take(&mut stream.again);
        for slot in
            std::mem::take(&mut stream.messages.in_flight).into_values().flat_map(|message| message.slots)
        {
            match slot {
                Slot::Own(range) => {
                    for sequence in range {
                        if let Some(command) = self.in_flight.get_mut(sequence) {
                            command.in_doubt = !planted::is(Bug::ReuseNumbers);
                        }
                    }
                }
                Slot::Other(mut command) => {
                    command.in_doubt = true;
                    if command.is_repeatable() && !self.waiting.is_forgotten(&command) {
                        again.push(command);
                    } else {
                        crate::sometimes!("a stream breaks with a plain command in flight");
                        command.finish(
                            &self.waiting,
                            unknown("the connection to the leader broke while the command was in flight"),
                        );
                    }
                }
            }
        }
        if std::mem::take(&mut self.lost_session) {
            self.session = None;
            for command in self.take_in_flight() {
                if command.in_doubt {
                    crate::sometimes!("a session expires while an outcome is unknown");
                    command.finish(&self.waiting, Outcome::Expired);
                } else {
                    crate::sometimes!("a command moves from an expired session to a new one");
                    again.push(command);
                }
            }
        } else {
            let mut certain = Vec::new();
            let used_up = self.used_up;
            let is_certain = |sequence: u64, last: &Command| !last.in_doubt && sequence > used_up;
            while let Some(last) = self.in_flight.pop_last_if(is_certain) {
                crate::sometimes!("a client reuses an unused sequence number");
                certain.push(last);
            }
            again.extend(certain.into_iter().rev());
        }
        self.waiting.put_back(again);
    }

    /// Stops retrying commands whose deadline has passed and whose callers no longer wait. Otherwise, a command that can never succeed
    /// would block the client for ever. A late copy can take effect only before the session's next command, so the order is kept.
    pub(super) fn drop_abandoned(&mut self) {
        let now = Instant::now();
        let is_abandoned = |command: &Command| command.deadline <= now && self.waiting.is_forgotten(command);
        let all: Vec<_> =
            self.in_flight.iter().map(|(sequence, command)| (sequence, is_abandoned(command))).collect();
        let gaps = all.chunk_by(|a, b| a.1 == b.1).filter(|commands| commands[0].1);
        // Each gap between two commands costs a round trip. If there would be many gaps, retrying is cheaper.
        let count = match gaps.clone().count() {
            count @ ..=GAPS_MAX => count,
            _ => usize::from(all[0].1),
        };
        for &(sequence, _) in gaps.take(count).flatten() {
            if let Some(command) = self.in_flight.remove(sequence) {
                command.finish(&self.waiting, unknown("the caller no longer waits"));
            }
            self.used_up = self.used_up.max(sequence);
        }
    }
}

impl Message {
    /// Whether the answer is overdue. The answer is never overdue while a caller waits for a command that must not be sent again.
    pub(super) fn is_overdue(&self, waiting: &Queue<Command>, answer_timeout: Duration) -> bool {
        let repeatable = |slot: &Slot| match slot {
            Slot::Own(_) => true,
            Slot::Other(command) => command.is_repeatable() || waiting.is_forgotten(command),
        };
        self.slots.iter().all(repeatable) && self.sent.until(Instant::now()) > answer_timeout + TICK
    }
}
