//! Scenarios for named calls and for the codes of refusals.

use bytes::Bytes;
use futures_util::StreamExt;
use lovebird_core::ports::transport::TransportError;
use lovebird_core::ports::transport::refusal::{Code, Refusal};

use super::{Behavior, Fixture, in_time, node};
use crate::limits::TEXT_BYTES_MAX;

pub(crate) async fn a_call_of_any_name_arrives(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let (name, request) = ("of_a_later_version".to_owned(), Bytes::from_static(b"\0\xff"));
    let replies = in_time("a call", proxy.call(name.clone(), request.clone())).await.unwrap();
    assert_eq!(in_time("its end", replies.collect::<Vec<_>>()).await, [Ok(request.clone())]);
    events.expect_request("call", &(name, request)).await;
}

pub(crate) async fn a_refusal_keeps_its_code_with_any_text(fixture: &mut impl Fixture) {
    for (code, text) in [
        (Code::NoReplayFree, "all replays are busy".to_owned()),
        (Code::NoReplayFree, "x".repeat(2 * TEXT_BYTES_MAX)),
        (Code::Other, "no replay is free".to_owned()),
    ] {
        let refusal = TransportError::Refused(Refusal::temporary(text).with_code(code));
        let (at_once, _events) = node(fixture, Behavior::Fail(refusal.clone())).await;
        let (later, _events) = node(fixture, Behavior::FailLater(refusal)).await;
        let mut pieces = in_time("an export", later.export(0)).await.unwrap().skip(1);
        for error in [
            in_time("a refusal", at_once.status(0)).await.unwrap_err(),
            in_time("a refusal", pieces.next()).await.unwrap().unwrap_err(),
        ] {
            assert!(matches!(&error, TransportError::Refused(refusal) if refusal.code == code), "{error}");
        }
    }
}
