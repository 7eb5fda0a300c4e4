//! The commands, queries and answers of the simulated service. They wrap the user's own types.

use std::fmt;
use std::time::SystemTime;

use lovebird_core::service::context::Context;
use lovebird_core::service::event_type::Event;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::faults::{self, Build};

/// The id of a proposal. Each id is unique in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProposalId {
    /// The client.
    pub client: u64,
    /// The number that the client gave to this proposal.
    pub number: u64,
}

impl fmt::Display for ProposalId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command {} of client {}", self.number, self.client)
    }
}

/// The context of a command as numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The log index.
    pub index: u64,
    /// The term.
    pub term: u64,
    /// Log time, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// The first random number.
    pub random: u64,
    /// The version in force. It may be the version that the simulator adds to the user's versions.
    pub version: u32,
}

impl Stamp {
    /// The events that the wrapper emits for this record: none, one or two.
    pub(crate) fn events(self) -> impl Iterator<Item = u64> {
        (0..self.random % 3).map(move |number| self.random ^ number)
    }

    pub(crate) fn of(context: &Context) -> Stamp {
        Stamp {
            index: context.index(),
            term: context.term(),
            time: nanos(context.time()),
            random: context.random().next_u64(),
            version: context.version(),
        }
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stamp { index, term, time, random, version } = self;
        let version = super::version::of_user(*version);
        let (seconds, nanos) = (time / 1_000_000_000, time % 1_000_000_000);
        write!(
            f,
            "log index {index}, term {term}, log time {seconds}.{nanos:09}, random {random:016x}, version {version}"
        )
    }
}

/// One of the [events](Stamp::events) of the wrapper. Its keys are its own number, one of a few classes, and [`StampEvent::ANY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct StampEvent(pub(crate) u64);

impl StampEvent {
    pub(crate) const ANY: &str = "any";

    /// The key that a fifth of all events have.
    pub(crate) fn class_of(number: u64) -> String {
        format!("class {}", number % 5)
    }

    pub(crate) fn has_key(self, key: &str) -> bool {
        self.keys().iter().any(|own| own == key)
    }
}

impl Event for StampEvent {
    fn keys(&self) -> Vec<String> {
        vec![self.0.to_string(), StampEvent::class_of(self.0), StampEvent::ANY.to_owned()]
    }
}

/// Nanoseconds since the Unix epoch.
pub(crate) fn nanos(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}

/// The context of a command, and the digest of the state before the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreState {
    /// The context.
    pub stamp: Stamp,
    /// The state's digest.
    pub digest: u64,
}

impl fmt::Display for PreState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "state {:016x} at {}", self.digest, self.stamp)
    }
}

/// A special property of a proposal or command, in addition to the user's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProposalKind {
    /// No special property.
    #[default]
    Plain,
    /// Only the newer build of the service supports this command.
    Newer,
    /// The service panics when it executes this request as a primary.
    Panics,
    /// No build can decode this command.
    Unreadable,
}

impl Serialize for ProposalKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(*self as u8)
    }
}

impl<'de> Deserialize<'de> for ProposalKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match u8::deserialize(deserializer)? {
            0 => Ok(ProposalKind::Plain),
            1 if faults::build() == Build::Newer => Ok(ProposalKind::Newer),
            2 => Ok(ProposalKind::Panics),
            other => Err(D::Error::custom(format!("this build does not support commands of kind {other}"))),
        }
    }
}

/// A proposal or a command with its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaggedCommand<T> {
    /// Its special property.
    pub mark: ProposalKind,
    /// The id.
    pub name: ProposalId,
    /// The user's command or request.
    pub content: T,
    /// The state and context on which the primary executed the request. Only used in the primary-backup model.
    pub pre_state: Option<PreState>,
}

/// A query to the user's state machine, or to the wrapper around this state machine.
#[derive(Debug, Serialize, Deserialize)]
pub enum Query<Q> {
    /// A query of the user's type.
    User(Q),
    /// Asks for the digest of the state.
    Digest,
    /// Makes the service panic.
    Panics,
    /// Asks for an answer of this many bytes.
    Large(u32),
}

/// The answer to a [`Query`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer<A> {
    /// Answers [`Query::User`]. The checker stores the context of the query under the number in the second field.
    User(A, usize),
    /// Answers [`Query::Digest`] with the last applied log index and the digest of the state.
    Digest(u64, u64),
    /// Answers [`Query::Large`].
    Large(Vec<u8>),
}
