//! Connects the user's state machine to the replica, which knows only bytes.
//!
//! Each replica decodes each command once, in this module.

use std::any::Any;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::{BufMut, BytesMut};

use crate::format::codec::{Bincode, Codec, CodecError, Encoding, cbor};
use crate::format::fence::Token;
use crate::format::query_batch::QUERY_BYTES_MAX;
use crate::format::record::PAYLOAD_BYTES_MAX;
use crate::format::reply::{push_answer_with, push_reply, push_reply_with};
use crate::format::skip::{FailureKind, SKIPPED_REPLY};
use crate::planted::{self, Bug};
use crate::service::context::Context;
use crate::service::encoding::{Decoded, Values};
use crate::service::event_type::KeysOfEvent;
use crate::service::on_disk::live::LiveStore;
use crate::service::panics::{UserValue, contain};
use crate::service::primary_backup::PrimaryBackup;
use crate::service::reshaping::{OwnedKeys, cannot_split};
use crate::service::state_machine::{Snapshot, StateMachine};
use crate::service::{Model, Service, on_disk};

/// Writes a captured state, and returns its fingerprint. This function does not run on the state machine's thread.
pub(crate) type Capture = Box<dyn FnOnce(&mut dyn Write) -> io::Result<u64> + Send>;

/// Checks whether a written state of this version can be read. Reads the whole state, and returns its fingerprint.
pub(crate) type StateCheck = fn(u32, &mut dyn Read) -> io::Result<u64>;

/// Decodes a proposed command. Returns the version of the service that the command needs.
pub(crate) type Validator = fn(&[u8]) -> Result<u32, CodecError>;

/// Functions that show encoded values to people.
#[derive(Clone, Copy)]
pub(crate) struct Describer {
    pub(crate) command: fn(&[u8]) -> String,
    pub(crate) reply: fn(&[u8]) -> String,
    /// Whether a client of this build could decode a stored reply.
    pub(crate) check_reply: fn(&[u8]) -> Result<(), CodecError>,
    /// `None` if the events have no type.
    pub(crate) keys_of_event: Option<KeysOfEvent>,
}

impl Describer {
    pub(super) fn of<S: Service>() -> Self {
        Describer {
            command: Values::<S>::describe::<S::Command>,
            reply: Values::<S>::describe::<S::Reply>,
            check_reply: |reply| Values::<S>::decode_response::<S::Reply>(reply).map(drop),
            keys_of_event: Values::<S>::KEYS_OF_EVENT,
        }
    }
}

/// A [`StateMachine`] whose types are hidden.
pub(crate) trait Machine: Send {
    /// The model in which the state machine runs.
    fn model(&self) -> Model;

    /// The newest version of the service that the state machine supports.
    fn version(&self) -> u32;

    /// Makes the state machine support only versions up to `newest`.
    fn support(&mut self, newest: u32);

    /// The function that checks proposed commands.
    fn validator(&self) -> Validator;

    /// Applies one command and appends its reply. `library` is the version of the library's rules that is in force.
    ///
    /// # Errors
    /// Returns an error if the command cannot be decoded. The state is then unchanged.
    ///
    /// # Panics
    /// Panics if the user's code panics. The state may then be half-changed.
    fn apply(
        &mut self,
        context: &Context,
        library: u32,
        payload: &[u8],
        replies: &mut BytesMut,
    ) -> Result<(), CodecError>;

    /// The log time of the next wake, in nanoseconds since the Unix epoch. `version` is the version of the service that is in force.
    ///
    /// # Panics
    /// Panics if the user's code panics.
    fn next_wake(&self, version: u32) -> Option<u64>;

    /// Lets the service handle its due timers.
    ///
    /// # Panics
    /// Panics if the user's code panics. The state may then be half-changed.
    fn wake(&mut self, context: &Context);

