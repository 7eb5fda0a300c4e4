//! Many commands under one idempotency key. The built-in server's route `/batch` uses this.
//!
//! In each group, the key is the [name](crate::session::batch_name) of one unordered session. A command's sequence number
//! is its place in the whole request. So a retry finds each command that has entered the log, even if a reshape has
//! since divided the commands otherwise.
//!
//! Such a session keeps no order, but the message does. All commands that lack an outcome travel in one message, which a
//! leader takes from front to back. If it puts off one command, for a quota or for any other temporary reason, it also
//! puts off all new commands behind that one.

use std::time::Duration;

use bytes::BytesMut;

use super::batch::Outcomes;
use super::callers::Delivery;
use super::command::{Content, Numbering};
use super::command_sender::RETRY_INTERVAL;
use super::key::{NAMES_FULL, NotOpened};
use super::outcomes::decode_reply;
use super::payload::Payload;
use super::{Client, refused};
use crate::error::{Cause, ProposeError};
use crate::format::record::{Number, push_record};
use crate::ports::limits::BATCH_BYTES_MAX;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::Outcome;
use crate::ports::transport::outcome::{Pieces, unknown};
use crate::ports::transport::refusal::Code;
use crate::ports::transport::refusal::Refusal;
use crate::service::Service;
use crate::session::scope::KeyScope;
use crate::session::{EXPIRY_MS_MAX, batch_name};

/// The idempotency key of many commands, bound to their request.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct BatchKey {
    name: String,
    keeps_replies: bool,
}

impl BatchKey {
    /// Binds the key `text` to `request`. Without `keeps_replies`, a group remembers only its last command of the request. A retry then
    /// gets [`ProposeError::KeyTooOld`] for the commands before that one.
    pub fn new(text: &str, scope: Option<KeyScope>, request: &[u8], keeps_replies: bool) -> BatchKey {
        // The prefix keeps a tenant's key from colliding with any key of a caller that has no tenant.
        let key =
            scope.map_or_else(|| format!("plain {text}"), |scope| format!("scoped {}", scope.name(text)));
        BatchKey { name: batch_name::of(&key, request), keeps_replies }
    }
}

/// A [`BatchKey`] that one group has stored.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct BatchSession {
    id: u64,
    keeps_replies: bool,
}

impl BatchSession {
    fn number(self, place: u16) -> Number {
        let window = if self.keeps_replies { place } else { 0 };
        Number { session: self.id, sequence: u64::from(place) + 1, window }
    }
}

/// A command that has no final outcome yet.
struct Pending {
    /// Its position among the outcomes.
    slot: usize,
    number: Number,
    payload: Payload,
}

impl<S: Service> Client<S> {
    /// Stores the key of a batch in this client's group, or finds it there.
    ///
    /// # Errors
    /// [`Cause::KeyReused`] if the group has the key for another request. Otherwise those of [`Client::propose_as`].
    #[doc(hidden)]
    pub async fn open_batch(&self, key: &BatchKey) -> Result<BatchSession, ProposeError> {
        let _calling = self.core.accept(true).await?;
        // The key must outlast the client's own retries.
        let expiry = self.core.shared.options.key_expiry.max(self.timeout);
        let expiry = expiry.min(Duration::from_millis(EXPIRY_MS_MAX));
        match self.open_name(&key.name, expiry, Instant::now() + self.timeout).await {
            Ok(id) => Ok(BatchSession { id, keeps_replies: key.keeps_replies }),
            Err(NotOpened::Invalid(reason)) => Err(refused(reason)),
            Err(NotOpened::Gone) => Err(ProposeError::Expired {
                reason: "the request may have taken effect before that, but never will from now on"
                    .to_owned(),
            }),
            Err(NotOpened::Failed { reason, cause: cause @ Cause::KeyReused }) => {
                Err(ProposeError::NotCommitted { reason, cause })
            }
            Err(NotOpened::Failed { reason, cause }) => {
                let reason = format!("cannot store the key: {reason}");
                Err(ProposeError::Unknown { reason, cause, has_key: true })
            }
        }
    }

