//! Keeps the web pages of other sites from using an HTTP port through their visitor's browser. Each of our HTTP ports asks here.
//!
//! A page has two ways in:
//!
//! 1. It sends a write to the port's address. Its browser then names the page in the header `Origin`. Other clients send none.
//! 2. It lets its own host name point to loopback (DNS rebinding), and can then also read. Its browser sends that name as `Host`.
//!    With TLS, the handshake fails for such a name.

use std::net::IpAddr;

use hyper::header::{HOST, ORIGIN};
use hyper::{Request, Uri};

/// A site whose pages may use a port, in the form in which browsers send it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin(String);

/// A text is no origin.
#[derive(Debug, thiserror::Error)]
#[error("an origin is a URL without a path, such as https://shop.example")]
pub struct InvalidOrigin;

impl std::str::FromStr for Origin {
    type Err = InvalidOrigin;

    fn from_str(text: &str) -> Result<Origin, InvalidOrigin> {
        let tidy = text.trim().trim_end_matches('/').to_ascii_lowercase();
        let is_host = |host: &str| {
            !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:[]".contains(c))
        };
        match tidy.split_once("://").filter(|(_, host)| is_host(host)) {
            Some(("http", _)) => Ok(Origin(tidy.trim_end_matches(":80").to_owned())),
            Some(("https", _)) => Ok(Origin(tidy.trim_end_matches(":443").to_owned())),
            _ => Err(InvalidOrigin),
        }
    }
}

/// Why a request is refused. The texts are safe within a JSON string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Foreign {
    /// The request is for a name that is not known to be this machine's.
    #[error("this port does not answer to the name in the header Host: use localhost, or an IP address")]
    Host,
    /// The request is a write of another site's page.
    #[error("web pages from the site in the header Origin may not write here")]
    Origin,
}

/// The rules of one port.
#[derive(Clone, Debug)]
pub struct WebPages {
    trusted: Vec<Origin>,
    listens_on_loopback: bool,
}

impl WebPages {
    /// The rules for a port that listens on `address`.
    pub fn new(address: IpAddr, trusted: Vec<Origin>) -> WebPages {
        WebPages { trusted, listens_on_loopback: address.to_canonical().is_loopback() }
    }

    /// Whether the port has nothing but these rules to keep strangers out of a connection.
    pub fn are_the_only_guard(&self, is_plain: bool) -> bool {
        is_plain && self.listens_on_loopback
    }

    /// Judges a request. `is_plain` says that its connection has no TLS.
    ///
    /// # Errors
    /// If the request may come from another site's page.
    pub fn check<B>(&self, request: &Request<B>, is_plain: bool) -> Result<(), Foreign> {
        let text = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        // HTTP/2 has the host in the URI. A request that names no host comes from no browser.
        let host = request.uri().authority().map(|authority| authority.as_str()).or(text(HOST));
        if self.are_the_only_guard(is_plain) && host.is_some_and(|host| !self.answers_to(host)) {
            return Err(Foreign::Host);
        }
        match text(ORIGIN).filter(|_| !request.method().is_safe()) {
            Some(origin) if !self.may_write(origin, host.unwrap_or_default()) => Err(Foreign::Origin),
            _ => Ok(()),
        }
    }

    /// No name server has a say in an IP address, or in `localhost`.
    fn answers_to(&self, host: &str) -> bool {
        name_in(host).is_some_and(|name| {
            name.parse::<IpAddr>().is_ok()
                || is_loopback(host)
                || self.trusted.iter().any(|origin| name_in(&origin.0).as_ref() == Some(&name))
        })
    }

    fn may_write(&self, origin: &str, host: &str) -> bool {
        let is_own = origin.split_once("://").is_some_and(|(_, of)| of == host);
        let is_local = is_loopback(origin) && (self.listens_on_loopback || is_loopback(host));
        is_own || is_local || self.trusted.iter().any(|trusted| trusted.0 == origin)
    }
}

/// The name or the IP address in an origin, or in a host with its port.
fn name_in(place: &str) -> Option<String> {
    let uri: Uri = place.parse().ok()?;
    Some(uri.host()?.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase())
}

fn is_loopback(place: &str) -> bool {
    name_in(place).is_some_and(|name| match name.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => name == "localhost" || name.ends_with(".localhost"),
    })
}
