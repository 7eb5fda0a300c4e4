//! Commands with a key. They take effect once, even if several callers propose them through several nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::callers::Delivery;
use super::command::{Command, Content, Numbering};
use super::once::hash_of_request;
use super::payload::Payload;
use super::ticket::Ticket;
use super::{Client, Committed, millis, read_opened, refused};
use crate::error::{Cause, ProposeError};
use crate::format::fingerprint;
use crate::format::note::Note;
use crate::format::record::{Number, SEQUENCE_MAX};
use crate::ports::queue::Queue;
use crate::ports::runtime::Instant;
use crate::ports::runtime::lock;
use crate::ports::transport::refusal::{Code, Refusal};
use crate::ports::transport::{Outcome, ProposalKind};
use crate::service::Service;
use crate::session::{Opened, Opening, Order};

/// Number of older replies that the cluster keeps for each name. If `n` is the highest number that a name has used, the cluster keeps the
/// replies to the commands from `n - KEYS_KEPT` to `n`.
pub const KEYS_KEPT: u16 = 1023;

/// Maximum number of names whose sessions a client remembers.
const NAMES_MAX: usize = 16 << 10;

const NAMES_FULL: &str =
    "the memory for keys is full: try again later, or raise its budget with `lovebird keys`";

/// Identifies one command of a caller. The command takes effect only once, even if it is proposed many times under this key.
///
/// Choose any name, such as a random one for each start of your program. Use the numbers 1, 2, 3 … in any order. If you propose the same
/// key again, you get the first reply and its log index. For each name, the cluster keeps the reply to the highest number, and the replies
/// to the [`KEYS_KEPT`] numbers below it. It refuses all lower numbers, even unused ones. So the numbers that are in flight at the
/// same time must not be further apart than that.
///
/// A name expires if it has no new command for [`crate::client::ClientOptions::key_expiry`]. The cluster then refuses the name, so that an old
/// command cannot take effect twice. From [version 4](crate::format::versions) on, a group refuses only the numbers up to the highest one
/// that it has seen. A group remembers only the [`crate::session::GONE_NAMES_MAX`] names that expired most
/// recently. **An earlier name is new again, and its commands can run twice.** So for one key per request, use a [`OnceKey`](super::OnceKey).
///
/// The cluster never removes a name before the name expires. All names together may take [`crate::session::KEY_BYTES_MAX`] bytes,
/// unless an operator raises that [budget](crate::session::KeyBudgets). This is
/// enough for about 370,000 random names of 36 bytes. If names expire after a day, you can use four new names per second. When the memory
/// for names is full, the cluster refuses new names with an error that says so. If you need more names, let them expire sooner. Or use one
/// name per process, and number the requests of the process. The memory is enough for about 2,000 such busy names.
///
/// If a name has expired before version 4 was active, the group refuses all of its numbers, even after the switch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(alias("idempotency_key", "sequence_number"))]
pub struct Key {
    /// The name of the caller, from 1 to [`crate::session::NAME_BYTES_MAX`] bytes.
    pub name: String,
    /// The number of the command, at least 1.
    pub number: u64,
}

/// Why a name has got no session.
pub(super) enum NotOpened {
    /// The name or the expiry is beyond its limits.
    Invalid(String),
    /// The name has expired for good.
    Gone,
    /// The name is that of a batch whose key belongs to another request.
    Reused,
    /// The name is that of a batch, and the group no longer stores such keys as sessions.
    Outdated,
    Failed {
        reason: String,
        cause: Cause,
    },
}

impl<S: Service> Client<S> {
    /// Proposes a command under a numbered key. If the key was used before for the same command, returns the first reply.
    ///
    /// If you drop the future, the command may still take effect. You can call `propose_as` again with the same key, even from another process.
    ///
    /// ```no_run
    /// # use lovebird_core::{client::{Client, Key}, error::ProposeError, service::Service};
    /// # async fn example<S: Service<Proposal = u64>>(client: Client<S>) -> Result<(), ProposeError> {
    /// let key = Key { name: "web-7f3a".to_owned(), number: 1 };
    /// let first = client.propose_as(&key, 5).await?;
    /// let again = client.propose_as(&key, 5).await?;
    /// assert_eq!(first.index, again.index);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`ProposeError::NotCommitted`] if the key is invalid, or the command cannot be encoded or is too large. Also if the
    ///   leader does not know the key, and has no room for it. Keep the key for the retry: another call with it may still be on its way.
    /// - [`ProposeError::Unknown`] for most other failures, because an earlier attempt under the same key may be in flight. It is safe to
    ///   retry. [`ProposeError::is_retryable`] says whether a retry can help.
    /// - [`ProposeError::KeyReused`] if another command has run under the key.
    /// - [`ProposeError::Expired`] if the name has expired.
    /// - [`ProposeError::ReplyGone`] if the command was applied, but the cluster no longer keeps the reply.
    /// - [`ProposeError::KeyTooOld`] if the name has used much higher numbers.
    /// - [`ProposeError::Codec`] as in [`Client::propose`].
    pub async fn propose_as(
        &self,
        key: &Key,
        proposal: S::Proposal,
    ) -> Result<Committed<S::Reply>, ProposeError> {
        self.propose_numbered(key, fingerprint::of(&proposal), proposal).await
    }

