//! Proposes many commands at once, to write a log fast.

use bytes::BufMut;

use super::callers::Delivery;
use super::command::{Command, Content, Numbering};
use super::outcomes::decode_reply;
use super::payload::Payload;
use super::ticket::Ticket;
use super::{Client, Committed, refused};
use crate::error::ProposeError;
use crate::format::codec::Encoding;
use crate::format::record::{PAYLOAD_BYTES_MAX, push_plain_record};
use crate::ports::limits::BATCH_BYTES_MAX;
use crate::ports::limits::REQUEST_RECORDS_MAX;
use crate::ports::queue::Queue;
use crate::ports::runtime::Instant;
use crate::ports::transport::outcome::Pieces;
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
    /// If you drop the future, the commands are not cancelled.
    ///
    /// # Errors
    /// [`ProposeError::NotCommitted`] if one of the commands cannot be encoded or is too large. With a [`Client::without_session`] handle,
    /// the call also returns this error for more than 65,536 commands, or for more than 32 MiB in total. In all these cases, none of the
    /// commands was sent. All other errors are in the returned list, each in the place of its command. They are the same errors that
    /// [`Client::propose`] returns.
    pub async fn propose_all(&self, proposals: &[S::Proposal]) -> Result<Outcomes<S>, ProposeError> {
        let _calling = self.core.calling();
        let deadline = Instant::now() + self.timeout;
        if proposals.is_empty() {
            return Ok(Vec::new());
        }
        if self.numbering != Numbering::None {
            return self.propose_each(proposals, deadline).await;
        }
        let encoding = self.encoding_of::<S>().await;
        let (batch, count) = encode_batch::<S>(encoding, proposals)?;
        let mut pending = self.send(Numbering::None, Content::Batch(batch, count), deadline, None);
        Ok(match pending.outcome(deadline).await {
            Delivery::Outcome(outcome) => self.read_outcomes(Pieces::new(outcome, count), count, &pending),
            Delivery::UnknownForGood(reason) => (0..count)
                .map(|_| self.read_outcome(Delivery::UnknownForGood(reason.clone()), &pending))
                .collect(),
            // Only a batch of one command gets a short reply.
            short @ Delivery::Short(..) => vec![self.read_outcome(short, &pending)],
        })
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
type Outcomes<S> = Vec<Result<Committed<<S as Service>::Reply>, ProposeError>>;

/// Encodes the commands as a batch of records without sequence numbers. Returns the batch and the count of its records.
fn encode_batch<S: Service>(
    encoding: Encoding,
    proposals: &[S::Proposal],
) -> Result<(Vec<u8>, u32), ProposeError> {
    let count = proposals.len();
    let too_many =
        || refused(format!("{count} commands are too many: propose at most {REQUEST_RECORDS_MAX} at once"));
    let count =
        u32::try_from(count).ok().filter(|count| *count <= REQUEST_RECORDS_MAX).ok_or_else(too_many)?;
    let mut batch = Vec::new();
    for (nth, proposal) in proposals.iter().enumerate() {
        if nth == 1 {
            // The commands of one call usually have similar sizes. This guess saves the copies of a growing buffer.
            batch.reserve(batch.len().saturating_mul(proposals.len()).min(RESERVED_BYTES_MAX));
        }
        let bytes = push_plain_record(&mut batch, |out| {
            Values::<S>::write_proposal(encoding, proposal, out.writer())
        })
        .map_err(|error| refused(format!("a command cannot be encoded: {error}")))?;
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
    Ok((batch, count))
}