    /// Answers one query and appends the answer. If the query cannot be decoded, or the answer cannot be encoded, appends an error text
    /// instead.
    ///
    /// # Errors
    /// Returns an error if the user's code panics. The error is the text of the panic, and nothing is appended.
    fn query(&self, context: &Context, query: &[u8], answers: &mut BytesMut) -> Result<(), String>;

    /// Captures the state. If the user's code panics later, while the [`Capture`] writes the state, the [`Capture`] returns an error.
    ///
    /// # Errors
    /// Returns an error if the user's `snapshot` panics. The error is the text of the panic.
    fn capture(&self, version: u32) -> Result<Capture, String>;

    /// The function that checks whether a written state can be read.
    fn state_check(&self) -> StateCheck;

    /// Replaces the state with a state that a [`Capture`] has written.
    fn restore(&mut self, version: u32, input: &mut dyn Read) -> io::Result<()>;

    /// Like [`Machine::capture`], but the result writes the state as text.
    fn capture_text(&self, version: u32) -> Result<Capture, String>;

    fn describer(&self) -> Describer;

    /// Captures the state for [`Machine::adopt`], without encoding it.
    ///
    /// # Panics
    /// Panics if the user's code panics.
    fn copy(&self, version: u32) -> Box<dyn Any>;

    /// Replaces the state with a copy from a state machine of the same type.
    ///
    /// # Panics
    /// Panics if the user's code panics.
    fn adopt(&mut self, version: u32, copy: Box<dyn Any>);

    /// Clones the state for a primary. Returns `None` in the state machine model.
    fn working_copy(&self) -> Option<Box<dyn WorkingCopy>>;

    /// Calls [`StateMachine::retain_keys`]. A state on disk has [its own way](LiveStore::write_reshaped).
    ///
    /// # Panics
    /// Panics if the user's code panics.
    fn retain_keys(&mut self, _keys: &OwnedKeys) -> on_disk::Result<()> {
        Err(cannot_split())
    }

    /// The user's state machine, if the state is in memory.
    fn state(&self) -> Option<&dyn Any> {
        None
    }

    /// See [`StateMachine::IS_TOPIC`].
    fn is_topic(&self) -> bool {
        false
    }

    /// Whether this machine only repeats the outputs in a store. It runs no code of the service then.
    fn repeats_outputs(&self) -> bool {
        false
    }

    /// The store of a state on disk.
    fn store(&self) -> Option<&Arc<LiveStore>> {
        None
    }

    /// Lets the views of a store see the applied records, and the version in force.
    ///
    /// # Panics
    /// Panics if the user's code or the store fails.
    fn commit(&mut self, _version: u32) {}

    /// Keeps a store's transaction open, although its records will be shown. Returns `false` if it needs [`Machine::commit`] now.
    ///
    /// # Panics
    /// Panics if the user's code or the store fails.
    fn postpone_commit(&mut self, _version: u32) -> bool {
        false
    }

    /// Makes a store remove some outputs of purged records, in a commit of its own.
    ///
    /// # Panics
    /// Panics if the store fails.
    fn remove_purged_outputs(&mut self, _version: u32) {}

    /// Whether a store should commit before its next record.
    fn wants_commit(&self) -> bool {
        false
    }

    /// Passes over a command, and appends the error that stands for its reply.
    ///
    /// # Panics
    /// Panics if the store fails.
    fn skip(&mut self, _context: &Context, replies: &mut BytesMut) {
        push_reply(replies, Err(SKIPPED_REPLY));
    }

    /// Says why the last call has panicked. `None` if the store is at fault, and not the record.
    fn last_failure(&self) -> Option<FailureKind> {
        // In a simulated run, a panic is a finding. A stop reports it at once, and with its cause.
        (!cfg!(madsim)).then_some(FailureKind::Panic)
    }

    /// Undoes the records after `last` in a store's open transaction. [`Machine::commit`] must follow.
    fn roll_back(&mut self, _last: u64) {}

