//! Codecs turn the users' types into bytes and back.
//!
//! The default is bincode 2 in its standard configuration, which an entry's header names. A service may choose another [`Encoding`]. Each
//! value in that encoding begins with a mark, so one log, and even one entry, can hold both.

pub(crate) mod cbor;
mod decoder;
mod encoder;
pub(crate) mod probe;
mod retyped;
#[doc(hidden)]
pub mod layout;
#[cfg(all(test, not(madsim)))]
mod tests;

use std::any::type_name;
use std::io::{self, Read, Write};

use bincode::config::{self, Configuration, Limit, LittleEndian, Varint};
use bincode::error::DecodeError;
use bincode::serde::DecodeError as SerdeError;
use bytes::BufMut;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

#[doc(hidden)]
pub use cbor::bare::{from_cbor, is_same_cbor, to_cbor};
use decoder::Input;
use encoder::Encoder;

/// Nesting limit for new commands, requests and queries. Each struct, enum, list, map and option is one level. Deeper values are refused,
/// because decoding them could overflow the stack.
pub const DEPTH_MAX: u32 = 128;

/// Nesting limit for data that is already in the log, and for replies and answers. This limit is higher than [`DEPTH_MAX`]. So a later
/// version can lower [`DEPTH_MAX`] and still read old data.
const DEPTH_DECODED_MAX: u32 = 2 * DEPTH_MAX;

/// Memory limit for decoding a new command, request or query, in bytes. A few encoded bytes can become a large value, so this limit counts
/// the memory of structs, tuples, enums and options.
pub const MEMORY_MAX: usize = 256 << 20;

/// How a service's commands, replies, queries, answers, events and snapshots become bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Encoding {
    /// Compact, without names. Types that need names cannot use it: `tag`, `untagged`, `flatten`, `skip_serializing_if`, JSON values and
    /// decimals. A later version can add only variants, at the end of an enum.
    Bincode,
    /// CBOR with the names of fields and variants. Any serde type works, and a later version can add fields that have a default. Rename
    /// nothing in the serde form of a type.
    ///
    /// A map keeps its order. So, as with bincode, equal values have equal bytes unless they contain a `HashMap` or a `HashSet`. Use
    /// `bytes::Bytes` for binary data: a `Vec<u8>` is a list of numbers.
    SelfDescribing,
}

/// Ends each error about a type that bincode cannot hold. Clients of release 0.2.4 look for it, so never change it.
pub(crate) const REMEDY: &str = "add `const ENCODING: Encoding = Encoding::SelfDescribing;` to the service, and `ENCODING_SINCE` if it already runs";

/// Says that bincode cannot read this type.
pub(crate) fn unfit(name: &str) -> String {
    format!("bincode cannot read `{name}`, which needs a self-describing format: {REMEDY}")
}

/// The cause of an [`io::Error`] about a state that only a self-describing format can hold.
#[derive(Debug, Error)]
#[error("{0}")]
pub(crate) struct UnfitState(pub(crate) String);

impl UnfitState {
    pub(crate) fn caused(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<UnfitState>())
    }

    /// Gives `error` another text, and keeps its kind and this cause.
    pub(crate) fn reword(error: &io::Error, text: String) -> io::Error {
        if UnfitState::caused(error) {
            io::Error::new(error.kind(), UnfitState(text))
        } else {
            io::Error::new(error.kind(), text)
        }
    }
}

/// Types that can be a command, a reply, a query or an answer: all serde types that own their data.
///
/// With bincode, enum variants with `#[serde(skip)]` must come last. serde counts them when it writes, but not when it reads. So each later variant would
/// be read as the wrong one. A node refuses a command, a request or a query with such a variant, and takes no snapshot of such a state. A
/// client returns an error instead of such a reply or answer.
pub trait Data: Serialize + DeserializeOwned + Send + 'static {}

impl<T: Serialize + DeserializeOwned + Send + 'static> Data for T {}

/// A value could not be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct CodecError(pub String, pub Fault);

