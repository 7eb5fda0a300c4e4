//! The flag for the sites whose web pages may use the HTTP port, and the answer to all others.

use axum::http::StatusCode;
use clap::Args;
use lovebird_core::ports::access::Rejection;
use lovebird_transport::web_pages::{Foreign, Origin};

use super::Failure;

#[derive(Args)]
pub(super) struct OriginFlag {
    /// Let web pages from this origin write, and answer to its host name on loopback, as behind a proxy. An origin
    /// is a URL without a path. Repeat the option to name several. Pages from localhost can write to a node on
    /// loopback anyway. This adds no headers for CORS.
    #[arg(long, value_name = "ORIGIN")]
    pub(super) trusted_origin: Vec<Origin>,
}

pub(super) fn refusal(foreign: Foreign) -> Failure {
    let text = format!("{foreign}. If that site is yours, add --trusted-origin");
    Failure::refusal(StatusCode::FORBIDDEN, Rejection::Denied, text).with("outcome", "not-committed")
}