    /// Says which version of the library's rules holds for the migrations of the next [`Machine::commit`].
    fn follow_library(&mut self, _library: u32) {}

    /// Gives the next [`Machine::commit`] the token from which its seed follows.
    fn follow_token(&mut self, _token: Token) {}
}

/// A primary's copy of the state. This copy already includes commands that are not committed yet.
pub(crate) trait WorkingCopy: Send {
    /// Executes a request, and applies the resulting command to this copy. Returns the encoded command.
    ///
    /// # Errors
    /// Returns an error if the request cannot be decoded, if the command cannot be logged, or if the command needs a version that is not in
    /// force. The copy is then unchanged.
    ///
    /// # Panics
    /// Panics if the user's code panics. After a panic, do not use the copy again.
    fn execute(&mut self, context: &Context, library: u32, request: &[u8]) -> Result<Vec<u8>, CodecError>;

    /// Applies a wake to this copy.
    ///
    /// # Panics
    /// Panics if the user's code panics. After a panic, do not use the copy again.
    fn wake(&mut self, context: &Context);
}

/// Hides the types of `machine`, which runs in the state machine model.
pub(crate) fn erase<S: StateMachine>(machine: S) -> Box<dyn Machine> {
    const { check_constants::<S>() };
    let machine = UserValue::new(machine);
    let (model, version) = (Model::StateMachine, S::VERSION);
    Box::new(TypedMachine { machine, model, version, validator: validate::<S>, copy: |_| None })
}

/// Hides the types of `machine`, which runs in the primary-backup model.
pub(crate) fn erase_primary<S: PrimaryBackup>(machine: S) -> Box<dyn Machine> {
    const { check_constants::<S>() };
    let copy = |machine: &S| -> Option<Box<dyn WorkingCopy>> {
        Some(Box::new(TypedCopy(UserValue::new(machine.clone()))))
    };
    let machine = UserValue::new(machine);
    let (model, version) = (Model::PrimaryBackup, S::VERSION);
    Box::new(TypedMachine { machine, model, version, validator: validate_request, copy })
}

const fn check_constants<S: StateMachine>() {
    assert!(S::VERSION >= 1, "`StateMachine::VERSION` begins with 1");
    assert!(S::TIMERS_SINCE <= S::VERSION, "`StateMachine::TIMERS_SINCE` must not exceed `VERSION`");
    assert!(S::ENCODING_SINCE <= S::VERSION, "`StateMachine::ENCODING_SINCE` must not exceed `VERSION`");
}

pub(super) fn validate<S: Service>(command: &[u8]) -> Result<u32, CodecError> {
    if planted::is(Bug::SkipUnreadable) || planted::is(Bug::LogUnread) {
        return Ok(1);
    }
    Values::<S>::decode_new(command)
        .map(|command| S::version_of_proposal(&command.value).max(command.version))
}

/// Accepts every request without a check. The primary makes the check when it executes the request, because the resulting command is not
/// known earlier.
fn validate_request(_: &[u8]) -> Result<u32, CodecError> {
    Ok(1)
}

struct TypedMachine<S: Send> {
    machine: UserValue<S>,
    model: Model,
    version: u32,
    validator: Validator,
    copy: fn(&S) -> Option<Box<dyn WorkingCopy>>,
}

impl<S: StateMachine> Machine for TypedMachine<S> {
    fn model(&self) -> Model {
        self.model
    }

    fn version(&self) -> u32 {
        self.version
    }

    fn support(&mut self, newest: u32) {
        self.version = newest;
    }

    fn validator(&self) -> Validator {
        self.validator
    }

    fn state(&self) -> Option<&dyn Any> {
        Some(&*self.machine)
    }

    fn retain_keys(&mut self, keys: &OwnedKeys) -> on_disk::Result<()> {
        self.machine.retain_keys(keys)
    }

    fn is_topic(&self) -> bool {
        S::IS_TOPIC
    }