    /// Like [`Client::propose_as`], but binds the key to `request`, as [`OnceKey::for_request`](super::OnceKey::for_request) does.
    ///
    /// # Errors
    /// As there.
    pub async fn propose_as_for_request(
        &self,
        key: &Key,
        request: &[u8],
        proposal: S::Proposal,
    ) -> Result<Committed<S::Reply>, ProposeError> {
        self.propose_numbered(key, hash_of_request(request), proposal).await
    }

    async fn propose_numbered(
        &self,
        key: &Key,
        request: u32,
        proposal: S::Proposal,
    ) -> Result<Committed<S::Reply>, ProposeError> {
        let Key { name, number } = key;
        if name.is_empty() || *number == 0 || *number > SEQUENCE_MAX {
            let reason = format!(
                "invalid key {name:?}, {number}: expected a name, and a number from 1 to {SEQUENCE_MAX}"
            );
            return Err(refused(reason));
        }
        let _calling = self.accept(true).await?;
        let deadline = Instant::now() + self.timeout;
        let encoding = self.encoding_of::<S>().await;
        let payload = Payload::of::<S>(encoding, &proposal)?;
        let window = u16::try_from(number - 1).unwrap_or(u16::MAX).min(KEYS_KEPT);
        // The session that this client remembers may have expired, although its name may continue.
        let mut is_first_attempt = true;
        loop {
            let session = self.session_of(name, deadline).await?;
            let number = Number { session, sequence: *number, window };
            let result =
                self.send_keyed((number, Note::Request(request)), None, payload.clone(), deadline).await;
            if !matches!(result, Err(ProposeError::Expired { .. })) {
                return result;
            }
            crate::sometimes!("the session of a key has expired");
            self.names().remove(name);
            if !std::mem::take(&mut is_first_attempt) {
                return result;
            }
        }
    }

    /// Sends a command whose number other callers may use, too. If the key belongs to another request,
    /// tries the number `fallback`.
    pub(super) async fn send_keyed(
        &self,
        (number, note): (Number, Note),
        fallback: Option<Number>,
        payload: Payload,
        deadline: Instant,
    ) -> Result<Committed<S::Reply>, ProposeError> {
        let fallback = fallback.map(|number| (number, payload.clone()));
        let mut pending =
            self.send(Numbering::Given(number, Some(note)), Content::One(payload), deadline, None);
        let mut outcome = pending.outcome(deadline).await;
        if let Delivery::Outcome(Outcome::NotCommitted(refusal)) | Delivery::UnknownForGood(refusal) =
            &outcome
            && refusal.code == Code::KeyReused
            && let Some((number, payload)) = fallback
        {
            pending = self.send(Numbering::Given(number, Some(note)), Content::One(payload), deadline, None);
            match pending.outcome(deadline).await {
                // A command under this key has run, whatever the leader holds against the second attempt.
                Delivery::Outcome(Outcome::NotCommitted(Refusal { retry: false, .. })) => {}
                second => outcome = second,
            }
        }
        self.read_keyed(outcome, &pending)
    }

