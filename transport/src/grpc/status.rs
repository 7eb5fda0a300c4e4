//! Converts errors to gRPC status codes and back.
//!
//! | code | meaning |
//! |---|---|
//! | `FAILED_PRECONDITION` | refused; the node did nothing |
//! | `PERMISSION_DENIED` | access denied; the node did nothing |
//! | `INVALID_ARGUMENT` | malformed; the node did nothing |
//! | any other | broken; the node may have handled the request |
//!
//! A status that ends a stream of requests is about the last request. The node may have handled the earlier ones.
//!
//! A refusal also has a [code of its own](refusal), in the metadata `lovebird-refusal`.
//!
//! Only Lovebird's own handlers send these three codes. All other codes may also come from tonic or from HTTP/2,
//! and mean that the call is broken. There is one exception: if the client could not connect, the node has not received the request. Then
//! the error is `Unreachable`. The same goes for a shared port without a running node, which says so in the metadata `lovebird-absent`.

use std::error::Error;

use lovebird_core::ports::transport::calls::WAY_FROM_OLDER_RELEASES;
use lovebird_core::ports::transport::{TransportError, refusal_wire};
use tonic::{Code, ConnectError, Status};

use crate::limits::truncate_text;
use crate::tls::HandshakeRefused;

const REFUSAL_KEY: &str = "lovebird-refusal";
const ABSENT_KEY: &str = "lovebird-absent";

/// The answer of a shared port that has no node to pass the call to.
#[cfg(feature = "shared-port")]
pub(super) fn absent() -> Status {
    let mut status = Status::unavailable("the server answers, but its node has not started or has stopped");
    status.metadata_mut().insert(ABSENT_KEY, 1.into());
    status
}

/// Converts an error of the node to the status that the server sends.
pub(super) fn to_status(error: TransportError) -> Status {
    match error {
        TransportError::Refused(refusal) => {
            let code = refusal_wire::name_of(refusal.code);
            let mut status = Status::failed_precondition(truncate_text(refusal.reason));
            status.metadata_mut().insert(REFUSAL_KEY, code.parse().expect("the name of a code is ASCII"));
            status
        }
        TransportError::Denied(text) => Status::permission_denied(truncate_text(text)),
        TransportError::Malformed(text) => Status::invalid_argument(truncate_text(text)),
        // `Unreachable` here means that this node could not reach a third node. The caller's request has arrived, so the caller must not
        // see `Unreachable`.
        error @ (TransportError::Unreachable { .. } | TransportError::Broken { .. }) => {
            Status::unavailable(truncate_text(error.to_string()))
        }
    }
}

/// Converts the status that a client receives to an error.
pub(super) fn from_status(address: &str, status: &Status) -> TransportError {
    if let Some(refused) = causes(status).find(|cause| cause.is::<HandshakeRefused>()) {
        return TransportError::Denied(refused.to_string());
    }
    let address = address.to_owned();
    match status.code() {
        Code::FailedPrecondition => {
            let code = status.metadata().get(REFUSAL_KEY).and_then(|code| code.to_str().ok());
            TransportError::Refused(refusal_wire::read(
                status.message().to_owned(),
                code.unwrap_or_default(),
                true,
            ))
        }
        // tonic also uses this code for an error of HTTP/2. Such a status has a source.
        Code::PermissionDenied if status.source().is_none() => {
            TransportError::Denied(status.message().to_owned())
        }
        Code::InvalidArgument => TransportError::Malformed(status.message().to_owned()),
        _ if is_connect_failure(status) || status.metadata().contains_key(ABSENT_KEY) => {
            TransportError::Unreachable { address, reason: reason(status) }
        }
        _ => TransportError::Broken { address, reason: with_hint(status) },
    }
}

/// The reason for a broken call, with the likely cause if a program's own server has answered. Such a server cannot explain itself.
fn with_hint(status: &Status) -> String {
    let reason = reason(status);
    if status.code() == Code::Unimplemented {
        format!(
            "{reason} (the node's server lacks `SharedPort::routes`. Or its release is older than 0.2.4: {WAY_FROM_OLDER_RELEASES})"
        )
    } else if reason.contains("frame with invalid size") {
        format!("{reason} (the port may require TLS: connect with a certificate)")
    } else {
        reason
    }
}

/// Converts an error that a node gets while it reads a stream of requests.
pub(super) fn from_request_status(status: &Status) -> TransportError {
    match status.code() {
        // The message is over the size limit, and was not decoded.
        Code::OutOfRange => TransportError::refusal(status.message()),
        _ => TransportError::Broken { address: "the sender".to_owned(), reason: reason(status) },
    }
}

/// True if the client could not connect. The code `UNAVAILABLE` does not prove this, because tonic also uses it if a connection breaks
/// after the request was sent. But only a failure to connect has a [`ConnectError`] among its causes.
fn is_connect_failure(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<ConnectError>())
}

/// Joins the status message and all its causes. Repeated texts are left out.
fn reason(status: &Status) -> String {
    let mut texts = vec![status.message().to_owned()];
    if texts[0].is_empty() {
        texts[0] = status.code().description().to_owned();
    }
    for cause in causes(status).skip(1) {
        let text = cause.to_string();
        if !texts.iter().any(|known| known.contains(&text)) {
            texts.push(text);
        }
    }
    texts.join(": ")
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(status as &(dyn Error + 'static)), |&error| error.source())
}
