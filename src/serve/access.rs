//! Applies the rules of the node's other port to each HTTP request.

use std::panic::{AssertUnwindSafe, catch_unwind};

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use lovebird_core::ports::access::Authorizer;

use super::Failure;
use crate::{Action, Caller, Denied};

/// Adds the caller to the request, or refuses it.
pub(super) fn check(
    rules: &Authorizer,
    query_paths: &[&str],
    caller: Result<Caller, String>,
    request: &mut Request,
) -> Result<(), Failure> {
    let action = match request.uri().path() {
        // The probes of load balancers and of Kubernetes have no certificate.
        "/health" | "/ready" => return Ok(()),
        "/status" => Action::Status,
        "/metrics" => Action::Monitor,
        "/events" => Action::Subscribe,
        "/queries" => Action::Query,
        "/commands" if request.method() == Method::POST => Action::Propose,
        path if query_paths.contains(&path) => Action::Query,
        _ if matches!(*request.method(), Method::GET | Method::HEAD) => Action::Query,
        _ => Action::Propose,
    };
    let caller = caller.map_err(|reason| Failure::new(StatusCode::FORBIDDEN, reason))?;
    catch_unwind(AssertUnwindSafe(|| rules(&caller, &action)))
        .unwrap_or_else(|_| Err(Denied::new("the rules for callers have panicked")))
        .map_err(|denied| Failure::new(StatusCode::FORBIDDEN, denied))?;
    request.extensions_mut().insert(caller);
    Ok(())
}
