//! Checks that several scenarios share.

use std::fmt::Debug;
use std::pin::pin;

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use lovebird_core::ports::transport::{Endpoint, Replies, TransportError};

use super::streams::{end, next};
use super::{Event, Events, assert_calls_work};
use crate::limits::MESSAGE_BYTES_MAX;

/// Drops a hanging call after its request has arrived. The node must drop the handler.
pub(super) async fn assert_drop_cancels(
    call: impl Future + Unpin,
    events: &mut Events,
    name: &str,
    request: &impl Debug,
) {
    match select(call, pin!(events.expect_request(name, request))).await {
        Either::Left(_) => panic!("the call `{name}` should hang, but it returned"),
        Either::Right(((), call)) => drop(call),
    }
    assert_eq!(events.next().await, Event::Dropped);
}

/// Leaves an endless stream with replies of 1 MiB unread. Calls must still work, and the transport must limit the buffered data.
pub(super) async fn assert_back_pressure<T>(
    proxy: &dyn Endpoint,
    events: &mut Events,
    mut replies: Replies<T>,
) {
    assert_eq!(events.next().await, Event::ReplySent);
    for _ in 0..10 {
        assert_calls_work(proxy).await;
    }
    let mut sent = 1;
    while let Some(event) = events.next().now_or_never() {
        sent += usize::from(event == Event::ReplySent);
    }
    assert!(sent < 200, "{sent} MiB were sent to a caller that reads nothing");
    assert!(next(&mut replies).await.is_ok(), "the caller can still read the buffered replies");
    drop(replies);
    events.expect_drop().await;
}

/// Checks that the stream ends with a broken connection to `address`, and that the node drops the handler.
pub(super) async fn assert_broken<T: Debug>(replies: &mut Replies<T>, events: &mut Events, address: &str) {
    match next(replies).await {
        Err(TransportError::Broken { address: at, .. }) => assert_eq!(at, address),
        other => panic!("expected a broken connection, got {other:?}"),
    }
    end(replies).await;
    events.expect_drop().await;
}

/// Checks that the stream ends with an error about the size limit, and that calls still work.
pub(super) async fn assert_reply_too_large<T>(
    proxy: &dyn Endpoint,
    events: &mut Events,
    replies: &mut Replies<T>,
) {
    match next(replies).await {
        Err(TransportError::Broken { reason, .. }) => {
            assert!(reason.contains(&MESSAGE_BYTES_MAX.to_string()), "{reason}");
        }
        Err(error) => panic!("expected a broken stream, got: {error}"),
        Ok(_) => panic!("a reply over the limit arrived"),
    }
    end(replies).await;
    events.expect_drop().await;
    assert_calls_work(proxy).await;
}
