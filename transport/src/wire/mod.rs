//! Converts the core's messages to protobuf and back. Received messages are checked.
//!
//! Both transports use only the trait [`Wire`] to handle messages, so they carry the same bytes.

mod clients;
mod outcomes;
mod queries;
mod subscriptions;
mod operators;
mod report;
mod groups;
mod history;
mod common;
mod peers;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use lovebird_core::format::codec::{Bincode, Codec, Data};
use lovebird_core::format::entry::{Entry, decode_entries};
use lovebird_core::ports::transport::calls::Traffic;
use lovebird_core::ports::transport::{TransportError, TransportResult};

/// A message of the core that has a protobuf form.
pub(crate) trait Wire: Sized + Send + 'static {
    /// The protobuf form.
    type Proto: prost::Message + Default + 'static;

    /// Converts to protobuf. This never fails for a valid message. The conversion panics if `Outcome::Parts` is nested. The
    /// contract forbids this, and protobuf cannot express it.
    fn into_proto(self) -> Self::Proto;

    /// Converts from protobuf.
    ///
    /// # Errors
    /// Returns [`TransportError::Malformed`] if a field is missing or out of range, or if a checksum does not match.
    fn from_proto(proto: Self::Proto) -> TransportResult<Self>;

    /// How a call that begins with this message appears on a network in memory, if the method alone does not tell.
    fn traffic(&self) -> Option<&'static Traffic> {
        None
    }

    /// Converts to a message that a transport can send.
    fn into_message(self) -> Message {
        Message::new(self.into_proto())
    }

    /// Decodes a message that a transport has received.
    fn from_bytes(bytes: Bytes) -> TransportResult<Self> {
        Self::from_proto(decode(bytes)?)
    }
}

/// A protobuf message of any type. It is not encoded yet, so that gRPC can encode it directly into its own buffer.
pub(crate) struct Message(Box<dyn Encode>);

/// The methods of [`prost::Message`] that transports need, without generic arguments.
trait Encode: Send + Sync {
    fn length(&self) -> usize;
    fn to_bytes(&self) -> Bytes;
    #[cfg(not(madsim))]
    fn write_to(&self, buffer: &mut tonic::codec::EncodeBuf<'_>);
    #[cfg(not(madsim))]
    fn append_to(&self, buffer: &mut Vec<u8>);
}

impl<P: prost::Message> Encode for P {
    fn length(&self) -> usize {
        self.encoded_len()
    }

    fn to_bytes(&self) -> Bytes {
        encode(self)
    }

    #[cfg(not(madsim))]
    fn write_to(&self, buffer: &mut tonic::codec::EncodeBuf<'_>) {
        self.encode(buffer).expect("the buffer grows");
    }

    #[cfg(not(madsim))]
    fn append_to(&self, buffer: &mut Vec<u8>) {
        self.encode_raw(buffer);
    }
}

impl Message {
    pub(crate) fn new(proto: impl prost::Message + 'static) -> Self {
        Message(Box::new(proto))
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.0.length()
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        self.0.to_bytes()
    }

    #[cfg(not(madsim))]
    pub(crate) fn write_to(&self, buffer: &mut tonic::codec::EncodeBuf<'_>) {
        self.0.write_to(buffer);
    }

    #[cfg(not(madsim))]
    pub(crate) fn append_to(&self, buffer: &mut Vec<u8>) {
        self.0.append_to(buffer);
    }
}

/// A message on a stream of requests.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Frame<O, M> {
    /// The opening, which is always the first message.
    Open(O),
    /// Each later message.
    Message(M),
}

/// Encodes a message.
fn encode(message: &impl prost::Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Decodes a message.
pub(crate) fn decode<P: prost::Message + Default>(bytes: Bytes) -> TransportResult<P> {
    P::decode(bytes).map_err(|error| TransportError::Malformed(error.to_string()))
}

/// Returns a required field.
fn required<T>(field: Option<T>, name: &str) -> TransportResult<T> {
    field.ok_or_else(|| TransportError::Malformed(format!("missing {name}")))
}

/// Converts a protobuf number to a value of an enum. Unknown numbers are refused. If the code guessed a value, the node could do something
/// that the caller did not ask for.
fn known_variant<T: TryFrom<i32>>(number: i32, name: &str) -> TransportResult<T> {
    T::try_from(number).map_err(|_| TransportError::Malformed(format!("unknown {name} {number}")))
}

/// Decodes entries and verifies their checksums.
fn entries(bytes: Bytes) -> TransportResult<Vec<Entry>> {
    decode_entries(bytes).map_err(|error| TransportError::Malformed(error.to_string()))
}

/// Converts an optional field.
fn convert_optional<T: Wire>(field: Option<T::Proto>) -> TransportResult<Option<T>> {
    field.map(T::from_proto).transpose()
}

/// Converts a required field.
fn convert_required<T: Wire>(field: Option<T::Proto>, name: &str) -> TransportResult<T> {
    T::from_proto(required(field, name)?)
}

/// Encodes one of the core's own types, which protobuf carries as bytes.
fn write(value: &impl Data) -> Bytes {
    Bincode::encode(value).expect("the core's types are plain data").into()
}

/// Decodes the result of [`write()`].
fn read<T: Data>(bytes: &[u8], name: &str) -> TransportResult<T> {
    Bincode::decode_new(bytes).map_err(|error| TransportError::Malformed(format!("invalid {name}: {error}")))
}
