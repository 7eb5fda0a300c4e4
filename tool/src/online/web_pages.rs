//! Keeps the web pages of other sites away from the tool's HTTP ports.

use std::net::SocketAddr;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::map_request;
use lovebird_transport::web_pages::WebPages;

/// Adds the rules of a plain port at `address` to all routes.
pub(super) fn keep_out(router: Router, address: SocketAddr) -> Router {
    let pages = WebPages::new(address.ip(), Vec::new());
    router.layer(map_request(move |request: Request| {
        let checked = pages.check(&request, true);
        let refusal = |foreign| (StatusCode::FORBIDDEN, format!("{foreign}\n"));
        std::future::ready(checked.map(|()| request).map_err(refusal))
    }))
}
