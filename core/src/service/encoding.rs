//! Chooses the [`Encoding`] for each value of a service.
//!
//! | value | encoding |
//! |---|---|
//! | snapshot, event | that of the version in force |
//! | command, query | that of the version which its client has last seen |
//! | reply, answer | that of its command or query. So older clients keep working after a switch |
//!
//! A reader goes by the value's mark. A service with bincode never looks for the mark, and compiles no code for CBOR.

use std::io::{self, Read, Write};
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Service;
use super::outline::Outline;
use super::panics::contain;
use super::state_machine::Snapshot;
use super::text::describe_decoded;
use crate::format::codec::layout::Layouts;
use crate::format::codec::probe::{layout, unfit_part};
use crate::format::codec::{Bincode, Codec, CodecError, Data, Encoding, UnfitState, cbor, unfit};
use crate::format::reply::Reply;
use crate::planted::{self, Bug};

/// Encodes and decodes the values of the service `S`.
#[derive(Debug)]
pub struct Values<S>(PhantomData<S>);

/// A value that has just been decoded.
pub(crate) struct Decoded<T> {
    pub(crate) value: T,
    pub(crate) encoding: Encoding,
    /// The version that the value needs, according to its sender. The reader's build may not know all of its fields.
    pub(crate) version: u32,
}

impl<S: Service> Values<S> {
    /// Whether some version is self-describing.
    pub const DESCRIBES: bool = S::DESCRIBED_SINCE.is_some();

    /// Whether the versions have different encodings.
    pub const SWITCHES: bool = matches!(S::DESCRIBED_SINCE, Some(2..));

    /// Whether [`Values::unstated_version`] can exceed 1.
    pub const HAS_UNSTATED_VERSIONS: bool =
        S::PROPOSAL_VERSION_MAX > 1 && matches!(Self::at(2), Encoding::Bincode);

    /// The encoding of the newest version.
    pub const NEWEST: Encoding = Self::at(u32::MAX);

    /// The encoding of a version.
    pub const fn at(version: u32) -> Encoding {
        match S::DESCRIBED_SINCE {
            Some(since) if version >= since => Encoding::SelfDescribing,
            _ => Encoding::Bincode,
        }
    }

    /// Encodes any value but a proposal.
    pub fn encode(encoding: Encoding, value: &impl Serialize) -> Result<Vec<u8>, CodecError> {
        let mut bytes = Vec::with_capacity(120);
        Self::write(encoding, value, &mut bytes).map(|()| bytes)
    }

    #[inline]
    pub(crate) fn write(
        encoding: Encoding,
        value: &impl Serialize,
        out: impl Write,
    ) -> Result<(), CodecError> {
        if Self::DESCRIBES && encoding == Encoding::SelfDescribing {
            return cbor::write(1, value, out).map_err(|error| CodecError::new(error.to_string()));
        }
        Bincode::encode_to(value, out)
    }

    /// Encodes a proposal, with the version that it needs.
    #[inline]
    pub fn write_proposal(
        encoding: Encoding,
        proposal: &S::Proposal,
        out: impl Write,
    ) -> Result<(), CodecError> {
        if Self::DESCRIBES {
            let version = S::version_of_proposal(proposal);
            if Self::at(version) == Encoding::SelfDescribing
                || Self::fitting(encoding, proposal) == Encoding::SelfDescribing
            {
                return cbor::write(version, proposal, out)
                    .map_err(|error| CodecError::new(error.to_string()));
            }
        }
        Bincode::encode_to(proposal, out)
    }

    /// The version that a proposal needs, if its bytes may not state it, and otherwise 1. The sender must see that version in force.
    #[inline]
    pub fn unstated_version(proposal: &S::Proposal) -> u32 {
        if !Self::HAS_UNSTATED_VERSIONS || planted::is(Bug::SendBeforeVersion) {
            return 1;
        }
        // Under this build's newest version, the leader knows all that this build knows. So it can judge a panic, or a need beyond.
        let needed = contain(|| S::version_of_proposal(proposal)).unwrap_or(u32::MAX);
        let needed = needed.clamp(1, S::PROPOSAL_VERSION_MAX);
        if Self::at(needed) == Encoding::Bincode { needed } else { 1 }
    }

    /// A value that bincode cannot hold is new in the version of the switch, whether or not its client has seen that version.
    pub(crate) fn fitting<T: Data>(encoding: Encoding, value: &T) -> Encoding {
        if Self::SWITCHES && encoding == Encoding::Bincode && Bincode::cannot_hold(value) {
            Encoding::SelfDescribing
        } else {
            encoding
        }
    }

    fn either<T: DeserializeOwned>(
        bytes: &[u8],
        is_new: bool,
        bincode: impl Fn(&[u8]) -> Result<T, CodecError>,
    ) -> Result<Decoded<T>, CodecError> {
        let plain = || bincode(bytes).map(|value| Decoded { value, encoding: Encoding::Bincode, version: 1 });
        let differs = || {
            CodecError::new("it was written with another `ENCODING` than this build has: only `ENCODING_SINCE` switches a running service".to_owned())
        };
        if Self::DESCRIBES {
            match bytes.strip_prefix(&cbor::MARK).map(|marked| cbor::decode(marked, is_new)) {
                Some(Ok((version, value))) => {
                    let version = version.max(S::DESCRIBED_SINCE.unwrap_or(1));
                    Ok(Decoded { value, encoding: Encoding::SelfDescribing, version })
                }
                // An array of bytes in bincode may begin like the mark.
                Some(Err(error)) if Self::SWITCHES => plain().map_err(|_| error),
                Some(Err(error)) => Err(error),
                None if is_new && !Self::SWITCHES => Err(differs()),
                None => plain().map_err(|error| {
                    CodecError::new(format!(
                        "{error} (it is still in bincode, so its type must not change yet)"
                    ))
                }),
            }
        } else {
            plain().map_err(|error| if bytes.starts_with(&cbor::MARK) { differs() } else { error })
        }
    }

