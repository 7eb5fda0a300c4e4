//! gRPC's standard health check, `grpc.health.v1.Health`. The empty service serves while the node is ready, and `liveness` while it runs.
//!
//! Its two messages each have one field with the number 1. prost encodes a `String` and an `i32` as just such messages.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Endpoint, Health, calls};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use super::connection_limit::{Call, Remote};
use super::handler::respond;
use super::replies::Replies;
use super::requests::Requests;
use crate::wire::Message;

pub(super) const CHECK: &str = "/grpc.health.v1.Health/Check";
pub(super) const WATCH: &str = "/grpc.health.v1.Health/Watch";

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

const REQUEST_BYTES_MAX: usize = 1024;
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn answer(
    remote: &Remote,
    call: Arc<Call>,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let (is_watch, account) = (request.uri().path() == WATCH, remote.account.clone());
    let mut requests = Requests::new(request.into_body(), REQUEST_BYTES_MAX, &remote.account);
    let service: String = prost::Message::decode(requests.try_next().await?.unwrap_or_default())
        .map_err(|_| Status::invalid_argument("expected a HealthCheckRequest"))?;
    while requests.try_next().await?.is_some() {}
    if !is_watch {
        return match status(&*remote.endpoint, &service).await {
            SERVICE_UNKNOWN => {
                Err(Status::not_found("unknown service: leave it empty, or ask for `liveness`"))
            }
            status => Ok(respond(Replies::single(&Message::new(status), account, call))),
        };
    }
    let changes = stream::unfold((remote.endpoint.clone(), service, 0), |(node, service, last)| async move {
        loop {
            match status(&*node, &service).await {
                status if status == last => runtime::sleep(WATCH_INTERVAL).await,
                status => return Some((Ok(Message::new(status)), (node, service, status))),
            }
        }
    });
    Ok(respond(Replies::stream(changes.boxed(), account, call)))
}

async fn status(node: &dyn Endpoint, service: &str) -> i32 {
    let health = || async move { node.report(0).await.map_or(Health::Stopped, |report| report.health) };
    let serves = match service {
        "" => match calls::is_ready(node, 0).await {
            Ok(is_ready) => is_ready,
            // A program's own endpoint may not know this call.
            Err(_) => health().await == Health::Ready,
        },
        "liveness" => health().await != Health::Stopped,
        _ => return SERVICE_UNKNOWN,
    };
    if serves { SERVING } else { NOT_SERVING }
}
