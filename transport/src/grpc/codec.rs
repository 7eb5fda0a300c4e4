//! Lets tonic's client carry the messages of any call. One codec serves all calls, so tonic's generic code is compiled only once.

use bytes::{Buf, Bytes};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::wire::Message;

/// What precedes a method's path in a request.
pub(super) const PACKAGE: &str = "/lovebird.v1.";

/// Length of the prefix of a message: one byte that says whether it is compressed, and four bytes for its length.
pub(super) const PREFIX_BYTES: usize = 5;

/// Encodes a message directly into tonic's buffer. A received message is a slice of tonic's buffer, so neither direction adds a copy.
pub(super) struct Untyped;

impl Codec for Untyped {
    type Decode = Bytes;
    type Decoder = Untyped;
    type Encode = Message;
    type Encoder = Untyped;

    fn encoder(&mut self) -> Untyped {
        Untyped
    }

    fn decoder(&mut self) -> Untyped {
        Untyped
    }
}

impl Encoder for Untyped {
    type Error = Status;
    type Item = Message;

    fn encode(&mut self, message: Message, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write_to(buffer);
        Ok(())
    }
}

impl Decoder for Untyped {
    type Error = Status;
    type Item = Bytes;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
