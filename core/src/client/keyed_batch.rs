//! Many commands under one idempotency key. The built-in server's route `/batch` uses this.
//!
//! Each group stores the key once, in the entry that has its items. Each item has a [note](crate::format::note) with its place in the
//! whole request, and the group remembers the last place that has entered its log. So a retry finds each item, even if a reshape has since
//! divided the items otherwise.
//!
//! All items that lack an outcome travel in one message, which a leader takes from front to back. If it puts off one item, for a quota or
//! for any other temporary reason, it also puts off all new items behind that one.
//!
//! Before version 9 of the library's rules, the key is the [name](crate::session::batch_name) of an unordered session instead, and a place
//! is a sequence number. A retry must go the same way as its first attempt, so the leader chooses: it answers `Expired` to the wrong way.

use std::time::Duration;

use bytes::BytesMut;

use super::batch::Outcomes;
use super::callers::Delivery;
use super::command::{Content, Numbering};
use super::command_sender::RETRY_INTERVAL;
use super::key::NotOpened;
use super::once::{OnceKey, hash_of_request};
use super::outcomes::decode_reply;
use super::payload::Payload;
use super::{Client, refused};
use crate::error::ProposeError;
use crate::format::note::{Item, KeyNote, Note};
use crate::format::once::Once;
use crate::format::record::{Number, RecordRef};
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
    key: OnceKey,
    request: u32,
    name: String,
    keeps_replies: bool,
}

impl BatchKey {
    /// Binds the key `text` to `request`. Without `keeps_replies`, a group remembers only its last command of the request. A retry then
    /// gets [`ProposeError::KeyTooOld`] for the commands before that one.
    pub fn new(text: &str, scope: Option<KeyScope>, request: &[u8], keeps_replies: bool) -> BatchKey {
        // The prefix keeps a tenant's key from colliding with any key of a caller that has no tenant.
        let name =
            scope.map_or_else(|| format!("plain {text}"), |scope| format!("scoped {}", scope.name(text)));
        let key = OnceKey::plain(text).within(scope);
        BatchKey {
            key,
            request: hash_of_request(request),
            name: batch_name::of(&name, request),
            keeps_replies,
        }
    }
}

/// How the items of a batch show their key.
#[derive(Clone, Copy)]
enum Way {
    Notes(Number, KeyNote),
    Session(u64),
}

impl Way {
    /// Packs these commands into one message. Also returns the number of the first.
    fn content_of(self, key: &BatchKey, commands: &[Pending]) -> (Number, Content) {
        let BatchKey { keeps_replies, .. } = *key;
        let name_prefix = batch_name::prefix_of(&key.name).expect("this is the name of a batch");
        let identify = |place: u16| match self {
            Way::Notes(number, note) => {
                (number, Some(Note::Item(note, Item { place, keeps_replies, name_prefix }).encode()))
            }
            Way::Session(session) => (
                Number {
                    session,
                    sequence: u64::from(place) + 1,
                    window: if keeps_replies { place } else { 0 },
                },
                None,
            ),
        };
        let mut records = BytesMut::new();
        let mut version = 1;
        for Pending { place, payload, .. } in commands {
            let (number, note) = identify(*place);
            RecordRef { number, note: note.as_ref(), payload: payload.as_slice() }.push_to(&mut records);
            version = version.max(payload.version);
        }
        (
            identify(commands[0].place).0,
            Content::Batch { records: records.into(), count: commands.len() as u32, version },
        )
    }
}

/// A command that has no final outcome yet.
struct Pending {
    /// Its position among the outcomes.
    slot: usize,
    place: u16,
    payload: Payload,
}

