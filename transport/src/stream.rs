//! Sends and receives streams of requests. All transports use this code.
//!
//! The core's request streams carry no errors: if a stream breaks, the handler sees only that the stream has ended. The cause is kept in a
//! [`ErrorSlot`], and becomes the last item of the replies.

use std::future::ready;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::stream::{self, AbortHandle, Abortable, BoxStream, Stream, StreamExt};
use lovebird_core::ports::transport::{Replies, TransportError, TransportResult};

use crate::limits::check_size;
use crate::wire::{Frame, Message, Wire};

/// Error that ended a stream of requests, if there was one.
#[derive(Clone, Debug, Default)]
pub(crate) struct ErrorSlot(Arc<OnceLock<TransportError>>);

impl ErrorSlot {
    fn set(&self, error: TransportError) {
        tracing::debug!(%error, "a stream of requests failed");
        // A stream ends at its first fault, so there is never a second fault to record.
        let _ = self.0.set(error);
    }
}

/// Ends a stream of requests when it is dropped.
#[derive(Debug)]
pub(crate) struct CancelGuard(AbortHandle);

impl Drop for CancelGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The sender's handles for a stream of requests.
#[derive(Debug)]
pub(crate) struct SenderHandles {
    /// Error that ended the stream.
    pub(crate) error_slot: ErrorSlot,
    /// Ends the stream when dropped.
    pub(crate) cancel: CancelGuard,
}

