//! Proposes many commands at once, to write a log fast.

use bytes::BufMut;

use super::callers::Delivery;
use super::command::{Command, Content, Numbering};
use super::outcomes::decode_reply;
use super::payload::Payload;
use super::switch::Turn;
use super::ticket::Ticket;
use super::unencodable;
use super::{Client, Committed, refused};
use crate::error::ProposeError;
use crate::format::codec::Encoding;
use crate::format::record::{PAYLOAD_BYTES_MAX, push_plain_record};
use crate::ports::limits::BATCH_BYTES_MAX;
use crate::ports::limits::REQUEST_RECORDS_MAX;
use crate::ports::queue::Queue;
use crate::ports::runtime::Instant;
use crate::ports::transport::Outcome;
use crate::ports::transport::outcome::Pieces;
use crate::ports::transport::refusal::Code;
use crate::service::Service;
use crate::service::encoding::Values;

/// Maximum memory that a batch reserves in advance, in bytes.
const RESERVED_BYTES_MAX: usize = 256 << 10;

impl<S: Service> Client<S> {
    /// Proposes many commands, in this order, and waits until the outcome of each is known. Returns the outcomes in the same order.
    ///
    /// With a [`Client::without_session`] handle, the client sends all commands in one message, and they form one log entry. This is
    /// no transaction: the leader may refuse single commands, for example a command that needs a newer version. The accepted commands are
    /// committed together or not at all. One message for all commands is the fastest way to write a log.
    ///
    /// With any other handle, each command belongs to the session and follows the rules of [`Client::propose`]. The client puts as many
    /// commands into one message as fit. In the log, other commands of this client may stand between the commands of this call. If the
    /// client's queue becomes full, the client refuses only the commands that do not fit into the queue.
    ///
    /// If you drop the future, the commands may still take effect.
    ///
    /// # Errors
    /// [`ProposeError::NotCommitted`] if one of the commands cannot be encoded or is too large. With a [`Client::without_session`] handle,
    /// the call also returns this error for more than 65,536 commands, or for more than 32 MiB in total. In all these cases, none of the
    /// commands was sent. All other errors are in the returned list, each in the place of its command. They are the same errors that
    /// [`Client::propose`] returns.
    pub async fn propose_all(&self, proposals: &[S::Proposal]) -> Result<Outcomes<S>, ProposeError> {
        let _calling = self.accept(false).await?;
        let deadline = Instant::now() + self.timeout;
        if proposals.is_empty() {
            return Ok(Vec::new());
        }
        if self.numbering != Numbering::None {
            return self.propose_each(proposals, deadline).await;
        }
        self.propose_batch(proposals, deadline).await
    }

    /// Like [`Client::propose_all`] in a session. A command that cannot be encoded fails alone, and the future can be sent
    /// to another thread even if the commands cannot be shared.
    #[doc(hidden)]
    pub async fn propose_owned(&self, proposals: Vec<S::Proposal>) -> Outcomes<S> {
        let _calling = match self.accept(false).await {
            Ok(calling) => calling,
            Err(error) => return proposals.iter().map(|_| Err(error.clone())).collect(),
        };
        let deadline = Instant::now() + self.timeout;
        let (encoding, turn) = self.turn::<S>().await;
        let payloads = proposals.into_iter().map(|proposal| Payload::of::<S>(encoding, &proposal)).collect();
        self.send_each(payloads, turn, deadline).await
    }

    /// Queues the commands that could be encoded, ends the caller's `turn`, and waits for all outcomes.
    pub(super) async fn send_each(
        &self,
        payloads: Vec<Result<Payload, ProposeError>>,
        turn: Turn<'_>,
        deadline: Instant,
    ) -> Outcomes<S> {
        let send = |payload| self.send(self.numbering, Content::One(payload), deadline, None);
        let tickets: Vec<_> = payloads.into_iter().map(|payload| payload.map(send)).collect();
        drop(turn);
        let mut outcomes = Vec::with_capacity(tickets.len());
        for ticket in tickets {
            outcomes.push(match ticket {
                Ok(mut ticket) => self.read_outcome(ticket.outcome(deadline).await, &ticket),
                Err(error) => Err(error),
            });
        }
        outcomes
    }

