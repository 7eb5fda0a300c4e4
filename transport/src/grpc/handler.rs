//! Passes an admitted gRPC call to the node's endpoint, and sends the replies.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, StreamExt};
use lovebird_core::ports::transport::Endpoint;
use lovebird_core::ports::transport::calls::Method;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::{Grpc, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use super::codec::Untyped;
use super::status::{from_request_status, to_status};
use super::unsent_body::SingleReply;
use crate::calls::{check_reply, once, only, serve};
use crate::limits::{MESSAGE_BYTES_MAX, OPERATOR_MESSAGE_BYTES_MAX};
use crate::wire::Message;

/// Answers a call. The response's headers are ready when the node has accepted the call. The caller waits for them.
pub(super) async fn answer(
    node: Arc<dyn Endpoint>,
    method: Method,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let is_for_operators = method.path.starts_with("Operators/");
    Grpc::new(Untyped)
        .max_decoding_message_size(if is_for_operators {
            OPERATOR_MESSAGE_BYTES_MAX
        } else {
            MESSAGE_BYTES_MAX
        })
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
        .streaming(Handler { node, method }, request)
        .await
}

/// Handles every shape of call as two streams. On the wire, a single message is a stream with one message.
struct Handler {
    node: Arc<dyn Endpoint>,
    method: Method,
}

impl StreamingService<Bytes> for Handler {
    type Future = BoxFuture<'static, Result<Response<Self::ResponseStream>, Status>>;
    type Response = Message;
    type ResponseStream = BoxStream<'static, Result<Message, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let (node, method, mut requests) = (self.node.clone(), self.method, request.into_inner());
        Box::pin(async move {
            let requests = if method.streams_requests {
                requests.map(|request| request.map_err(|status| from_request_status(&status))).boxed()
            } else {
                // On a busy machine, honest callers give up before they have sent their request. So this request is not malformed.
                let request = requests.message().await?;
                let request = request.ok_or_else(|| Status::cancelled("the call has no request"))?;
                requests.trailers().await?;
                // Nothing counts tonic's buffer, so it must not live as long as the call.
                drop(requests);
                once(Ok(request))
            };
            let replies = serve(node, method, requests).await.map_err(to_status)?;
            let mut replies = replies
                .map(|reply| check_reply(reply.map_err(to_status)?).map_err(Status::unavailable))
                .boxed();
            if method.streams_replies {
                return Ok(Response::new(replies));
            }
            let mut response = Response::new(once(Ok(only(&mut replies).await?)));
            response.extensions_mut().insert(SingleReply);
            Ok(response)
        })
    }
}