/// Converts the opening and the requests to protobuf messages. If a request is too large to send, the stream ends before this request.
pub(crate) fn outgoing<O, M>(
    open: O,
    messages: BoxStream<'static, M>,
) -> (BoxStream<'static, Message>, SenderHandles)
where
    O: Send + 'static,
    M: Send + 'static,
    Frame<O, M>: Wire,
{
    let error_slot = ErrorSlot::default();
    let recorded = error_slot.clone();
    let frames = stream::once(ready(Frame::Open(open)))
        .chain(messages.map(Frame::Message))
        .map(Wire::into_message)
        .take_while(move |message| {
            let fits = check_size(message).map_err(|error| recorded.set(error)).is_ok();
            ready(fits)
        });
    let (handle, registration) = AbortHandle::new_pair();
    (Abortable::new(frames, registration).boxed(), SenderHandles { error_slot, cancel: CancelGuard(handle) })
}

/// Reads the opening of a stream, and returns it with the requests that follow. The returned stream ends before the first request that
/// cannot be decoded.
///
/// # Errors
/// Fails if the stream does not begin with an opening.
pub(crate) async fn incoming<O, M>(
    mut frames: Replies<Bytes>,
) -> TransportResult<(O, BoxStream<'static, M>, ErrorSlot)>
where
    O: Send + 'static,
    M: Send + 'static,
    Frame<O, M>: Wire,
{
    let malformed = |text: &str| TransportError::Malformed(text.to_owned());
    let decode = |frame: TransportResult<Bytes>| frame.and_then(Frame::<O, M>::from_bytes);
    let open = match frames.next().await.map(decode) {
        Some(Ok(Frame::Open(open))) => open,
        Some(Ok(Frame::Message(_))) => return Err(malformed("the stream does not begin with its opening")),
        Some(Err(error)) => return Err(error),
        // An honest caller may give up at any moment.
        None => {
            let reason = "the stream ended before its opening".to_owned();
            return Err(TransportError::Broken { address: "the sender".to_owned(), reason });
        }
    };
    let error_slot = ErrorSlot::default();
    let recorded = error_slot.clone();
    let messages = frames.scan((), move |(), frame| {
        ready(match decode(frame) {
            Ok(Frame::Message(message)) => Some(message),
            Ok(Frame::Open(_)) => {
                recorded.set(malformed("the stream was opened twice"));
                None
            }
            Err(error) => {
                recorded.set(error);
                None
            }
        })
    });
    Ok((open, messages.boxed(), error_slot))
}

/// Passes the replies on, and ends after the first reply that is an error. If there is no such reply, but the requests ended with an error,
/// this error becomes the last reply. Keeps the value `guard` until the replies end or are dropped.
pub(crate) fn end_with_error<T, H>(
    error_slot: ErrorSlot,
    guard: H,
    replies: impl Stream<Item = TransportResult<T>> + Send + 'static,
) -> Replies<T>
where
    T: Send + 'static,
    H: Send + 'static,
{
    let state = Some((Box::pin(replies), error_slot, guard));
    stream::unfold(state, |state| async move {
        let (mut replies, error_slot, guard) = state?;
        match replies.next().await {
            Some(Ok(reply)) => Some((Ok(reply), Some((replies, error_slot, guard)))),
            Some(Err(error)) => Some((Err(error), None)),
            None => error_slot.0.get().cloned().map(|error| (Err(error), None)),
        }
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use lovebird_core::format::identity::GroupId;
    use lovebird_core::ports::transport::{ProposalKind, ProposeOpen, ProposeRequest};

    use super::*;
    use crate::limits::MESSAGE_BYTES_MAX;
    use crate::proto;

    type Requests = BoxStream<'static, ProposeRequest>;

    fn request(id: u64, bytes: usize) -> ProposeRequest {
        let batch = vec![0; bytes].into();
        ProposeRequest {
            id,
            is_divisible: false,
            kind: ProposalKind::Commands,
            timeout_ms: 1,
            codec: 1,
            count: 1,
            batch,
        }
    }

    fn open(group: GroupId) -> proto::ProposeMessage {
        Frame::<_, ProposeRequest>::Open(ProposeOpen { group, ..ProposeOpen::default() }).into_proto()
    }

    fn message(id: u64) -> proto::ProposeMessage {
        Frame::<ProposeOpen, _>::Message(request(id, 3)).into_proto()
    }

    fn decoded(message: Message) -> proto::ProposeMessage {
        crate::wire::decode(message.to_bytes()).unwrap()
    }

    /// Reads all frames. Returns the ids of the requests, and the error that ended the requests, if there was one.
    fn read(frames: Vec<proto::ProposeMessage>) -> TransportResult<(Vec<u64>, Option<TransportError>)> {
        let frames = stream::iter(frames).map(|frame| Ok(Message::new(frame).to_bytes())).boxed();
        let (_, requests, error_slot): (ProposeOpen, Requests, ErrorSlot) =
            incoming(frames).now_or_never().unwrap()?;
        let ids = requests.map(|request| request.id).collect().now_or_never().unwrap();
        let last = end_with_error(error_slot, (), stream::empty::<TransportResult<()>>())
            .next()
            .now_or_never()
            .unwrap();
        Ok((ids, last.map(|last| last.unwrap_err())))
    }

    #[test]
    fn a_stream_that_is_not_opened_is_malformed() {
        assert_eq!(
            read(vec![message(1)]).unwrap_err().to_string(),
            "malformed: the stream does not begin with its opening"
        );
        assert!(matches!(read(vec![]), Err(TransportError::Broken { .. })));
    }

    #[test]
    fn a_malformed_request_ends_the_stream_with_an_error() {
        assert_eq!(read(vec![open(1), message(1), message(2)]), Ok((vec![1, 2], None)));

        let (ids, error) = read(vec![open(1), message(1), open(1), message(2)]).unwrap();
        assert_eq!(ids, [1]);
        assert_eq!(error.unwrap().to_string(), "malformed: the stream was opened twice");

        let (ids, error) = read(vec![open(1), message(1), proto::ProposeMessage { kind: None }]).unwrap();
        assert_eq!(ids, [1]);
        assert_eq!(error.unwrap().to_string(), "malformed: missing kind");
    }

    #[test]
    fn a_stream_ends_before_a_request_that_is_too_large() {
        let requests = stream::iter([request(1, 3), request(2, MESSAGE_BYTES_MAX), request(3, 3)]).boxed();
        let (frames, out) = outgoing(ProposeOpen::default(), requests);
        let frames: Vec<proto::ProposeMessage> = frames.map(decoded).collect().now_or_never().unwrap();
        assert_eq!(frames, [open(0), message(1)]);
        let mut replies = end_with_error(out.error_slot, out.cancel, stream::iter([Ok(1)]));
        assert_eq!(replies.next().now_or_never().unwrap(), Some(Ok(1)));
        let error = replies.next().now_or_never().unwrap().unwrap().unwrap_err();
        assert!(
            matches!(&error, TransportError::Refused(refusal) if refusal.reason.contains("at most")),
            "{error}"
        );
        assert_eq!(replies.next().now_or_never().unwrap(), None);
    }

    #[test]
    fn dropping_the_handles_ends_the_requests() {
        let (frames, out) = outgoing(ProposeOpen::default(), stream::pending::<ProposeRequest>().boxed());
        let mut frames = frames.map(decoded);
        assert_eq!(frames.next().now_or_never().unwrap(), Some(open(0)));
        assert_eq!(frames.next().now_or_never(), None, "there is nothing to send yet");
        drop(out);
        assert_eq!(frames.next().now_or_never(), Some(None));
    }
}
