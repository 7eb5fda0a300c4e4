//! Batches of replies. A batch holds one reply for each command. The answers to queries have the same format.
//!
//! Each reply begins with a tag (1 byte: 0 reply, 1 undecodable) and a length (4 bytes, little-endian). If the tag is 0, the encoded reply
//! follows. If the tag is 1, an error text follows.

use std::fmt::Display;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::codec::CodecError;

const REPLY: u8 = 0;
const UNDECODABLE: u8 = 1;

/// The reply to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The state machine's reply, encoded.
    Reply(Bytes),
    /// An error text instead of a reply. There are two possible causes. The command could not be decoded, and had no effect. Or the command
    /// was carried out, but its reply could not be encoded. Queries and their answers can fail in the same two ways.
    Undecodable(String),
}

impl Reply {
    pub(crate) fn decode<T>(
        self,
        decode: impl FnOnce(&[u8]) -> Result<T, CodecError>,
    ) -> Result<T, CodecError> {
        match self {
            Reply::Reply(bytes) => decode(&bytes),
            Reply::Undecodable(reason) => Err(CodecError::new(reason)),
        }
    }
}

/// Maximum size of the replies in one message, in bytes. A larger message could not be sent.
pub(crate) const MESSAGE_REPLY_BYTES_MAX: usize = 32 << 20;

/// Length of the header before each reply, in bytes.
pub(crate) const HEADER_BYTES: usize = 5;

/// The header before an encoded value of this length.
pub(crate) fn header_of_reply(length: u32) -> [u8; HEADER_BYTES] {
    let [a, b, c, d] = length.to_le_bytes();
    [REPLY, a, b, c, d]
}

/// Appends one reply to a batch.
pub fn push_reply(out: &mut BytesMut, reply: Result<&[u8], &str>) {
    let (tag, bytes) = match reply {
        Ok(bytes) => (REPLY, bytes),
        Err(text) => (UNDECODABLE, text.as_bytes()),
    };
    out.reserve(HEADER_BYTES + bytes.len());
    out.put_u8(tag);
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

/// Appends one reply. `encode` writes the reply directly into the batch. After an error, the batch is unchanged.
pub(crate) fn push_reply_with<E>(
    out: &mut BytesMut,
    encode: impl FnOnce(&mut BytesMut) -> Result<(), E>,
) -> Result<(), E> {
    let start = out.len();
    out.put_slice(&[REPLY, 0, 0, 0, 0]);
    encode(out).inspect_err(|_| out.truncate(start))?;
    let length = (out.len() - start - HEADER_BYTES) as u32;
    out[start + 1..start + HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// Appends an answer. `encode` writes the answer directly into the batch. If `encode` fails or writes more than `bytes_max` bytes, appends
/// an error text instead.
pub(crate) fn push_answer_with<E: Display>(
    out: &mut BytesMut,
    bytes_max: usize,
    encode: impl FnOnce(&mut BytesMut) -> Result<(), E>,
) {
    let start = out.len();
    let pushed = push_reply_with(out, encode);
    let bytes = out.len() - start;
    let fault = match pushed {
        Ok(()) if bytes <= HEADER_BYTES + bytes_max => return,
        Ok(()) => {
            let bytes = bytes - HEADER_BYTES;
            format!("the answer has {bytes} bytes, at most {bytes_max} are allowed")
        }
        Err(error) => format!("the answer cannot be encoded: {error}"),
    };
    out.truncate(start);
    push_reply(out, Err(&fault));
}

/// Returns the replies of a batch, in order. Ends early if the bytes are damaged. So callers must check the number of replies.
pub fn replies(mut batch: Bytes) -> impl Iterator<Item = Reply> {
    std::iter::from_fn(move || {
        let reply = match first_reply(&batch)? {
            Ok(bytes) => Reply::Reply(batch.slice_ref(bytes)),
            Err(text) => Reply::Undecodable(text),
        };
        batch.advance(end_of_reply(&batch, 0)?);
        Some(reply)
    })
}

/// Returns the first reply of a batch, or the error text in its place. Returns `None` if the bytes are damaged.
#[inline]
pub(crate) fn first_reply(batch: &[u8]) -> Option<Result<&[u8], String>> {
    let bytes = batch.get(HEADER_BYTES..end_of_reply(batch, 0)?)?;
    match batch[0] {
        REPLY => Some(Ok(bytes)),
        UNDECODABLE => Some(Err(String::from_utf8_lossy(bytes).into_owned())),
        _ => None,
    }
}

/// Returns how many of the first `count` replies fit into `bytes_max` bytes in total.
pub(crate) fn leading_replies(batch: &[u8], count: u32, bytes_max: usize) -> u32 {
    let mut end = 0;
    for taken in 0..count {
        match end_of_reply(batch, end) {
            Some(next) if next <= batch.len().min(bytes_max) => end = next,
            _ => return taken,
        }
    }
    count
}

/// The end of the reply that begins at `start`. The length in the reply's header may be wrong, so this end may lie beyond the end of the
/// batch.
#[inline]
pub(crate) fn end_of_reply(batch: &[u8], start: usize) -> Option<usize> {
    let length = batch.get(start + 1..start + HEADER_BYTES)?.try_into().ok()?;
    Some(start + HEADER_BYTES + u32::from_le_bytes(length) as usize)
}

/// Splits off the first `count` replies of a batch, without copying. Returns `None` if the batch holds fewer replies.
pub fn split_replies(batch: &mut Bytes, count: u32) -> Option<Bytes> {
    let mut end = 0;
    for _ in 0..count {
        end = end_of_reply(batch, end)?;
    }
    (end <= batch.len()).then(|| batch.split_to(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_answer_becomes_an_error_text_and_harms_no_other() {
        let mut batch = BytesMut::new();
        for (text, outcome) in
            [("one", Ok(())), ("four", Ok(())), ("a", Err("no way to say this")), ("", Ok(()))]
        {
            push_answer_with(&mut batch, 3, |out| {
                out.put_slice(text.as_bytes());
                outcome
            });
        }
        let found: Vec<Reply> = replies(batch.freeze()).collect();
        let said = |text: &str| Reply::Undecodable(text.to_owned());
        assert_eq!(
            found,
            [
                Reply::Reply(Bytes::from_static(b"one")),
                said("the answer has 4 bytes, at most 3 are allowed"),
                said("the answer cannot be encoded: no way to say this"),
                Reply::Reply(Bytes::new()),
            ]
        );
    }
}
