//! The requests that clients send under idempotency keys, and the promises about them. All clients share them, so any client may retry any
//! request, however old. Only the diaries have such requests, and no two of their commands are equal.

use std::cmp::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use lovebird::check::Rng;
use lovebird_core::client::{BatchKey, Client, Committed, OnceKey};
use lovebird_core::error::ProposeError;
use lovebird_core::format::versions::BOUNDS_VERSION;
use lovebird_core::service::detached::Content;

use super::clients::Drawn;
use super::recording::{History, Record};
use super::untyped::{Encoded, Proposed, Untyped};
use crate::lock;
use crate::plan::{Feature, Plan};

/// The expiry of a single command's key that carries its time. The clocks jump by more. All other keys last for a day, so the blocks of two
/// expiries alternate in a log.
const SHORT_EXPIRY: Duration = Duration::from_hours(1);

/// Keys without a time never leave early. So many of them fill at most two thirds of a small memory.
const TIMELESS_KEYS_MAX: usize = 3;

/// An idempotency key, and the way in which its commands are sent.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key {
    text: String,
    has_time: bool,
    form: Form,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Single,
    Batch { keeps_replies: bool },
}

/// One command, or the items of a batch in their order. All go to one group.
pub(super) struct Request {
    pub(super) key: Key,
    pub(super) commands: Vec<Drawn>,
}

/// All requests of a run.
pub(super) struct Requests {
    all: Mutex<Vec<Arc<Request>>>,
    is_memory_small: bool,
}

impl Key {
    /// A key without a time, for this command alone.
    pub(super) fn of(drawn: &Drawn) -> Key {
        Key { text: drawn.id.to_string(), has_time: false, form: Form::Single }
    }

    /// A new key that carries its time, for a single command.
    pub(super) fn fresh() -> Key {
        Key { text: OnceKey::fresh().to_string(), has_time: true, form: Form::Single }
    }

    pub(super) fn is_of_batch(&self) -> bool {
        self.form != Form::Single
    }

    /// Makes one attempt, and returns the outcome of each command.
    pub(super) async fn propose(
        &self,
        client: &Client<Untyped>,
        mut commands: Vec<Proposed>,
    ) -> Vec<Result<Committed<Encoded>, ProposeError>> {
        if let Form::Batch { keeps_replies } = self.form {
            let key = BatchKey::new(&self.text, None, &commands[0].bytes.0, keeps_replies);
            return client.propose_in_batch(&key, (0..).zip(commands).collect()).await;
        }
        let key = match self.has_time {
            true => OnceKey::plain_for(&self.text, SHORT_EXPIRY),
            false => OnceKey::plain(&self.text),
        };
        vec![client.propose_once(&key, commands.remove(0)).await]
    }
}

impl Request {
    fn place_of(&self, proposal: &Bytes) -> Option<usize> {
        self.commands.iter().position(|drawn| drawn.bytes == proposal)
    }
}

impl Requests {
    pub(super) fn new(plan: &Plan) -> Requests {
        Requests { all: Mutex::default(), is_memory_small: plan.has(Feature::SmallKeyMemory) }
    }

    /// Makes one batch of these commands, or a request of each.
    pub(super) fn add(&self, commands: Vec<Drawn>, rng: &mut Rng) -> Vec<Arc<Request>> {
        // An item that waits for its version would rightly be overtaken.
        if commands.len() > 1 && commands.iter().all(|drawn| drawn.unstated_version == 1) && rng.coin_flip() {
            return vec![self.add_one(Form::Batch { keeps_replies: !rng.once_in(3) }, commands, rng)];
        }
        commands.into_iter().map(|drawn| self.add_one(Form::Single, vec![drawn], rng)).collect()
    }

    fn add_one(&self, form: Form, commands: Vec<Drawn>, rng: &mut Rng) -> Arc<Request> {
        let mut all = lock(&self.all);
        // A key counts only within its group. Before version 9, batches and single commands do not share their keys either.
        let is_alike =
            |other: &&Arc<Request>| other.key.form == form && other.commands[0].group == commands[0].group;
        let alike = Vec::from_iter(all.iter().filter(is_alike));
        let timeless = all.iter().filter(|other| !other.key.has_time).count();
        let key = if !alike.is_empty() && rng.once_in(8) {
            rng.one_of(&alike).key.clone()
        } else if (!self.is_memory_small || timeless < TIMELESS_KEYS_MAX) && rng.once_in(3) {
            Key { form, ..Key::of(&commands[0]) }
        } else {
            Key { form, ..Key::fresh() }
        };
        let request = Arc::new(Request { key, commands });
        all.push(request.clone());
        request
    }

    /// A request of any client and any age. It may have gone to a former cluster, before or after the fork.
    pub(super) fn any(&self, rng: &mut Rng) -> Option<Arc<Request>> {
        let all = lock(&self.all);
        (!all.is_empty()).then(|| rng.one_of(&all).clone())
    }

    /// Whether a command under this key may get this error in place of its first reply.
    pub(super) fn allow(&self, key: &Key, drawn: &Drawn, error: &ProposeError, history: &History) -> bool {
        match (error, key.form) {
            (ProposeError::KeyReused, _) => lock(&self.all).iter().filter(|it| it.key == *key).count() > 1,
            (ProposeError::ReplyGone { index: Some(index) }, _) => {
                let is_own = |record: &Record| {
                    record.content == Content::Skipped || history.proposal_of(record) == Some(&drawn.bytes)
                };
                self.is_memory_small && history.record(*index).is_none_or(is_own)
            }
            (ProposeError::KeyTooOld, Form::Single) | (ProposeError::Expired { .. }, Form::Batch { .. }) => {
                self.is_memory_small && key.has_time
            }
            // Of a batch without its replies, a group knows only the last item.
            (ProposeError::KeyTooOld, Form::Batch { keeps_replies }) => {
                self.is_memory_small || !keeps_replies
            }
            _ => false,
        }
    }

    /// Checks the next record of a log. Under a key that is remembered, only a later item of the same batch may follow.
    pub(super) fn check(&self, history: &History, next: &Record) -> Result<(), String> {
        let all = lock(&self.all);
        let find = |record: &Record| {
            let proposal = history.proposal_of(record)?;
            all.iter().find_map(|request| Some((request, request.place_of(proposal)?)))
        };
        let Some((request, place)) = find(next) else { return Ok(()) };
        let under_key = |record| Some((record, find(record).filter(|(other, _)| other.key == request.key)?));
        let Some((last, (last_request, last_place))) = history.records.iter().rev().find_map(under_key)
        else {
            return Ok(());
        };

        // Before version 9, keys age by log time, which may jump. From then on, only a clock that runs fast can shorten their true time.
        let age = Duration::from_nanos(next.at_nanos.saturating_sub(last.at_nanos));
        if last.place.versions.library < BOUNDS_VERSION || age > SHORT_EXPIRY / 2 {
            return Ok(());
        }
        let flaw = match place.cmp(&last_place) {
            _ if !Arc::ptr_eq(request, last_request) => "another request",
            Ordering::Less => "a later item of its batch",
            Ordering::Equal => "the same command",
            Ordering::Greater => return Ok(()),
        };
        Err(format!(
            "applies record {} under the key {}, although {flaw} has run as record {}, only {age:?} ago.",
            next.place.index, request.key.text, last.place.index
        ))
    }
}

/// Whether a leader has refused a new key for lack of memory. That may last for the rest of the run.
pub(super) fn lacks_memory(error: &ProposeError) -> bool {
    error.to_string().contains("the memory for idempotency keys is full")
}
