//! The built-in server, with many writes in each request.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;

use super::server::{HttpClient, Servers};
use crate::load::Value;
use crate::system::{Client, Facts, Freshness, Outcome, System, Target};

/// Number of writes in a request.
pub(crate) const ITEMS: u32 = 100;

/// The writes that fill up a batch use the keys above this one. The callers' own keys are below it.
const OTHER_KEYS: u32 = 4_096;

static REQUESTS: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Batches {
    pub(crate) servers: Servers,
    /// Whether the key of a request, if it has one, keeps the replies of all its items.
    pub(crate) keeps_replies: bool,
}

impl System for Batches {
    type Client = BatchClient;

    fn facts(&self) -> Facts {
        self.servers.facts()
    }

    fn processes(&self) -> Vec<u32> {
        self.servers.processes()
    }

    async fn connect(&self, place: Target) -> Outcome<BatchClient> {
        let path = if self.keeps_replies { "/batch" } else { "/batch?keep-replies=false" };
        Ok(BatchClient { http: self.servers.connect(place).await?, path })
    }
}

#[derive(Clone)]
pub(crate) struct BatchClient {
    http: HttpClient,
    path: &'static str,
}

impl Client for BatchClient {
    /// Sends [`ITEMS`] lines. The last one is the caller's write, and the others carry other values of the same size.
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        let request = REQUESTS.fetch_add(1, Ordering::Relaxed);
        let others =
            (OTHER_KEYS + 1..OTHER_KEYS + ITEMS).map(|key| (key, Value(request).bytes(key, value.len())));
        let mut lines = String::with_capacity(ITEMS as usize * 2 * value.len());
        for (key, value) in others.chain([(key, value.clone())]) {
            write!(lines, "{{\"key\":{key},\"text\":\"")?;
            BASE64_STANDARD.encode_string(value, &mut lines);
            lines.push_str("\"}\n");
        }
        let body = self.http.post_write(self.path, lines).await?;
        if !body.starts_with(b"{\"failed\":0,") {
            return Err(format!("a batch has failed: {}", body.escape_ascii()).into());
        }
        Ok(())
    }

    async fn read(&self, key: u32, fresh: Freshness) -> Outcome<Option<Bytes>> {
        self.http.read(key, fresh).await
    }
}
