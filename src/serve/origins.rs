//! Keeps the web pages of other sites from writing through their visitor's browser.
//!
//! A browser names the page in the header `Origin` of each request but `GET` and `HEAD`. Other clients send none.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, HOST, ORIGIN};
use axum::http::{Method, StatusCode, Uri, Version};
use clap::Args;
use lovebird_core::ports::access::Rejection;

use super::Failure;

/// A page can post these types without the server's consent. For any other, its browser asks first.
const FORM_TYPES: [&str; 3] = ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data"];

/// Without the server's consent, a page cannot set these.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

#[derive(Args)]
pub(super) struct OriginFlag {
    /// Let web pages from this origin write, and refuse those from other sites. An origin is a URL without a
    /// path. Repeat the option to name several. Pages from localhost can write to a node on loopback anyway.
    /// This adds no headers for CORS.
    #[arg(long, value_name = "ORIGIN", value_parser = origin)]
    pub(super) trusted_origin: Vec<String>,
}

/// The form in which browsers send an origin.
pub(super) fn origin(text: &str) -> Result<String, String> {
    let tidy = text.trim().trim_end_matches('/').to_ascii_lowercase();
    let is_host = |host: &str| {
        !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:[]".contains(c))
    };
    match tidy.split_once("://").filter(|(_, host)| is_host(host)) {
        Some(("http", _)) => Ok(tidy.trim_end_matches(":80").to_owned()),
        Some(("https", _)) => Ok(tidy.trim_end_matches(":443").to_owned()),
        _ => Err(format!(
            "invalid origin {text:?}: expected a URL without a path, such as https://shop.example"
        )),
    }
}

#[derive(Clone)]
pub(super) struct Origins {
    /// `None` if the program has named none. It may then serve other sites through CORS or a proxy, so only a form
    /// that goes straight to loopback is refused.
    pub(super) trusted: Option<Vec<String>>,
    pub(super) listens_on_loopback: bool,
}

impl Origins {
    pub(super) fn check(&self, request: &Request) -> Result<(), Failure> {
        let text = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let Some(origin) = text(ORIGIN).filter(|_| !request.method().is_safe()) else { return Ok(()) };
        let host = text(HOST).unwrap_or_default();
        let is_allowed = match &self.trusted {
            _ if is_loopback(origin) && (is_loopback(host) || self.listens_on_loopback) => true,
            Some(trusted) => {
                // On loopback, a page could let its own name point there.
                let is_own =
                    !self.listens_on_loopback && origin.split_once("://").is_some_and(|(_, of)| of == host);
                is_own || trusted.iter().any(|trusted| trusted == origin)
            }
            None => {
                let kind = text(CONTENT_TYPE).map(str::to_ascii_lowercase);
                let is_form = kind
                    .is_none_or(|kind| kind.is_empty() || FORM_TYPES.iter().any(|form| kind.contains(form)));
                !(is_form && request.method() == Method::POST && is_loopback(host) && is_direct(request))
            }
        };
        is_allowed.then_some(()).ok_or_else(|| {
            let text = format!(
                "web pages from {origin} may not write here: if they are yours, add --trusted-origin"
            );
            Failure::new(StatusCode::FORBIDDEN, text)
                .counted_as(Rejection::Denied, "a web page may not write here without --trusted-origin")
                .with("outcome", "not-committed")
        })
    }
}

/// nginx adds no header by default, but speaks HTTP/1.0.
fn is_direct(request: &Request) -> bool {
    let headers = request.headers();
    request.version() > Version::HTTP_10
        && !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
        && headers.get("sec-fetch-site").is_none_or(|site| site == "cross-site")
}

/// Takes an origin, or a host with its port.
fn is_loopback(place: &str) -> bool {
    let Ok(uri) = place.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).trim_end_matches('.');
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}