/// Says who is to blame for a [`CodecError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// This value, or these bytes.
    Value,
    /// The type, which only a self-describing format can hold.
    UnfitType,
}

impl CodecError {
    /// Creates the error about a value.
    pub fn new(reason: String) -> Self {
        CodecError(reason, Fault::Value)
    }

    /// Puts `context` before the reason.
    pub(crate) fn within(self, context: &str) -> Self {
        CodecError(format!("{context}: {self}"), self.1)
    }
}

/// Turns values into bytes and back.
pub trait Codec {
    /// The number of this codec in entry headers.
    const ID: u8;

    /// Encodes a value.
    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError>;

    /// Encodes a value and appends it to `out`. After an error, `out` may hold a part of the value.
    fn encode_into<T: Serialize>(value: &T, out: &mut impl BufMut) -> Result<(), CodecError>;

    /// Decodes a value. Fails if bytes remain after the value.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError>;

    /// Decodes a value that is not in the log yet. It may have at most [`DEPTH_MAX`] levels, and take at most [`MEMORY_MAX`] bytes. Fails
    /// if serde would read a wrong variant ([`Data`]).
    fn decode_new<T: Data>(bytes: &[u8]) -> Result<T, CodecError>;
}

/// bincode 2, `config::standard()`.
#[derive(Clone, Copy, Debug)]
pub struct Bincode;

impl Bincode {
    /// Encodes a value and writes it to `out`. After an error, `out` may hold a part of the value.
    pub(crate) fn encode_to<T: Serialize>(value: &T, out: impl Write) -> Result<(), CodecError> {
        let mut encoder = Encoder::new(out);
        value
            .serialize(&mut encoder)
            .map_err(|error| naming(type_name::<T>(), error.to_string(), encoder.is_unfit))
    }

    /// Whether only a self-describing format can write this value.
    pub(crate) fn cannot_write(value: &impl Serialize) -> bool {
        let mut bytes = Vec::new();
        let mut encoder = Encoder::new(&mut bytes);
        value.serialize(&mut encoder).is_err() && encoder.is_unfit
    }

    /// Whether only a self-describing format can read this value back.
    pub(crate) fn cannot_read<T: DeserializeOwned>(bytes: &[u8]) -> bool {
        let mut input = Input::new(bytes, usize::MAX);
        T::deserialize(input.decoder(DEPTH_DECODED_MAX)).is_err() && input.is_unfit
    }

    /// Whether only a self-describing format can write this value and read it back.
    pub(crate) fn cannot_hold<T: Data>(value: &T) -> bool {
        match Self::encode(value) {
            Ok(bytes) => Self::cannot_read::<T>(&bytes),
            Err(_) => Self::cannot_write(value),
        }
    }

    /// Returns the value, and the sum of the variant numbers in `bytes`.
    fn decode_within<T: DeserializeOwned>(
        bytes: &[u8],
        depth: u32,
        memory: usize,
    ) -> Result<(T, u64), CodecError> {
        let mut input = Input::new(bytes, memory);
        let value = T::deserialize(input.decoder(depth))
            .map_err(|error| naming(type_name::<T>(), error.0, input.is_unfit))?;
        match input.left() {
            0 => Ok((value, input.variant_sum)),
            left => Err(left_over(left)),
        }
    }

    /// Decodes a reply or an answer. Fails if serde would read a wrong variant ([`Data`]).
    pub(crate) fn decode_response<T: Data>(bytes: &[u8]) -> Result<T, CodecError> {
        Self::decode_within(bytes, DEPTH_DECODED_MAX, usize::MAX).and_then(check_variants)
    }

    /// Decodes a command in the same way as release 0.1: with bincode's own decoder, without a nesting limit. If a replica of release 0.1
    /// could not decode a command, the command had no effect. A replay must give the same result.
    pub(crate) fn decode_as_in_0_1<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        let limited: Configuration<LittleEndian, Varint, Limit<{ 16 << 20 }>> =
            config::standard().with_limit();
        let (value, used) = bincode::serde::decode_from_slice(bytes, limited)
            .map_err(|error| CodecError::new(error.to_string()))?;
        match bytes.len() - used {
            0 => Ok(value),
            left => Err(left_over(left)),
        }
    }
}