impl<S: Service> Client<S> {
    /// Stores the key of a batch as a session, or finds it. `None` if the leader wants notes after all.
    async fn open_batch(&self, key: &BatchKey, deadline: Instant) -> Result<Option<u64>, ProposeError> {
        // The key must outlast the client's own retries.
        let expiry = self.core.shared.options.key_expiry.max(self.timeout);
        let expiry = expiry.min(Duration::from_millis(EXPIRY_MS_MAX));
        match self.open_name(&key.name, expiry, deadline).await {
            Ok(session) => Ok(Some(session)),
            Err(NotOpened::Outdated) => Ok(None),
            Err(NotOpened::Invalid(reason)) => Err(refused(reason)),
            Err(NotOpened::Gone) => Err(ProposeError::Expired {
                reason: "the request may have taken effect before that, but never will from now on"
                    .to_owned(),
            }),
            Err(NotOpened::Reused) => Err(ProposeError::KeyReused),
            Err(NotOpened::Failed { reason, cause }) => {
                let reason = format!("cannot store the key: {reason}");
                Err(ProposeError::Unknown { reason, cause, has_key: true })
            }
        }
    }

    /// Proposes this group's commands of a batch. Each comes with its place in the whole request, and the places must rise.
    /// Returns their outcomes, which are those of [`Client::propose_once`]. But a key that may have left early gets [`ProposeError::Expired`].
    #[doc(hidden)]
    pub async fn propose_in_batch(&self, key: &BatchKey, commands: Vec<(u16, S::Proposal)>) -> Outcomes<S> {
        let with_notes = match key.key.encode(self.core.shared.options.key_expiry, self.timeout) {
            Ok((number, note)) => Way::Notes(Once::of_items(Once::bound(number, key.request)), note),
            Err(error) => return commands.iter().map(|_| Err(error.clone())).collect(),
        };
        let _calling = match self.accept(true).await {
            Ok(calling) => calling,
            Err(error) => return commands.iter().map(|_| Err(error.clone())).collect(),
        };
        let deadline = Instant::now() + self.timeout;
        let encoding = self.encoding_of::<S>().await;
        let (mut outcomes, mut pending) = (Vec::new(), Vec::with_capacity(commands.len()));
        for (slot, (place, proposal)) in commands.into_iter().enumerate() {
            outcomes.push(match Payload::of::<S>(encoding, &proposal) {
                Ok(payload) => {
                    pending.push(Pending { slot, place, payload });
                    None
                }
                Err(error) => Some(Err(error)),
            });
        }

        let mut way = with_notes;
        while !pending.is_empty() {
            let (first, content) = way.content_of(key, &pending);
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
            let mut ticket = self.send(Numbering::Given(first, None), content, deadline, None);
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
            let mut needs_session = false;
            pending.retain(|command| {
                if let Some(outcome) = pieces.take_reply(usize::MAX, decode_reply::<S>) {
                    outcomes[command.slot] = Some(outcome);
                    return false;
                }
                let (outcome, goes_again) = match pieces.take(1) {
                    outcome @ (Outcome::NotCommitted(Refusal { retry: true, .. })
                    | Outcome::Unknown { .. }) => (outcome, has_parts),
                    Outcome::Expired if matches!(way, Way::Notes(..)) => {
                        needs_session = true;
                        (unknown("the key could not be stored in time"), true)
                    }
                    // For an item, `KeyTooOld` would say that an earlier attempt has passed it.
                    Outcome::NotCommitted(Refusal { code: Code::KeyTooOld, reason, .. }) => {
                        outcomes[command.slot] = Some(Err(ProposeError::Expired { reason }));
                        return false;
                    }
                    Outcome::NotCommitted(refusal) => match refusal.code {
                        // An earlier copy of the message may still arrive.
                        Code::SessionsFull | Code::JustSkipped => (unknown(refusal.reason), false),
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
            if !needs_session {
                runtime::sleep(RETRY_INTERVAL).await;
                continue;
            }
            match self.open_batch(key, deadline).await {
                Ok(session) => way = session.map_or(with_notes, Way::Session),
                Err(error) => {
                    pending.drain(..).for_each(|command| outcomes[command.slot] = Some(Err(error.clone())))
                }
            }
        }

        let outcomes: Outcomes<S> =
            outcomes.into_iter().map(|outcome| outcome.expect("each command was sent or refused")).collect();
        self.observe(outcomes.iter().flatten().map(|committed| committed.index).max().unwrap_or(0));
        outcomes
    }
}