    async fn propose_batch(
        &self,
        proposals: &[S::Proposal],
        deadline: Instant,
    ) -> Result<Outcomes<S>, ProposeError> {
        let encoding = self.encoding_of::<S>().await;
        // A batch that needs too new a version is refused as a whole. It is then sent again without the commands that need it.
        let mut refusals: Vec<(u32, String)> = Vec::new();
        let outcomes = loop {
            let too_new = refusals.last().map_or(u32::MAX, |(version, _)| *version);
            let batch = encode_batch::<S>(encoding, proposals, too_new)?;
            let count = batch.count();
            let version = batch.version();
            if count == 0 {
                break Vec::new();
            }
            let mut pending = self.send(Numbering::None, batch, deadline, None);
            break match pending.outcome(deadline).await {
                Delivery::Outcome(Outcome::NotCommitted(refusal))
                    if version > 1 && refusal.code == Code::VersionNotInForce =>
                {
                    refusals.push((version, refusal.reason));
                    continue;
                }
                Delivery::Outcome(outcome) => {
                    self.read_outcomes(Pieces::new(outcome, count), count, &pending)
                }
                Delivery::UnknownForGood(refusal) => (0..count)
                    .map(|_| self.read_outcome(Delivery::UnknownForGood(refusal.clone()), &pending))
                    .collect(),
                // Only a batch of one command gets a short reply.
                short @ Delivery::Short(..) => vec![self.read_outcome(short, &pending)],
            };
        };
        if refusals.is_empty() {
            return Ok(outcomes);
        }
        let mut sent = outcomes.into_iter();
        let outcome_of = |proposal| {
            let needed = Values::<S>::unstated_version(proposal);
            match refusals.iter().find(|(version, _)| *version == needed) {
                Some((_, reason)) => Some(Err(refused(reason.clone()))),
                None => sent.next(),
            }
        };
        Ok(proposals.iter().filter_map(outcome_of).collect())
    }

    fn read_outcomes(&self, mut pieces: Pieces, count: u32, ticket: &Ticket<&Queue<Command>>) -> Outcomes<S> {
        let mut highest = 0;
        let read = |_| {
            let decoded = pieces.take_reply(usize::MAX, |index, reply| {
                highest = highest.max(index);
                decode_reply::<S>(index, reply)
            });
            decoded.unwrap_or_else(|| self.read_outcome(Delivery::Outcome(pieces.take(1)), ticket))
        };
        let outcomes = (0..count).map(read).collect();
        self.observe(highest);
        outcomes
    }

    async fn propose_each(
        &self,
        proposals: &[S::Proposal],
        deadline: Instant,
    ) -> Result<Outcomes<S>, ProposeError> {
        let (encoding, turn) = self.turn::<S>().await;
        let encode = |proposal| Payload::of::<S>(encoding, proposal);
        let payloads = proposals.iter().map(encode).collect::<Result<Vec<_>, _>>()?;
        let send = |payload| self.send(self.numbering, Content::One(payload), deadline, None);
        let mut pending: Vec<_> = payloads.into_iter().map(send).collect();
        drop(turn);
        let mut outcomes = Vec::with_capacity(pending.len());
        for command in &mut pending {
            outcomes.push(self.read_outcome(command.outcome(deadline).await, command));
        }
        Ok(outcomes)
    }
}

/// The outcomes of several commands, in their order.
pub(super) type Outcomes<S> = Vec<Result<Committed<<S as Service>::Reply>, ProposeError>>;

/// Encodes the commands that need a version below `too_new`, as a batch of records without sequence numbers.
fn encode_batch<S: Service>(
    encoding: Encoding,
    proposals: &[S::Proposal],
    too_new: u32,
) -> Result<Content, ProposeError> {
    if proposals.len() > REQUEST_RECORDS_MAX as usize {
        let count = proposals.len();
        return Err(refused(format!(
            "{count} commands are too many: propose at most {REQUEST_RECORDS_MAX} at once"
        )));
    }
    let mut batch = Vec::new();
    let mut count = 0;
    let mut version = 1;
    for proposal in proposals {
        let needed = Values::<S>::unstated_version(proposal);
        if needed >= too_new {
            continue;
        }
        version = version.max(needed);
        count += 1;
        if count == 2 {
            // The commands of one call usually have similar sizes. This guess saves the copies of a growing buffer.
            batch.reserve(batch.len().saturating_mul(proposals.len()).min(RESERVED_BYTES_MAX));
        }
        let bytes = push_plain_record(&mut batch, |out| {
            Values::<S>::write_proposal(encoding, proposal, out.writer())
        })
        .map_err(|error| unencodable(error.within("a command cannot be encoded")))?;
        if bytes > PAYLOAD_BYTES_MAX {
            return Err(refused(format!(
                "a command has {bytes} bytes, at most {PAYLOAD_BYTES_MAX} are allowed"
            )));
        }
        if batch.len() > BATCH_BYTES_MAX {
            return Err(refused(format!(
                "the commands have more than {BATCH_BYTES_MAX} bytes together: propose fewer at once"
            )));
        }
    }
    Ok(Content::Batch { records: batch, count, version })
}