/// Fails if a variant with `#[serde(skip)]` has shifted a variant of this decoded value. `read` is the sum of the variant numbers in the
/// input. A shifted variant has a higher number when it is written again.
fn check_variants<T: Data>((value, read): (T, u64)) -> Result<T, CodecError> {
    let sum = |value: &T| {
        let mut encoder = Encoder::new(io::sink());
        value.serialize(&mut encoder).ok().map(|()| encoder.variant_sum)
    };
    if read == 0 {
        return Ok(value);
    }
    let Some(written) = sum(&value).filter(|written| *written > read) else { return Ok(value) };
    // A type may turn an old variant into a newer one on purpose. Such a value stays the same in a second round.
    match Bincode::decode::<T>(&Bincode::encode(&value)?) {
        Ok(again) if sum(&again) == Some(written) => Ok(value),
        _ => Err(CodecError::new(
            "an enum variant would be read as another one: put variants with `#[serde(skip)]` last"
                .to_owned(),
        )),
    }
}

/// Names the whole type if the error is about a part of it.
#[cold]
fn naming(name: &str, error: String, is_unfit: bool) -> CodecError {
    let is_unnamed = is_unfit && !error.contains(name);
    let reason = if is_unnamed { format!("in `{name}`, {error}") } else { error };
    CodecError(reason, if is_unfit { Fault::UnfitType } else { Fault::Value })
}

fn left_over(bytes: usize) -> CodecError {
    CodecError::new(format!("{bytes} bytes are left over after the value"))
}

impl Codec for Bincode {
    const ID: u8 = 1;

    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
        // Most commands fit, so they need one allocation.
        let mut bytes = Vec::with_capacity(120);
        Self::encode_to(value, &mut bytes)?;
        Ok(bytes)
    }

    fn encode_into<T: Serialize>(value: &T, out: &mut impl BufMut) -> Result<(), CodecError> {
        Self::encode_to(value, out.writer())
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        Self::decode_within(bytes, DEPTH_DECODED_MAX, usize::MAX).map(|(value, _)| value)
    }

    fn decode_new<T: Data>(bytes: &[u8]) -> Result<T, CodecError> {
        Self::decode_within(bytes, DEPTH_MAX, MEMORY_MAX).and_then(check_variants)
    }
}

/// Writes a value of any size to `out`.
pub fn write_to(value: &impl Serialize, out: &mut dyn Write) -> io::Result<()> {
    let mut encoder = Encoder::new(out);
    match value.serialize(&mut encoder) {
        Err(error) if encoder.is_unfit => {
            Err(io::Error::new(io::ErrorKind::InvalidInput, UnfitState(error.to_string())))
        }
        written => Ok(written?),
    }
}

/// Sums the numbers of all enum variants in a value. The sum does not depend on the order of a hash map.
pub(crate) fn variant_sum(value: &impl Serialize) -> io::Result<u64> {
    let mut sink = io::sink();
    let mut encoder = Encoder::new(&mut sink as &mut dyn Write);
    value.serialize(&mut encoder).map_err(io::Error::other)?;
    Ok(encoder.variant_sum)
}

/// Reads a value of any size from `input`. Use this only for trusted input. Snapshots are trusted, because their checksums are verified
/// while they are read.
pub fn read_from<T: DeserializeOwned>(mut input: &mut dyn Read) -> io::Result<T> {
    bincode::serde::decode_from_std_read(&mut input, config::standard()).map_err(|error| match error {
        DecodeError::Serde(SerdeError::AnyNotSupported | SerdeError::IdentifierNotSupported) => {
            io::Error::other(UnfitState(unfit(type_name::<T>())))
        }
        error => io::Error::other(error),
    })
}
