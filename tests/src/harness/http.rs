//! An HTTP client for one node, with JSON bodies.

use std::time::Duration;

use serde_json::Value;

/// A node's answer.
#[derive(Clone, Debug, PartialEq)]
pub struct Reply {
    pub status: u16,
    pub body: Value,
}

impl Reply {
    /// The number in the field `name` of the JSON body.
    #[track_caller]
    pub fn number(&self, name: &str) -> i64 {
        self.body[name].as_i64().unwrap_or_else(|| panic!("no number {name} in {self:?}"))
    }

    /// The text in the field `name` of the JSON body.
    #[track_caller]
    pub fn text(&self, name: &str) -> &str {
        self.body[name].as_str().unwrap_or_else(|| panic!("no text {name} in {self:?}"))
    }

    /// Returns the log index and the value of a reply with status 200.
    #[track_caller]
    pub fn ok(&self) -> (u64, i64) {
        assert_eq!(self.status, 200, "expected status 200, got {self:?}");
        (self.number("index") as u64, self.number("value"))
    }
}

/// The reason why a request got no answer.
#[derive(Clone, Debug, PartialEq)]
pub enum NoReply {
    /// Nobody listens at the address, so nothing was sent.
    Refused,
    /// The connection broke. The node may have received the request.
    Broken(String),
}

/// The freshness of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    Linearizable,
    Stale,
}

/// Sends requests to one node. Sends each request once and never retries.
#[derive(Clone)]
pub struct Http {
    address: String,
    agent: ureq::Agent,
}

impl Http {
    /// Opens a new connection for each request. So requests succeed even if the node was restarted between them.
    pub fn new(address: impl Into<String>) -> Http {
        Http::with_idle_connections(address, 0)
    }

    /// Reuses one connection. If the node restarts, the connection breaks, and the next request fails.
    pub fn keeping_alive(address: impl Into<String>) -> Http {
        Http::with_idle_connections(address, 1)
    }

    fn with_idle_connections(address: impl Into<String>, count: usize) -> Http {
        let config = ureq::Agent::config_builder()
            .max_idle_connections(count)
            .max_idle_connections_per_host(count)
            .http_status_as_error(false)
            .proxy(None)
            // Each request also has its own deadline. This timeout ends requests to a node that never answers.
            .timeout_global(Some(Duration::from_secs(60)))
            .build();
        Http { address: address.into(), agent: config.into() }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn get(&self, path: &str) -> Result<Reply, NoReply> {
        reply(self.agent.get(self.url(path)).call())
    }

    /// Like [`Http::get`], for a body that is not JSON.
    pub fn get_text(&self, path: &str) -> Result<String, NoReply> {
        self.agent.get(self.url(path)).call().map_err(no_reply)?.body_mut().read_to_string().map_err(no_reply)
    }

    pub fn post(&self, path: &str, body: impl AsRef<[u8]>) -> Result<Reply, NoReply> {
        reply(self.agent.post(self.url(path)).send(body.as_ref()))
    }

    /// Sends a command or query with the default deadline.
    pub fn statement(&self, statement: &str) -> Result<Reply, NoReply> {
        self.post("/", statement)
    }

    /// Sends a command with an idempotency key and a deadline.
    pub fn keyed(&self, key: &str, statement: &str, timeout: Duration) -> Result<Reply, NoReply> {
        self.post_keyed(&format!("/?timeout_ms={}", timeout.as_millis()), key, statement)
    }

    /// Like [`Http::post`], with an idempotency key.
    pub fn post_keyed(&self, path: &str, key: &str, body: &str) -> Result<Reply, NoReply> {
        reply(self.agent.post(self.url(path)).header("Idempotency-Key", key).send(body.as_bytes()))
    }

    /// Sends a command or query with a deadline.
    pub fn statement_within(&self, statement: &str, timeout: Duration) -> Result<Reply, NoReply> {
        self.post(&format!("/?timeout_ms={}", timeout.as_millis()), statement)
    }

    pub fn read(&self, variable: &str, freshness: Freshness, timeout: Duration) -> Result<Reply, NoReply> {
        let read = match freshness {
            Freshness::Linearizable => "linearizable",
            Freshness::Stale => "stale",
        };
        self.get(&format!("/variables/{variable}?read={read}&timeout_ms={}", timeout.as_millis()))
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }
}

fn reply(result: Result<ureq::http::Response<ureq::Body>, ureq::Error>) -> Result<Reply, NoReply> {
    let mut response = result.map_err(no_reply)?;
    let status = response.status().as_u16();
    let text = response.body_mut().read_to_string().map_err(no_reply)?;
    let body = serde_json::from_str(&text)
        .unwrap_or_else(|error| panic!("the body of a {status} reply is not JSON ({error}): {text:?}"));
    Ok(Reply { status, body })
}

fn no_reply(error: ureq::Error) -> NoReply {
    match error {
        ureq::Error::ConnectionFailed => NoReply::Refused,
        ureq::Error::Io(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => NoReply::Refused,
        error => NoReply::Broken(error.to_string()),
    }
}
