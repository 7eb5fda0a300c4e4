//! The self-describing encoding: [`MARK`], the version of the service that the value needs, and the value. Both are CBOR (RFC 8949).
//!
//! A value has the shape that it has in JSON, and types choose their readable form. serde needs that inside of `tag`, `untagged` and
//! `flatten`.
//!
//! | serde | CBOR |
//! |---|---|
//! | struct, map | a map of indefinite length, in the order of the value. A map's keys may have any type |
//! | sequence, tuple | an array of indefinite length |
//! | variant | its name, or a map from its name to its content |
//! | `None`, unit | null |
//! | `Some(x)` | `x`. If that is null, [`SOME_TAG`] precedes it |
//! | integer | its shortest form; a bignum of 16 bytes beyond 64 bits |
//!
//! The usual mapping of serde to CBOR reads `Some(None)` and `Some(Value::Null)` as `None`. A replica that restores such a state would differ
//! from the others. For this reason, and for the limit on memory, the mapping is our own. `tests` reads its bytes with `ciborium`.

pub(super) mod bare;
mod decoder;
mod encoder;
#[cfg(all(test, not(madsim)))]
mod tests;

use std::io::{self, Read, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{CodecError, DEPTH_DECODED_MAX, DEPTH_MAX, MEMORY_MAX, left_over};
use decoder::Decoder;
use encoder::Encoder;

/// A byte with which no number, length or variant of bincode begins, and CBOR's own mark.
pub(crate) const MARK: [u8; 4] = [0xff, 0xd9, 0xd9, 0xf7];

/// What [`write()`] makes of `()`.
pub(crate) const UNIT: [u8; 6] = [MARK[0], MARK[1], MARK[2], MARK[3], 1, NULL];

// The major types, as the first three bits of an item.
const UNSIGNED: u8 = 0x00;
const NEGATIVE: u8 = 0x20;
const BYTES: u8 = 0x40;
const TEXT: u8 = 0x60;
const TAG: u8 = 0xc0;

// Whole first bytes.
const ARRAY: u8 = 0x9f;
const MAP: u8 = 0xbf;
const BIG_UNSIGNED: u8 = 0xc2;
const BIG_NEGATIVE: u8 = 0xc3;
const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;
const NULL: u8 = 0xf6;
const F32: u8 = 0xfa;
const F64: u8 = 0xfb;
const END: u8 = 0xff;

const SOME_TAG: u64 = 0xb1bd;

/// Writes a value of any size.
pub(crate) fn write(version: u32, value: &impl Serialize, mut out: impl Write) -> io::Result<()> {
    out.write_all(&MARK)?;
    let mut encoder = Encoder::new(out);
    version.serialize(&mut encoder)?;
    Ok(value.serialize(&mut encoder)?)
}

/// Decodes what follows the mark. Returns the version, too. A value that `is_new` has the stricter limits.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], is_new: bool) -> Result<(u32, T), CodecError> {
    let (depth, memory) = if is_new { (DEPTH_MAX, MEMORY_MAX) } else { (DEPTH_DECODED_MAX, usize::MAX) };
    let mut decoder = Decoder::new(bytes, None, depth, memory);
    let decoded = both(&mut decoder)?;
    match decoder.left() {
        0 => Ok(decoded),
        left => Err(left_over(left)),
    }
}

/// Reads what follows the mark, without limits, and no byte more. Use this only for trusted input.
pub(crate) fn read<T: DeserializeOwned>(input: &mut dyn Read) -> io::Result<T> {
    let mut decoder = Decoder::new(&[], Some(input), u32::MAX, usize::MAX);
    both(&mut decoder).map(|(_, value)| value).map_err(io::Error::other)
}

fn both<T: DeserializeOwned>(decoder: &mut Decoder<'_>) -> Result<(u32, T), CodecError> {
    let both = u32::deserialize(&mut *decoder).and_then(|version| Ok((version, T::deserialize(decoder)?)));
    both.map_err(|error| CodecError::new(error.0))
}
