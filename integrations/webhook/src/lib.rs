//! Posts the items of a feed to a URL, as JSON arrays, at least once.
//!
//! An array has items of one group, in their order. It is posted until the status is 2xx. A redirect counts as a failure. After a failure,
//! the same items may come in smaller arrays, so give each item its [`ItemId`], or its group and index.
//!
//! | status | means |
//! |---|---|
//! | 429, 502 to 504, a wrong URL or token, no connection | [try later](lovebird_feeds::SinkFailure). `Retry-After` counts |
//! | 413 without `Retry-After` | send less |
//! | 400, 422 | a record is bad |
//! | any other, such as 500 | nothing certain: the feed names the failing record, and keeps trying |
//!
//! The feed obeys `Retry-After`, up to one hour. If a receiver limits the request rate with this header, each shard of the feed spaces its
//! requests evenly, provided that this improves throughput.
#![forbid(unsafe_code)]

mod failures;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lovebird_feeds::{Feed, ItemId, Secret, Service, SinkError, Source};
use rustls::crypto::CryptoProvider;
use serde::Serialize;
use ureq::Agent;
use ureq::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use ureq::tls::TlsConfig;

/// Timeout for one request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An error shows so many bytes of the response.
const SHOWN_BYTES: usize = 200;

/// So many bytes of the response are read. A secret that begins within [`SHOWN_BYTES`] ends within these.
const READ_BYTES: u64 = 16 << 10;

/// A shorter part of a URL or of a header is taken for an ordinary word.
const SECRET_BYTES_MIN: usize = 8;

/// A URL, and the headers for it.
#[derive(Clone)]
pub struct Webhook {
    url: Uri,
    headers: HeaderMap,
    /// The parts of the URL and of the headers that an error must not show, although a response may repeat them.
    secrets: Vec<Secret>,
    agent: Agent,
}

/// A URL or a header is not valid. The text leaves out what may be a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidWebhook(String);

impl Webhook {
    /// With `https`, the server needs a certificate from one of Mozilla's authorities. No proxy is used.
    ///
    /// # Errors
    /// If `url` is no URL with `http` or `https`.
    pub fn new(url: &str) -> Result<Webhook, InvalidWebhook> {
        let is_complete = |url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.host().is_some_and(|host| !host.is_empty())
        };
        let invalid = || {
            InvalidWebhook(
                "expected a URL without spaces that begins with http:// or https:// and a host".to_owned(),
            )
        };
        let url: Uri = url.trim().parse().ok().filter(is_complete).ok_or_else(invalid)?;
        let mut tls = TlsConfig::builder();
        if url.scheme_str() == Some("https") && CryptoProvider::get_default().is_none() {
            let provider = lovebird_transport::crypto_provider();
            tls = tls.unversioned_rustls_crypto_provider(provider);
        }
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .timeout_connect(Some(TIMEOUT / 2))
            .timeout_global(Some(TIMEOUT))
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None);
        let headers =
            HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let credentials = url.authority().and_then(|authority| authority.as_str().rsplit_once('@'));
        let parts = [credentials.unwrap_or_default().0, url.path(), url.query().unwrap_or_default()];
        let secrets = parts.into_iter().flat_map(|part| secrets_in(part, &[':', '/', '&', '='])).collect();
        Ok(Webhook { url, headers, secrets, agent: config.user_agent("lovebird").build().into() })
    }

    /// Adds a header to each request, such as `Authorization`. Spaces and line ends around the value are dropped.
    ///
    /// # Errors
    /// If HTTP does not allow the name or the value.
    pub fn header(mut self, name: &str, value: &str) -> Result<Webhook, InvalidWebhook> {
        let invalid = |what: &str| InvalidWebhook(format!("{what} has a character that HTTP does not allow"));
        // An invalid name is not quoted, because it may be a whole header with its secret.
        let key = HeaderName::try_from(name).map_err(|_| invalid("the name of a header"))?;
        self.secrets.extend(secrets_in(value.trim(), &[' ']));
        let mut value =
            HeaderValue::try_from(value.trim()).map_err(|_| invalid(&format!("the header {name:?}")))?;
        value.set_sensitive(true);
        self.headers.insert(key, value);
        Ok(self)
    }

    /// Creates the feed. `element` returns the JSON value that stands for an item.
    pub fn at_least_once<S: Service, T: Send + 'static, J: Serialize>(
        self,
        name: impl Into<String>,
        source: Source<S, T>,
        element: impl Fn(ItemId, T) -> J + Send + Sync + 'static,
    ) -> Feed {
        let webhook = Arc::new(self);
        source.at_least_once_in_batches(name, move |items| {
            let elements: Vec<J> = items.into_iter().map(|(id, item)| element(id, item)).collect();
            let (body, webhook) = (serde_json::to_vec(&elements), webhook.clone());
            async move { tokio::task::spawn_blocking(move || webhook.post(&body?)).await? }
        })
    }

    fn post(&self, body: &[u8]) -> Result<(), SinkError> {
        let request = self
            .headers
            .iter()
            .fold(self.agent.post(&self.url), |request, (name, value)| request.header(name, value));
        let mut response = request.send(body).map_err(|error| failures::of_connection(&error))?;
        // A response that is read to its end leaves the connection open for the next request.
        let mut text = Vec::new();
        drop(std::io::copy(&mut std::io::Read::take(response.body_mut().as_reader(), READ_BYTES), &mut text));
        match response.status() {
            status if status.is_success() => Ok(()),
            status => Err(failures::of_response(status, response.headers(), &self.shown(&text))),
        }
    }

    /// The beginning of a response, without the secrets of its request.
    fn shown(&self, response: &[u8]) -> String {
        let whole = String::from_utf8_lossy(response).into_owned();
        let mut text = self.secrets.iter().fold(whole, |text, secret| text.replace(secret.expose(), "…"));
        text.truncate(text.floor_char_boundary(SHOWN_BYTES));
        text
    }
}

fn secrets_in(text: &str, separators: &[char]) -> Vec<Secret> {
    text.split(separators).filter(|part| part.len() >= SECRET_BYTES_MIN).map(Secret::from).collect()
}

impl std::str::FromStr for Webhook {
    type Err = InvalidWebhook;

    fn from_str(url: &str) -> Result<Webhook, InvalidWebhook> {
        Webhook::new(url)
    }
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhook").field("host", &self.url.host()).finish_non_exhaustive()
    }
}

impl fmt::Display for InvalidWebhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidWebhook {}