    /// Like [`Client::read_outcome`], for a command whose number other callers may use, too.
    pub(super) fn read_keyed(
        &self,
        outcome: Delivery,
        ticket: &Ticket<&Queue<Command>>,
    ) -> Result<Committed<S::Reply>, ProposeError> {
        match &outcome {
            // The leader looks for the key before it looks for room or for skips, and a committed entry has confirmed its answer.
            // So no attempt has taken effect. If this call had sent another copy, the outcome would be `Unknown`.
            Delivery::Outcome(Outcome::NotCommitted(Refusal {
                code: Code::SessionsFull | Code::JustSkipped,
                retry: false,
                ..
            })) => {}
            Delivery::Outcome(Outcome::NotCommitted(Refusal { code: Code::KeyReused, .. }))
            | Delivery::UnknownForGood(Refusal { code: Code::KeyReused, .. }) => {
                return Err(ProposeError::KeyReused);
            }
            Delivery::Outcome(Outcome::NotCommitted(Refusal { code: Code::KeyTooOld, .. }))
            | Delivery::UnknownForGood(Refusal { code: Code::KeyTooOld, .. }) => {
                return Err(ProposeError::KeyTooOld);
            }
            // Even if this attempt certainly failed, this caller or another caller may have proposed the same key earlier. So the outcome
            // is unknown.
            Delivery::Outcome(
                failure @ (Outcome::NotCommitted(Refusal { reason, .. }) | Outcome::Unknown { reason }),
            ) => {
                let cause = self.cause(failure, ticket);
                return Err(ProposeError::Unknown {
                    reason: self.explain(reason, failure.code(), cause),
                    cause,
                    has_key: true,
                });
            }
            Delivery::UnknownForGood(Refusal { reason, .. }) => {
                return Err(ProposeError::Unknown {
                    reason: reason.clone(),
                    cause: Cause::Refused,
                    has_key: true,
                });
            }
            // The cluster knows the log index of each number that it remembers. It treats all older numbers alike, applied or not.
            Delivery::Outcome(Outcome::ReplyGone { index: 0 }) => return Err(ProposeError::KeyTooOld),
            _ => {}
        }
        self.read_outcome(outcome, ticket)
    }

    /// Returns the session of a name. Opens a session if the name has none.
    async fn session_of(&self, name: &str, deadline: Instant) -> Result<u64, ProposeError> {
        if let Some(session) = self.names().get(name) {
            return Ok(*session);
        }
        match self.open_name(name, self.core.shared.options.key_expiry, deadline).await {
            Ok(session) => {
                let mut names = self.names();
                if names.len() >= NAMES_MAX {
                    names.clear();
                }
                names.insert(name.to_owned(), session);
                Ok(session)
            }
            Err(NotOpened::Invalid(reason)) => Err(refused(reason)),
            Err(NotOpened::Reused | NotOpened::Outdated) => {
                Err(refused(format!("the name {name:?} is reserved")))
            }
            Err(NotOpened::Gone) => {
                let reason = format!(
                    "the name {name:?} was idle for too long; its commands may have taken effect before that, but \
                     never will from now on: use another name"
                );
                Err(ProposeError::Expired { reason })
            }
            // This call has not sent the command yet. But this caller or another caller may have proposed the same key earlier. So the
            // outcome is unknown.
            Err(NotOpened::Failed { reason, cause }) => Err(ProposeError::Unknown {
                reason: format!("cannot open the session {name:?}: {reason}"),
                cause,
                has_key: true,
            }),
        }
    }

    /// Opens the unordered session of a name, or finds it.
    pub(super) async fn open_name(
        &self,
        name: &str,
        expiry: Duration,
        deadline: Instant,
    ) -> Result<u64, NotOpened> {
        let opening = Opening { name: name.to_owned(), expiry_ms: millis(expiry), order: Order::Unordered };
        opening.check().map_err(NotOpened::Invalid)?;
        let (kind, numbering) = (ProposalKind::Openings, Numbering::None);
        let content = Content::One(Payload::encode(&opening).expect("an opening is plain data"));
        let mut pending = Ticket::issue(
            &**self.core.queue_for(kind, numbering),
            (kind, numbering),
            content,
            deadline,
            None,
        );
        let outcome = match pending.outcome(deadline).await {
            Delivery::Outcome(outcome) => outcome,
            // No command was sent yet, so it does not matter whether the opening is in the log.
            Delivery::UnknownForGood(refusal) => Outcome::NotCommitted(refusal),
            Delivery::Short(first_index, reply) => {
                Outcome::Committed { first_index, replies: reply.into_vec().into() }
            }
        };
        let code = outcome.code();
        let cause = self.cause(&outcome, &pending);
        let reason = match outcome {
            _ if code == Code::KeyReused => return Err(NotOpened::Reused),
            Outcome::Expired => return Err(NotOpened::Outdated),
            Outcome::Committed { replies, .. } => match read_opened(replies) {
                Some(Opened::Session(session)) => return Ok(session),
                Some(Opened::Gone) => return Err(NotOpened::Gone),
                Some(Opened::Full) => NAMES_FULL.to_owned(),
                None => "the reply to the opening of the session arrived incomplete".to_owned(),
            },
            Outcome::NotCommitted(Refusal { reason, .. }) | Outcome::Unknown { reason } => reason,
            other => format!("opening the session returned {other:?}"),
        };
        Err(NotOpened::Failed { reason: self.explain(&reason, code, cause), cause })
    }

    fn names(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, u64>> {
        lock(&self.core.shared.names)
    }
}
