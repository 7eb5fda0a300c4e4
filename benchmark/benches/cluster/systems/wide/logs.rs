//! The topics and tables of the log server, through HTTP and the Kafka port.

use std::cell::Cell;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use hyper::Request;
use serde_json::{Value, json};

use super::{ITEMS, STATE, WideSystem, Work, expect, key};
use crate::process::free_ports;
use crate::system::{Outcome, System, Target, until};
use crate::systems::kcat;
use crate::systems::server::{HttpClient, LOG_SERVER, Servers, with_fresh_key};

/// These two have the state, and are only read.
const TOPIC: &str = "/topics/read";
const TABLE: &str = "/tables/rows";

/// These two grow with each run.
const GROWING_TOPIC: &str = "/topics/appended";
const GROWING_TABLE: &str = "/tables/inserted";

#[derive(Clone, Copy)]
pub(crate) enum Task {
    Append,
    Read,
    Consume,
    Insert,
    Scan,
    LookUp,
}

pub(crate) struct LogCluster {
    servers: Servers,
    kafka_address: String,
    filled: Cell<u64>,
    /// The number of the next new key.
    next: Cell<u64>,
}

impl WideSystem for LogCluster {
    type Task = Task;

    const WORKS: &[Work<Task>] = &[
        Work::new(Task::Append, "HTTP", "append to a topic", "100 records"),
        Work::new(Task::Read, "HTTP", "read a topic", "1,000 records"),
        Work::new(Task::Consume, "Kafka", "read a topic with kcat", "1,000 records"),
        Work::new(Task::Insert, "HTTP", "add rows to a table", "100 rows").writing_to_store(),
        Work::new(Task::Scan, "HTTP", "page through a table", "1,000 rows"),
        Work::new(Task::LookUp, "HTTP", "get one row after another", "100 rows"),
    ];

    async fn start(dir: &Path, shards: u32) -> Outcome<Self> {
        let kafka = free_ports::<3>()?.map(|port| format!("127.0.0.1:{port}"));
        let flags = |place: usize| vec![format!("--kafka={}", kafka[place])];
        let servers = Servers::start_each(dir, LOG_SERVER, |program| Command::new(program), flags).await?;
        let http = servers.http(Target::Node(0)).await?;
        for path in [TOPIC, TABLE, GROWING_TOPIC, GROWING_TABLE] {
            let create = || http.send(Request::put(path), json!({"shards": shards}).to_string());
            until("a topic or a table exists", async || Ok(create().await.is_ok())).await?;
        }
        let [kafka_address, ..] = kafka;
        Ok(LogCluster { servers, kafka_address, filled: Cell::new(0), next: Cell::new(1 << 32) })
    }

    fn processes(&self) -> Vec<u32> {
        self.servers.processes()
    }

    async fn fill(&self, keys: u64) -> Outcome<()> {
        let (http, new) = (self.servers.http(Target::Node(0)).await?, self.filled.replace(keys)..keys);
        for path in [TOPIC, TABLE, GROWING_TABLE] {
            write(&http, path, new.clone()).await?;
        }
        Ok(())
    }

    async fn run(&self, task: Task, factor: u64) -> Outcome<u64> {
        let (items, state) = (ITEMS * factor, STATE * factor);
        let http = self.servers.http(Target::Node(0)).await?;
        let get = |path: String| http.send(Request::get(path), String::new());
        let new_keys = || self.next.replace(self.next.get() + items)..self.next.get();
        match task {
            Task::Append => write(&http, GROWING_TOPIC, new_keys()).await,
            Task::Insert => write(&http, GROWING_TABLE, new_keys()).await,
            Task::Read => expect("records", lines(&get(format!("{TOPIC}/records")).await?), state),
            Task::Consume => match kcat::consume(&self.kafka_address, "read", state).await? {
                Some(output) => expect("messages", lines(&output.stdout), state),
                None => Ok(0),
            },
            Task::Scan => {
                let (mut path, mut count) = (format!("{TABLE}/rows"), 0);
                loop {
                    let page: Value = serde_json::from_slice(&get(path).await?)?;
                    let rows = page["rows"].as_array().ok_or("a page has no rows")?;
                    let Some(last) = rows.last().and_then(|row| row["key"].as_str()) else { break };
                    path = format!("{TABLE}/rows?after={last}");
                    count += rows.len();
                }
                expect("rows", count, state)
            }
            Task::LookUp => {
                for number in (0..state).step_by((state / ITEMS) as usize) {
                    get(format!("{TABLE}/rows/{}", key(number))).await?;
                }
                Ok(ITEMS)
            }
        }
    }
}

/// Sends a record of 100 bytes for each key, in one request.
async fn write(http: &HttpClient, path: &str, keys: Range<u64>) -> Outcome<u64> {
    let line = |number| format!("{{\"key\":\"{0}\",\"value\":\"{0}{0}{0}{0}{0}{0}....\"}}\n", key(number));
    let head = with_fresh_key(Request::post(format!("{path}/records?timeout_ms=60000")));
    let answer: Value = serde_json::from_slice(&http.send(head, keys.clone().map(line).collect()).await?)?;
    expect("records", answer["records"].as_u64().unwrap_or(0) as usize, keys.end - keys.start)
}

fn lines(text: &[u8]) -> usize {
    text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count()
}
