//! The ledger in `examples/sql-service`. Each caller has its own HTTP connection, and each request carries the text of its statements.

use std::path::Path;
use std::process::Command;

use async_trait::async_trait;
use serde::Deserialize;
use serde_json::json;

use super::{CREDIT, DEBIT, Ledger, LedgerClient, RECORD, SUMS, Sums, schema};
use crate::system::{Outcome, Target};
use crate::systems::server::{HttpClient, SQL, Servers};

const EXECUTE: &str = "/db/execute?transaction&timeout_ms=60000";

pub(crate) struct SqlLedger(Servers);

impl SqlLedger {
    pub(crate) async fn start(dir: &Path, accounts: i32) -> Outcome<SqlLedger> {
        let servers = Servers::start(dir, SQL, |program| Command::new(program), &[]).await?;
        run(&servers.http(Target::Leader).await?, EXECUTE, json!(schema(accounts, "integer")).to_string())
            .await?;
        Ok(SqlLedger(servers))
    }
}

#[async_trait]
impl Ledger for SqlLedger {
    fn name(&self) -> String {
        "sql-service".to_owned()
    }

    async fn leader_and_follower(&self) -> Outcome<[u32; 2]> {
        self.0.leader_and_follower().await
    }

    async fn connect(&self) -> Outcome<Box<dyn LedgerClient>> {
        Ok(Box::new(self.0.http(Target::Leader).await?))
    }

    async fn sums(&self) -> Outcome<Sums> {
        let client = self.0.http(Target::Leader).await?;
        let results = run(&client, "/db/query?level=linearizable", json!([SUMS]).to_string()).await?;
        Ok(*results.first().and_then(|result| result.values.first()).ok_or("the sums are missing")?)
    }
}

#[async_trait]
impl LedgerClient for HttpClient {
    async fn transfer(&self, from: i32, to: i32) -> Outcome<()> {
        let statements = format!(r#"[["{DEBIT}",{from}],["{CREDIT}",{to}],["{RECORD}",{from},{to}]]"#);
        run(self, EXECUTE, statements).await.map(drop)
    }
}

#[derive(Deserialize)]
struct Response {
    results: Vec<StatementResult>,
}

#[derive(Deserialize)]
struct StatementResult {
    error: Option<String>,
    #[serde(default)]
    values: Vec<Sums>,
}

/// The status is 200 even if a statement has failed, so this looks at each result.
async fn run(client: &HttpClient, path: &'static str, statements: String) -> Outcome<Vec<StatementResult>> {
    let Response { results } = serde_json::from_slice(&client.post(path, statements).await?)?;
    match results.iter().find_map(|result| result.error.as_ref()) {
        Some(error) => Err(format!("a statement has failed: {error}").into()),
        None => Ok(results),
    }
}
