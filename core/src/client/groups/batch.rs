//! Splits a batch of commands by key, and sends each group its part in pieces that fit into the client's queue.

use futures_util::future::join_all;

use super::{GroupClient, Keyed, group_of_command};
use crate::client::payload::Payload;
use crate::client::{Client, Committed};
use crate::error::{Cause, ProposeError};
use crate::ports::runtime::Instant;
use crate::service::Service;

/// A piece ends with the command that reaches one of these limits.
const PIECE_COMMANDS: usize = 8 << 10;
const PIECE_BYTES: usize = 4 << 20;

type Outcome<S> = Result<Committed<<S as Service>::Reply>, ProposeError>;

impl<S: Service<Proposal: Keyed>> GroupClient<S> {
    /// Proposes any number of commands, each to the group of its key. Returns their outcomes in the order of `proposals`.
    ///
    /// Each command takes effect once, as with [`Client::propose`], and those of one key take effect in this order. This is no
    /// transaction: each outcome can be an error of [`Client::propose`], while later commands succeed.
    ///
    /// All groups work at the same time. Each gets its commands in pieces of 8,192 or about 4 MiB, and the timeout applies to each piece.
    /// If a group is unavailable or overloaded, its later pieces are not sent, and end with [`ProposeError::NotCommitted`]. If you drop
    /// the future, the pieces that were sent may still take effect.
    #[must_use = "each command can fail"]
    pub async fn propose_all(&self, proposals: &[S::Proposal]) -> Vec<Outcome<S>> {
        let count = self.count();
        let mut parts = vec![Vec::new(); count as usize];
        let mut numbers = Vec::with_capacity(proposals.len());
        for proposal in proposals {
            let number = group_of_command(proposal, count);
            numbers.push(number.inspect(|number| parts[*number as usize].push(proposal)));
        }
        // A group without commands gets no client, and sleeps on.
        let (mut used, mut sending) = (Vec::new(), Vec::new());
        for (number, part) in (0..).zip(&parts).filter(|(_, part)| !part.is_empty()) {
            used.push(number);
            sending.push(propose_in_pieces(self.group(number), part));
        }
        let mut outcomes: Vec<_> = join_all(sending).await.into_iter().map(Vec::into_iter).collect();
        let mut next = |number: u32| {
            outcomes[used.partition_point(|other| *other < number)]
                .next()
                .expect("each command has an outcome")
        };
        numbers.into_iter().map(|number| next(number?)).collect()
    }
}

async fn propose_in_pieces<S: Service>(client: Client<S>, proposals: &[&S::Proposal]) -> Vec<Outcome<S>> {
    let _calling = match client.accept(false).await {
        Ok(calling) => calling,
        Err(error) => return proposals.iter().map(|_| Err(error.clone())).collect(),
    };
    let mut outcomes = Vec::with_capacity(proposals.len());
    while outcomes.len() < proposals.len() {
        let (done, deadline) = (outcomes.len(), Instant::now() + client.timeout);
        let piece = &proposals[done..proposals.len().min(done + PIECE_COMMANDS)];
        let (encoding, turn) = client.turn::<S>().await;
        // Encode the whole piece first, so that it goes into few messages.
        let (mut payloads, mut bytes) = (Vec::with_capacity(piece.len()), 0);
        while payloads.len() < piece.len() && bytes < PIECE_BYTES {
            let payload = Payload::of::<S>(encoding, piece[payloads.len()]);
            bytes += payload.as_ref().map_or(0, |payload| payload.as_slice().len());
            payloads.push(payload);
        }
        outcomes.extend(client.send_each(payloads, turn, deadline).await);
        if let Some(error) =
            outcomes[done..].iter().find_map(|outcome| error_of_rest(outcome.as_ref().err()?))
        {
            outcomes.resize_with(proposals.len(), || Err(error.clone()));
        }
    }
    outcomes
}

/// The error for the pieces after a failed command. `None` if the failure concerns only that command.
fn error_of_rest(error: &ProposeError) -> Option<ProposeError> {
    match error {
        ProposeError::NotCommitted { reason, cause } | ProposeError::Unknown { reason, cause, .. }
            if !matches!(cause, Cause::Refused | Cause::UnfitType) =>
        {
            let reason = format!("it was not sent, because an earlier command to its group failed: {reason}");
            Some(ProposeError::NotCommitted { reason, cause: *cause })
        }
        _ => None,
    }
}