    /// Decodes a command of the log.
    pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        Self::decode_logged(bytes).map(|decoded| decoded.value)
    }

    pub(crate) fn decode_logged<T: DeserializeOwned>(bytes: &[u8]) -> Result<Decoded<T>, CodecError> {
        if const { Self::DESCRIBES && !Self::SWITCHES } && !bytes.starts_with(&cbor::MARK) {
            warn_of_bincode();
        }
        Self::either(bytes, false, Bincode::decode)
    }

    /// Decodes a proposal or a query, within the limits for new values.
    pub(crate) fn decode_new<T: Data>(bytes: &[u8]) -> Result<Decoded<T>, CodecError> {
        Self::either(bytes, true, Bincode::decode_new)
    }

    /// Decodes a reply, an answer or an event.
    pub(crate) fn decode_response<T: Data>(bytes: &[u8]) -> Result<T, CodecError> {
        Self::either(bytes, false, Bincode::decode_response).map(|decoded| decoded.value)
    }

    /// Decodes an item in a batch of replies or events.
    pub fn decode_reply<T: Data>(reply: Reply) -> Result<T, CodecError> {
        reply.decode(Self::decode_response)
    }

    /// Shows an encoded value in one line.
    pub fn describe<T: Data>(bytes: &[u8]) -> String {
        describe_decoded(|| Self::decode::<T>(bytes))
    }

    /// The outline of an encoded reply.
    pub fn outline_reply(bytes: &[u8]) -> Outline {
        let outline = contain(|| Self::decode_response::<S::Reply>(bytes).map(|reply| Outline::of(&reply)));
        outline.ok().and_then(Result::ok).unwrap_or(Outline::Name("undecodable"))
    }

    /// Writes a state that was captured under this version.
    pub fn write_state(version: u32, state: &S::Snapshot, out: &mut dyn Write) -> io::Result<()> {
        if Self::DESCRIBES && Self::at(version) == Encoding::SelfDescribing {
            return state.write_described(out);
        }
        state.write(out)
    }

    /// Reads a whole state. Fails if bytes remain after the state: the user's type then reads less than it writes.
    pub fn read_state(version: u32, input: &mut dyn Read) -> io::Result<S::Snapshot> {
        let state = if Self::DESCRIBES && Self::at(version) == Encoding::SelfDescribing {
            S::Snapshot::read_described(version, input)?
        } else {
            S::Snapshot::read(version, input).map_err(|error| {
                let part = UnfitState::caused(&error).then(S::Snapshot::unfit_part).flatten();
                let hint = "it is still in bincode, so its type must not change yet";
                let error = if Self::SWITCHES {
                    UnfitState::reword(&error, format!("{error} ({hint})"))
                } else {
                    error
                };
                part.map_or(error, |name| io::Error::other(UnfitState(unfit(name))))
            })?
        };
        match io::copy(&mut input.take(1), &mut io::sink())? {
            0 => Ok(state),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "bytes are left over after the state: its type reads less than it writes",
            )),
        }
    }

    /// See [`Snapshot::fingerprint`]. Variants with names cannot be confused.
    pub(crate) fn fingerprint(version: u32, state: &S::Snapshot) -> io::Result<u64> {
        if Self::at(version) == Encoding::Bincode { state.fingerprint() } else { Ok(0) }
    }

    /// The layouts of the values that a node stores with bincode. `name` is that of the service's groups, or `None` for the first group.
    pub fn layouts(name: Option<&str>) -> Layouts {
        // The search gives made-up values to the user's code, which may panic.
        if const { (Self::DESCRIBES && !Self::SWITCHES) || cfg!(panic = "abort") } {
            return Layouts::new();
        }
        let searches = [
            ("commands", layout::<S::Command> as fn() -> _),
            ("replies", layout::<S::Reply>),
            ("snapshots", S::Snapshot::stored_layout),
        ];
        let owner = name.map(|name| format!(" of `{name}`")).unwrap_or_default();
        let found = searches.map(|(values, search)| {
            let mut layout = contain(search).ok()?;
            layout.is_last = Self::SWITCHES;
            Some((format!("the {values}{owner}"), layout))
        });
        found.into_iter().flatten().collect()
    }

    /// Fails if a part of the service's types cannot work with its encoding. Events and `skip_serializing_if` show only in a value.
    pub fn check_types() -> Result<(), String> {
        // The search gives made-up values to the user's code, which may panic.
        if const { Self::DESCRIBES || cfg!(panic = "abort") } {
            return Ok(());
        }
        let searches = [
            ("commands", unfit_part::<S::Command> as fn() -> _),
            ("requests", unfit_part::<S::Proposal>),
            ("replies", unfit_part::<S::Reply>),
            ("queries", unfit_part::<S::Query>),
            ("answers", unfit_part::<S::Answer>),
            ("snapshots", S::Snapshot::unfit_part),
        ];
        match searches.into_iter().find_map(|(values, search)| Some((values, contain(search).ok()??))) {
            Some((values, name)) => {
                Err(format!("the {values} of `{}` cannot work: {}", std::any::type_name::<S>(), unfit(name)))
            }
            None => Ok(()),
        }
    }
}

#[cold]
fn warn_of_bincode() {
    crate::throttled!(
        warn,
        "the log has commands in bincode, but the service lacks `ENCODING_SINCE`: its older builds cannot work with this one, or read its snapshots"
    );
}
