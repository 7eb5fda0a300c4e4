//! Three built-in servers with a topic that retains all its records, and kcat as a reader of their Kafka port.

use std::path::Path;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use lovebird::Keyed;
use lovebird::topics::Topic;
use serde::{Deserialize, Serialize};

use super::groups::WAIT_MAX;
use super::kcat;
use super::server::{NOTES, Servers};
use crate::load::Value;
use crate::process::free_ports;
use crate::system::{Outcome, until};

/// A record of 100 bytes.
#[derive(Serialize, Deserialize)]
pub(crate) struct Note(String);

impl Note {
    pub(crate) fn new(number: u64) -> Note {
        Note(BASE64_STANDARD.encode(Value(number).bytes(0, 75)))
    }
}

impl Keyed for Note {
    fn key(&self) -> &[u8] {
        self.0.as_bytes().get(..8).unwrap_or_default()
    }
}

pub(crate) struct RetainedTopic {
    /// The client of the topic's only shard.
    pub(crate) client: lovebird::Client<Topic<Note>>,
    kafka_address: String,
    _servers: Servers,
}

impl RetainedTopic {
    pub(crate) async fn start(dir: &Path) -> Outcome<RetainedTopic> {
        let kafka = free_ports::<3>()?.map(|port| format!("127.0.0.1:{port}"));
        let flags = |place: usize| vec![format!("--kafka={}", kafka[place])];
        let servers = Servers::start_each(dir, NOTES, |program| Command::new(program), flags).await?;
        let connect =
            || lovebird::shards::connect_groups::<Topic<Note>>(NOTES, &servers.grpc_addresses, NOTES);
        until("the topic exists", async || Ok(connect().await.is_ok())).await?;
        let client = connect().await?.with_timeout(WAIT_MAX).group(0);
        Ok(RetainedTopic { client, kafka_address: kafka[0].clone(), _servers: servers })
    }

    /// Reads the first `records` records. Returns the number of records per second, or `None` if kcat is not installed.
    pub(crate) async fn read_with_kcat(&self, records: u64) -> Outcome<Option<f64>> {
        // A value is a text in JSON, with its two quotes.
        kcat::read(&self.kafka_address, NOTES, records, 102).await
    }
}
