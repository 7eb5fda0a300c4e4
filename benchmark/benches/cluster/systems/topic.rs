//! Three built-in servers with a topic that retains all its records, and kcat as a reader of their Kafka port.

use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine};
use lovebird::Keyed;
use lovebird::topics::Topic;
use serde::{Deserialize, Serialize};

use super::groups::WAIT_MAX;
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
        let connect = || lovebird::connect_groups::<Topic<Note>>(NOTES, &servers.grpc_addresses, NOTES);
        until("the topic exists", async || Ok(connect().await.is_ok())).await?;
        let client = connect().await?.with_timeout(WAIT_MAX).group(0);
        Ok(RetainedTopic { client, kafka_address: kafka[0].clone(), _servers: servers })
    }

    /// Reads the first `records` records with kcat's default settings, and checks their offsets and sizes. Returns the number of records
    /// per second, with the start of the program. `None` if kcat is not installed.
    pub(crate) async fn read_with_kcat(&self, records: u64) -> Outcome<Option<f64>> {
        let mut kcat = Command::new("kcat");
        kcat.args([
            "-C",
            "-q",
            "-e",
            "-b",
            &self.kafka_address,
            "-t",
            NOTES,
            "-o",
            "beginning",
            "-f",
            "%o %S\n",
        ]);
        // Without a file of settings, kcat would read the user's.
        kcat.args(["-F", "/dev/null", "-c", &records.to_string()]).stdin(Stdio::null());
        let begun = Instant::now();
        let output = match tokio::task::spawn_blocking(move || kcat.output()).await? {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            output => output?,
        };
        let took = begun.elapsed();
        // A value is a text in JSON, with its two quotes.
        let expected = (1..=records).map(|offset| format!("{offset} 102"));
        if !String::from_utf8_lossy(&output.stdout).lines().eq(expected) {
            return Err(format!("kcat has read other records: {}", output.stderr.escape_ascii()).into());
        }
        Ok(Some(records as f64 / took.as_secs_f64()))
    }
}