    fn apply(
        &mut self,
        context: &Context,
        library: u32,
        payload: &[u8],
        replies: &mut BytesMut,
    ) -> Result<(), CodecError> {
        if S::IS_TOPIC {
            push_reply(replies, Ok(&cbor::UNIT));
            return Ok(());
        }
        let (command, encoding) = decode_command::<S>(payload, library, context.version())?;
        choose_encoding::<S>(context);
        let reply = self.machine.apply(context, command);
        push_reply_of::<S>(context, encoding, &reply, replies);
        Ok(())
    }

    fn next_wake(&self, version: u32) -> Option<u64> {
        if version < S::TIMERS_SINCE {
            return None;
        }
        self.machine.next_wake().map(nanos_of)
    }

    fn wake(&mut self, context: &Context) {
        choose_encoding::<S>(context);
        wake(&mut *self.machine, context);
    }

    fn query(&self, context: &Context, query: &[u8], answers: &mut BytesMut) -> Result<(), String> {
        let start = answers.len();
        let answered = contain(|| match Values::<S>::decode_new(query) {
            Ok(Decoded { value: query, encoding, .. }) => {
                push_answer_of::<S>(encoding, &self.machine.query(context, query), answers);
            }
            Err(error) => push_reply(answers, Err(&error.to_string())),
        });
        if let (true, Err(panic)) = (planted::is(Bug::StopAtQuery), &answered) {
            panic!("{panic}");
        }
        answered.inspect_err(|_| answers.truncate(start))
    }

    fn capture(&self, version: u32) -> Result<Capture, String> {
        let snapshot = UserValue::new(contain(|| self.machine.snapshot(version))?);
        Ok(Box::new(move |out| {
            let write = || {
                Values::<S>::write_state(version, &*snapshot, out)?;
                Values::<S>::fingerprint(version, &*snapshot)
            };
            contain(write).unwrap_or_else(|panic| {
                Err(io::Error::other(format!("the state machine panicked in `Snapshot::write`: {panic}")))
            })
        }))
    }

    fn state_check(&self) -> StateCheck {
        |version, input| Values::<S>::fingerprint(version, &Values::<S>::read_state(version, input)?)
    }

    fn restore(&mut self, version: u32, input: &mut dyn Read) -> io::Result<()> {
        self.machine.restore(version, Values::<S>::read_state(version, input)?);
        Ok(())
    }

    fn capture_text(&self, version: u32) -> Result<Capture, String> {
        let snapshot = UserValue::new(contain(|| self.machine.snapshot(version))?);
        Ok(Box::new(move |out| contain(|| snapshot.describe(out)).map_err(io::Error::other)?.map(|()| 0)))
    }

    fn describer(&self) -> Describer {
        Describer::of::<S>()
    }

    fn copy(&self, version: u32) -> Box<dyn Any> {
        Box::new(self.machine.snapshot(version))
    }

    fn adopt(&mut self, version: u32, copy: Box<dyn Any>) {
        self.machine.restore(version, *copy.downcast().expect("both state machines have the same type"));
    }

    fn working_copy(&self) -> Option<Box<dyn WorkingCopy>> {
        (self.copy)(&self.machine)
    }
}

fn wake<S: StateMachine>(machine: &mut S, context: &Context) {
    if context.begin_wake(|| machine.next_wake()) {
        machine.wake(context);
    }
}

/// Nanoseconds since the Unix epoch.
pub(crate) fn nanos_of(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos())
        .unwrap_or(u64::MAX)
}

/// Appends a reply, or the reason why it cannot be encoded.
#[inline]
pub(super) fn push_reply_of<S: Service>(
    context: &Context,
    encoding: Encoding,
    reply: &S::Reply,
    replies: &mut BytesMut,
) {
    if let Err(error) = push_reply_with(replies, |out| Values::<S>::write(encoding, reply, out.writer())) {
        push_unencodable(context, &error, replies);
    }
}

