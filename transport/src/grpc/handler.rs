//! Passes an admitted gRPC call to the node's endpoint, and sends the replies.

use std::sync::Arc;

use futures_util::stream::{StreamExt, TryStreamExt};
use lovebird_core::ports::transport::calls::Method;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::header::{CONTENT_TYPE, HeaderValue};
use tonic::codegen::http::{Request, Response};

use super::busy;
use super::connection_limit::{Call, Remote};
use super::replies::Replies;
use super::requests::Requests;
use super::status::{from_request_status, to_status};
use crate::calls::{check_reply, once, only, serve};
use crate::limits::{MESSAGE_BYTES_MAX, OPERATOR_MESSAGE_BYTES_MAX};

/// Answers a call. The response's headers are ready when the node has accepted the call. The caller waits for them. On the wire, a single
/// message is a stream with one message.
pub(super) async fn answer(
    remote: &Remote,
    method: Method,
    call: Arc<Call>,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    if request.headers().get("grpc-encoding").is_some_and(|encoding| encoding != "identity") {
        return Err(Status::unimplemented("compression is not supported"));
    }
    let bytes_max =
        if method.path.starts_with("Operators/") { OPERATOR_MESSAGE_BYTES_MAX } else { MESSAGE_BYTES_MAX };
    let mut requests = Requests::new(request.into_body(), bytes_max, &remote.account);
    let refused = (method.path == "Clients/Propose").then(|| requests.drop_proposals_without_room());
    let requests = if method.streams_requests {
        requests.map_err(|status| from_request_status(&status)).boxed()
    } else {
        // On a busy machine, honest callers give up before they have sent their request. So this request is not malformed.
        let request =
            requests.try_next().await?.ok_or_else(|| Status::cancelled("the call has no request"))?;
        while requests.try_next().await?.is_some() {}
        once(Ok(request))
    };
    let mut replies = serve(remote.endpoint.clone(), method, requests).await.map_err(to_status)?;
    if let Some(ids) = refused {
        replies = busy::with_refusals(replies, ids);
    }
    let mut replies =
        replies.map(|reply| check_reply(reply.map_err(to_status)?).map_err(Status::unavailable)).boxed();
    let mut body = match method.streams_replies {
        true => Replies::stream(replies, remote.account.clone(), call),
        false => Replies::single(&only(&mut replies).await?, remote.account.clone(), call),
    };
    if method.path.starts_with("Clients/") {
        body.watch();
    }
    Ok(respond(body))
}

pub(super) fn respond(body: Replies) -> Response<Body> {
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
