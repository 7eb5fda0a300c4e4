//! The example `sql-service`. It has no shards.

use std::cell::Cell;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use hyper::Request;
use serde_json::{Value, json};

use super::{ITEMS, STATE, WideSystem, Work, expect, key};
use crate::system::{Outcome, System, Target};
use crate::systems::server::{HttpClient, SQL, Servers};

const EXECUTE: &str = "/db/execute?transaction&timeout_ms=60000";
const QUERY: &str = "/db/query?level=linearizable&timeout_ms=60000";
const COLUMNS: &str = "(key TEXT PRIMARY KEY, number INTEGER)";

/// The largest number of statements in a request.
const STATEMENTS_MAX: u64 = 10_000;

#[derive(Clone, Copy)]
pub(crate) enum Task {
    Select,
    Insert,
    LoadDump,
}

pub(crate) struct SqlCluster {
    servers: Servers,
    filled: Cell<u64>,
    /// The number of the next new key.
    next: Cell<u64>,
}

impl WideSystem for SqlCluster {
    type Task = Task;

    const WORKS: &[Work<Task>] = &[
        Work::new(Task::Select, "SQL", "select a table in the order of its keys", "1,000 rows"),
        Work::new(Task::Insert, "SQL", "insert, with a statement for each row", "100 rows")
            .writing_to_store(),
        Work::new(Task::LoadDump, "SQL", "load a dump", "100 rows").writing_to_store(),
    ];

    async fn start(dir: &Path, _shards: u32) -> Outcome<Self> {
        let servers = Servers::start(dir, SQL, |program| Command::new(program), &[]).await?;
        let tables = ["selected", "inserted"].map(|name| format!("CREATE TABLE {name} {COLUMNS}"));
        results(&servers.http(Target::Leader).await?, EXECUTE, json!(tables).to_string()).await?;
        Ok(SqlCluster { servers, filled: Cell::new(0), next: Cell::new(1 << 32) })
    }

    fn processes(&self) -> Vec<u32> {
        self.servers.processes()
    }

    async fn fill(&self, keys: u64) -> Outcome<()> {
        let http = self.servers.http(Target::Node(0)).await?;
        for first in (self.filled.replace(keys)..keys).step_by(STATEMENTS_MAX as usize) {
            for table in ["selected", "inserted"] {
                insert(&http, table, first..keys.min(first + STATEMENTS_MAX)).await?;
            }
        }
        Ok(())
    }

    async fn run(&self, task: Task, factor: u64) -> Outcome<u64> {
        let (http, items) = (self.servers.http(Target::Node(0)).await?, ITEMS * factor);
        match task {
            Task::Select => {
                let found =
                    results(&http, QUERY, json!(["SELECT * FROM selected ORDER BY key"]).to_string()).await?;
                let rows = found.first().and_then(|result| result["values"].as_array());
                expect("rows", rows.map_or(0, Vec::len), STATE * factor)
            }
            Task::Insert => {
                insert(&http, "inserted", self.next.replace(self.next.get() + items)..self.next.get()).await
            }
            Task::LoadDump => {
                let mut dump = format!("DROP TABLE IF EXISTS loaded;\nCREATE TABLE loaded {COLUMNS};\n");
                dump.extend((0..items).map(|n| format!("INSERT INTO loaded VALUES('{}',{n});\n", key(n))));
                results(&http, "/db/load?timeout_ms=60000", dump).await.map(|_| items)
            }
        }
    }
}

async fn insert(http: &HttpClient, table: &str, keys: Range<u64>) -> Outcome<u64> {
    let sql = format!("INSERT INTO {table} VALUES (?, ?)");
    let statements: Value = keys.clone().map(|number| json!([sql, key(number), number])).collect();
    expect("results", results(http, EXECUTE, statements.to_string()).await?.len(), keys.end - keys.start)
}

/// The status is 200 even if a statement has failed, so this looks at each result.
async fn results(http: &HttpClient, path: &str, body: String) -> Outcome<Vec<Value>> {
    let mut answer: Value = serde_json::from_slice(&http.send(Request::post(path), body).await?)?;
    let results: Vec<Value> = serde_json::from_value(answer["results"].take())?;
    match results.iter().find_map(|result| result.get("error")) {
        Some(error) => Err(format!("a statement has failed: {error}").into()),
        None => Ok(results),
    }
}