#[cold]
fn push_unencodable(context: &Context, error: &dyn std::fmt::Display, replies: &mut BytesMut) {
    crate::throttled!(error, index = context.index(), %error, "the reply to a command cannot be encoded");
    push_reply(
        replies,
        Err(&format!("the command was carried out, but its reply cannot be encoded: {error}")),
    );
}

pub(super) fn push_answer_of<S: Service>(encoding: Encoding, answer: &S::Answer, answers: &mut BytesMut) {
    push_answer_with(answers, QUERY_BYTES_MAX, |out| Values::<S>::write(encoding, answer, out.writer()));
}

/// Decodes a command by the rules of the given versions, so that all replicas get the same result.
///
/// A leader of release 0.1 may let a command into the log that only a newer build of the service can decode. Replicas of release 0.1 skip
/// such a command. So a newer replica must skip this command, too, although the newer replica could decode it.
fn decode_command<S: StateMachine>(
    payload: &[u8],
    library: u32,
    service: u32,
) -> Result<(S::Command, Encoding), CodecError> {
    if Values::<S>::DESCRIBES && Values::<S>::at(service) == Encoding::SelfDescribing {
        return Values::<S>::decode_logged(payload).map(|command| (command.value, command.encoding));
    }
    if library > 0 {
        return Ok((Bincode::decode(payload)?, Encoding::Bincode));
    }
    let command = Bincode::decode_as_in_0_1(payload)?;
    check_version(S::version_needed(&command), service)?;
    Ok((command, Encoding::Bincode))
}

/// Sets the encoding for the events of a record.
fn choose_encoding<S: StateMachine>(context: &Context) {
    if Values::<S>::DESCRIBES {
        context.encode_events_as(Values::<S>::at(context.version()));
    }
}

/// Checks whether a command that needs version `needed` may enter the log while version `in_force` is in force.
pub(crate) fn check_version(needed: u32, in_force: u32) -> Result<(), CodecError> {
    if needed > in_force {
        return Err(CodecError::new(format!(
            "the command needs version {needed} of the service, and version {in_force} is in force until every member runs a build \
             that supports {needed}, and no hold keeps it back"
        )));
    }
    Ok(())
}

struct TypedCopy<S: Send>(UserValue<S>);

impl<S: PrimaryBackup> WorkingCopy for TypedCopy<S> {
    fn execute(&mut self, context: &Context, library: u32, request: &[u8]) -> Result<Vec<u8>, CodecError> {
        let request = Values::<S>::decode_new(request)?;
        check_version(request.version, context.version())?;
        let command = self.0.execute(context, request.value);
        check_version(S::version_needed(&command), context.version())?;
        let mut payload = Vec::with_capacity(120);
        Values::<S>::write_proposal(request.encoding, &command, &mut payload)
            .map_err(|error| error.within("its outcome cannot be encoded"))?;
        if payload.len() > PAYLOAD_BYTES_MAX {
            let bytes = payload.len();
            return Err(CodecError::new(format!(
                "its outcome has {bytes} bytes, at most {PAYLOAD_BYTES_MAX} are allowed"
            )));
        }
        // Apply the command that was decoded from the bytes, not the original value. Serde may leave out fields, and the replicas get only
        // the bytes.
        let command = match library {
            0 => decode_command::<S>(&payload, library, context.version()).map(|(command, _)| command),
            _ => Values::<S>::decode_new(&payload).and_then(|command| {
                check_version(command.version, context.version()).map(|()| command.value)
            }),
        };
        let command = command.map_err(|error| error.within("its outcome cannot be decoded again"))?;
        if !planted::is(Bug::CopyStandsStill) {
            self.0.apply(context, command);
        }
        Ok(payload)
    }

    fn wake(&mut self, context: &Context) {
        if !planted::is(Bug::CopySkipsWake) {
            wake(&mut *self.0, context);
        }
    }
}
