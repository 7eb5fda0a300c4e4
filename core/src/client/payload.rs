//! An encoded command, until its outcome arrives.
//!
//! Encoding runs the user's code, so it must not hold the lock of a shared message. A shared chunk would need no lock, but one slow command
//! would keep the whole chunk in memory. So a short command is stored inline, and is copied from there into the message.

use std::io::{self, Write};

use serde::Serialize;

use super::refused;
use super::unencodable;
use crate::error::ProposeError;
use crate::format::codec::{Bincode, CodecError, Encoding};
use crate::format::record::PAYLOAD_BYTES_MAX;
use crate::service::Service;
use crate::service::encoding::Values;

/// A command of at most this length needs no allocation.
const SHORT_BYTES_MAX: usize = 126;

/// One encoded command.
#[derive(Clone, Debug)]
pub(crate) struct Payload {
    buffer: Buffer,
    /// See [`Values::unstated_version`].
    pub(super) version: u32,
}

#[derive(Clone, Debug)]
enum Buffer {
    Short { length: u8, bytes: [u8; SHORT_BYTES_MAX] },
    Long(Vec<u8>),
}

impl Default for Buffer {
    fn default() -> Self {
        Buffer::Short { length: 0, bytes: [0; SHORT_BYTES_MAX] }
    }
}

impl Payload {
    /// Encodes a command. Fails if the command cannot be encoded or is too large.
    pub(super) fn of<S: Service>(
        encoding: Encoding,
        proposal: &S::Proposal,
    ) -> Result<Payload, ProposeError> {
        Payload::written_by(Values::<S>::unstated_version(proposal), |out| {
            Values::<S>::write_proposal(encoding, proposal, out)
        })
    }

    /// Encodes a value of the library.
    pub(super) fn encode<T: Serialize>(value: &T) -> Result<Payload, ProposeError> {
        Payload::written_by(1, |out| Bincode::encode_to(value, out))
    }

    fn written_by(
        version: u32,
        write: impl FnOnce(&mut Buffer) -> Result<(), CodecError>,
    ) -> Result<Payload, ProposeError> {
        let mut payload = Payload { buffer: Buffer::default(), version };
        write(&mut payload.buffer)
            .map_err(|error| unencodable(error.within("the command cannot be encoded")))?;
        let bytes = payload.as_slice().len();
        if bytes > PAYLOAD_BYTES_MAX {
            return Err(refused(format!(
                "the command has {bytes} bytes, at most {PAYLOAD_BYTES_MAX} are allowed"
            )));
        }
        Ok(payload)
    }

    #[inline]
    pub(super) fn as_slice(&self) -> &[u8] {
        self.buffer.as_slice()
    }
}

impl Buffer {
    #[inline]
    fn as_slice(&self) -> &[u8] {
        match self {
            Buffer::Short { length, bytes } => &bytes[..usize::from(*length)],
            Buffer::Long(bytes) => bytes,
        }
    }

    /// Moves the bytes to the heap, and appends `more`.
    fn spill(&mut self, more: &[u8]) {
        let mut long = Vec::with_capacity(2 * SHORT_BYTES_MAX + more.len());
        long.extend_from_slice(self.as_slice());
        long.extend_from_slice(more);
        *self = Buffer::Long(long);
    }
}

impl Write for Buffer {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        self.write_all(more).map(|()| more.len())
    }

    #[inline]
    fn write_all(&mut self, more: &[u8]) -> io::Result<()> {
        match self {
            Buffer::Short { length, bytes } => match bytes[usize::from(*length)..].get_mut(..more.len()) {
                Some(room) => {
                    room.copy_from_slice(more);
                    *length += more.len() as u8;
                }
                None => self.spill(more),
            },
            Buffer::Long(bytes) => bytes.extend_from_slice(more),
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::format::codec::Codec;

    #[test]
    fn a_payload_has_the_bytes_of_the_codec_at_every_length() {
        for length in 0..3 * SHORT_BYTES_MAX {
            let command = (1_000_u32, "a".repeat(length), vec![7_u8; length % 5]);
            let (payload, expected) =
                (Payload::encode(&command).unwrap(), Bincode::encode(&command).unwrap());
            assert_eq!(payload.as_slice(), expected);
            assert_eq!(matches!(payload.buffer, Buffer::Short { .. }), expected.len() <= SHORT_BYTES_MAX);
        }
    }
}
