//! An append-only stream of NATS JetStream, with one subject and three synced replicas.

use std::fmt;
use std::fs;
use std::path::Path;
use std::time::Instant;

use futures_util::future::try_join_all;
use lovebird_benchmark::grouped;
use serde_json::json;

use super::nats_publisher::{Protocol, Publisher};
use crate::system::{Outcome, System, until};
use crate::systems::nats::Nats;

/// The name of the stream, and its subject.
const STREAM: &str = "events";

/// The numbers of messages in flight that are tried on one connection.
const WINDOWS: [u64; 3] = [1_024, 4_096, 16_384];

/// One way to publish.
#[derive(Clone, Copy)]
pub(crate) struct Variant {
    protocol: Protocol,
    connections: u64,
    /// Number of messages in flight on each connection.
    window: u64,
}

impl fmt::Display for Variant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {} in flight", self.protocol, grouped(self.window as f64))?;
        if self.connections > 1 {
            write!(f, " on each of {} connections", self.connections)?;
        }
        Ok(())
    }
}

pub(crate) struct NatsStream {
    nats: Nats,
    /// The protocols that this version of NATS has, the newest last.
    protocols: Vec<Protocol>,
    acknowledged: u64,
}

impl NatsStream {
    /// Starts the servers below `dir`, and creates the stream. `None` if NATS is not installed.
    pub(crate) async fn start(dir: &Path) -> Outcome<Option<NatsStream>> {
        if !Nats::installed() {
            eprintln!("nats is not installed, and is left out");
            return Ok(None);
        }
        fs::create_dir_all(dir)?;
        let nats = Nats::start(dir).await?;
        let context = nats.context(0).await?;
        let mut protocols = vec![Protocol::Single];
        let mut settings =
            json!({ "name": STREAM, "subjects": [STREAM], "storage": "file", "num_replicas": 3 });
        for (protocol, minor_version, setting) in
            [(Protocol::Atomic, 12, "allow_atomic"), (Protocol::Fast, 14, "allow_batched")]
        {
            if context.client().is_server_compatible(2, minor_version, 0) {
                protocols.push(protocol);
                settings[setting] = true.into();
            }
        }
        let answer: serde_json::Value = context.request(format!("STREAM.CREATE.{STREAM}"), &settings).await?;
        if let Some(error) = answer.get("error") {
            return Err(format!("NATS has not created the stream: {error}").into());
        }
        until("the stream has a leader", async || Ok(nats.leader(STREAM).await.is_ok())).await?;
        Ok(Some(NatsStream { nats, protocols, acknowledged: 0 }))
    }

    /// Name and version.
    pub(crate) fn name(&self) -> String {
        self.nats.facts().name
    }

    /// Each protocol with each window on one connection, and the newest protocol on as many connections as the log server gets.
    pub(crate) fn variants(&self) -> Vec<Variant> {
        let alone = |&protocol| WINDOWS.map(|window| Variant { protocol, connections: 1, window });
        let connections = super::CONNECTIONS as u64;
        let together = |&protocol| Variant { protocol, connections, window: WINDOWS[0] };
        self.protocols.iter().flat_map(alone).chain(self.protocols.last().map(together)).collect()
    }

    /// Publishes messages to the stream's leader. Returns the number of acknowledged messages per second.
    pub(crate) async fn append(&mut self, records: u64, variant: Variant) -> Outcome<f64> {
        let Variant { protocol, connections, window } = variant;
        let address = &self.nats.addresses[self.nats.leader(STREAM).await?];
        let start_of = |connection: u64| self.acknowledged + records * connection / connections;
        let publishers = try_join_all((0..connections).map(|connection| {
            Publisher::prepare(
                address,
                STREAM,
                protocol,
                window,
                start_of(connection)..start_of(connection + 1),
            )
        }))
        .await?;
        let begun = Instant::now();
        try_join_all(publishers.into_iter().map(Publisher::publish)).await?;
        self.acknowledged += records;
        Ok(records as f64 / begun.elapsed().as_secs_f64())
    }

    /// Checks that the stream has exactly the acknowledged number of messages.
    pub(crate) async fn check(&self) -> Outcome<()> {
        let stream = self.nats.context(0).await?.get_stream(STREAM).await?;
        let stored = stream.cached_info().state.messages;
        let acknowledged = self.acknowledged;
        if stored != acknowledged {
            return Err(format!("NATS has {stored} messages, but {acknowledged} were acknowledged").into());
        }
        Ok(())
    }
}