    /// Proposes this group's commands of a batch. Each comes with its place in the whole request, and the places must rise.
    /// Returns their outcomes, which are those of [`Client::propose_as`].
    #[doc(hidden)]
    pub async fn propose_in_batch(
        &self,
        session: BatchSession,
        commands: Vec<(u16, S::Proposal)>,
    ) -> Outcomes<S> {
        let _calling = match self.core.accept(true).await {
            Ok(calling) => calling,
            Err(error) => return commands.iter().map(|_| Err(error.clone())).collect(),
        };
        let deadline = Instant::now() + self.timeout;
        let encoding = self.encoding_of::<S>().await;
        let (mut outcomes, mut pending) = (Vec::new(), Vec::with_capacity(commands.len()));
        for (slot, (place, proposal)) in commands.into_iter().enumerate() {
            outcomes.push(match Payload::of::<S>(encoding, &proposal) {
                Ok(payload) => {
                    pending.push(Pending { slot, number: session.number(place), payload });
                    None
                }
                Err(error) => Some(Err(error)),
            });
        }

        while let Some(first) = pending.first() {
            let content = content_of(&pending);
            let (count, version) = (content.count(), content.version());
            if content.bytes() > BATCH_BYTES_MAX {
                let reason = format!(
                    "one shard's commands have more than {BATCH_BYTES_MAX} bytes: send fewer at once"
                );
                for command in &pending {
                    outcomes[command.slot] = Some(Err(refused(reason.clone())));
                }
                break;
            }
            let mut ticket = self.send(Numbering::Given(first.number), content, deadline, None);
            let whole = match ticket.outcome(deadline).await {
                Delivery::Outcome(outcome) => outcome,
                Delivery::UnknownForGood(refusal) => Outcome::NotCommitted(refusal),
                Delivery::Short(first_index, reply) => {
                    Outcome::Committed { first_index, replies: reply.into_vec().into() }
                }
            };

            // The sending task repeats a message that has failed as a whole. Single commands are repeated here.
            let has_parts = matches!(whole, Outcome::Parts(_));
            let mut pieces = Pieces::new(whole, count);
            pending.retain(|command| {
                if let Some(outcome) = pieces.take_reply(usize::MAX, decode_reply::<S>) {
                    outcomes[command.slot] = Some(outcome);
                    return false;
                }
                let (outcome, goes_again) = match pieces.take(1) {
                    outcome @ (Outcome::NotCommitted(Refusal { retry: true, .. })
                    | Outcome::Unknown { .. }) => (outcome, has_parts),
                    Outcome::NotCommitted(refusal) => match refusal.code {
                        // An earlier copy of the message may still arrive.
                        Code::SessionsFull => (unknown(NAMES_FULL), false),
                        Code::JustSkipped => (unknown(refusal.reason), false),
                        // The client has refused the whole message for its newest commands.
                        code => (
                            Outcome::NotCommitted(refusal),
                            code == Code::VersionNotInForce && command.payload.version < version,
                        ),
                    },
                    outcome => (outcome, false),
                };
                outcomes[command.slot] = Some(self.read_keyed(Delivery::Outcome(outcome), &ticket));
                goes_again
            });
            if pending.is_empty() || deadline <= Instant::now() + RETRY_INTERVAL {
                break;
            }
            runtime::sleep(RETRY_INTERVAL).await;
        }

        let outcomes: Outcomes<S> =
            outcomes.into_iter().map(|outcome| outcome.expect("each command was sent or refused")).collect();
        self.observe(outcomes.iter().flatten().map(|committed| committed.index).max().unwrap_or(0));
        outcomes
    }
}

/// Packs these commands into one message.
fn content_of(commands: &[Pending]) -> Content {
    let (mut records, mut version) = (BytesMut::new(), 1);
    for Pending { number, payload, .. } in commands {
        push_record(&mut records, *number, payload.as_slice());
        version = version.max(payload.version);
    }
    Content::Batch { records: records.into(), count: commands.len() as u32, version }
}
