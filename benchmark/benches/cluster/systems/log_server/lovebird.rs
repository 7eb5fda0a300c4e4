//! Three nodes of the example `log-server`, with a topic of one shard that retains all its records.

use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use hyper::Request;
use lovebird::status::GroupsReport;
use lovebird_benchmark::lock;

use super::values::{VALUE_BYTES, value};
use crate::process::free_ports;
use crate::system::{Outcome, System, Target, until};
use crate::systems::groups::{WAIT_MAX, led};
use crate::systems::kcat;
use crate::systems::server::{HttpClient, LOG_SERVER, Servers, with_fresh_key};

/// Number of records in a request.
pub(crate) const BATCH: u64 = 1_000;

/// Number of connections, each of which has one request in flight.
pub(crate) const CONNECTIONS: usize = 8;

const TOPIC: &str = "events";

/// The name of the sharded service that holds the topic: the topic's name and its generation.
const SHARDS: &str = "events.1";

/// Number of different keys of records.
const KEYS: u64 = 4_096;

pub(crate) struct LogServer {
    servers: Servers,
    kafka_addresses: [String; 3],
    acknowledged: u64,
}

impl LogServer {
    /// Starts the nodes below `dir`, and creates the topic.
    pub(crate) async fn start(dir: &Path) -> Outcome<LogServer> {
        let kafka_addresses = free_ports()?.map(|port| format!("127.0.0.1:{port}"));
        let flags = |place: usize| vec![format!("--kafka={}", kafka_addresses[place])];
        let servers = Servers::start_each(dir, LOG_SERVER, |program| Command::new(program), flags).await?;
        let http = servers.http(Target::Leader).await?;
        let create = || http.send(Request::put(format!("/topics/{TOPIC}")), String::new());
        until("the topic exists", async || Ok(create().await.is_ok())).await?;
        Ok(LogServer { servers, kafka_addresses, acknowledged: 0 })
    }

    pub(crate) fn processes(&self) -> Vec<u32> {
        self.servers.processes()
    }

    /// Appends records at the shard's leader. Returns the number of acknowledged records per second. The requests are prepared before the
    /// clock starts. With `has_keys`, each has a fresh `Idempotency-Key`.
    pub(crate) async fn append(&mut self, records: u64, has_keys: bool) -> Outcome<f64> {
        let end = self.acknowledged + records;
        let requests: Vec<_> = (self.acknowledged..end)
            .step_by(BATCH as usize)
            .map(|first| (first, (first..end.min(first + BATCH)).map(line).collect::<String>()))
            .collect();
        let requests = Mutex::new(requests.into_iter());
        let next = || lock(&requests).next();
        let path = format!("/topics/{TOPIC}/records?timeout_ms={}", WAIT_MAX.as_millis());
        let send_all = async |http: &HttpClient| {
            while let Some((first, lines)) = next() {
                let head = Request::post(&path);
                let head = if has_keys { with_fresh_key(head) } else { head };
                let answer: serde_json::Value = serde_json::from_slice(&http.send(head, lines).await?)?;
                if answer["records"] != BATCH.min(end - first) {
                    return Err(format!("the log server has not taken a whole request: {answer}").into());
                }
            }
            Outcome::Ok(())
        };

        let leader = Target::Node(self.leader().await?);
        let connections = try_join_all((0..CONNECTIONS).map(|_| self.servers.http(leader))).await?;
        let begun = Instant::now();
        try_join_all(connections.iter().map(send_all)).await?;
        self.acknowledged = end;
        Ok(records as f64 / begun.elapsed().as_secs_f64())
    }

    /// Reads the first `records` records. Returns the number of records per second, or `None` if kcat is not installed.
    pub(crate) async fn read_with_kcat(&self, records: u64) -> Outcome<Option<f64>> {
        kcat::read(&self.kafka_addresses[self.leader().await?], TOPIC, records, VALUE_BYTES).await
    }

    /// Checks that the topic has exactly the acknowledged number of records. Offsets count from 1, so that number must be the last one.
    pub(crate) async fn check(&self) -> Outcome<()> {
        let acknowledged = self.acknowledged;
        let head = Request::get(format!("/topics/{TOPIC}/records?from={acknowledged}&limit=2"));
        let lines = self.servers.http(Target::Leader).await?.send(head, String::new()).await?;
        let tail = serde_json::Deserializer::from_slice(&lines).into_iter::<serde_json::Value>();
        match &tail.collect::<Result<Vec<_>, _>>()?[..] {
            [last] if last["offset"] == acknowledged => Ok(()),
            _ => Err(format!("the topic does not end at {acknowledged}: {}", lines.escape_ascii()).into()),
        }
    }

    /// The position of the node that leads the topic's shard.
    async fn leader(&self) -> Outcome<usize> {
        let begun = Instant::now();
        while begun.elapsed() < WAIT_MAX {
            let reports = lovebird::operate(&self.servers.grpc_addresses).groups().await;
            if let Some(place) = reports.iter().position(|(_, it)| it.as_ref().is_ok_and(leads_the_shard)) {
                return Ok(place);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err("no node leads the topic's shard".into())
    }
}

fn leads_the_shard(report: &GroupsReport) -> bool {
    let shards = report.directory.as_ref().and_then(|directory| directory.names.get(SHARDS));
    shards.is_some_and(|shards| led(report).any(|group| shards.groups().contains(&group)))
}

fn line(number: u64) -> String {
    format!("{{\"key\":\"{}\",\"value\":{}}}\n", number % KEYS, value(number))
}
