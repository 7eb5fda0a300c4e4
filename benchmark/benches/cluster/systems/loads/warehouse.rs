//! Watches a load from PostgreSQL's side, and checks its rows.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use lovebird::feeds::Cursor;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::{Backlog, LoaderOptions, SALES, Sale, SinkKind};
use crate::process::peak_bytes;
use crate::system::Outcome;
use crate::systems::groups::WAIT_MAX;
use crate::systems::postgres::PostgresServers;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Loaded {
    pub(crate) rows_per_second: f64,
    pub(crate) peak_bytes: u64,
}

/// All loads write into one table. The first must be automatic, because it creates that table.
pub(crate) struct Warehouse {
    client: Client,
    pub(crate) servers: PostgresServers,
    loader_log: PathBuf,
    loads: u32,
}

impl Warehouse {
    pub(crate) async fn new(servers: PostgresServers, loader_log: PathBuf) -> Outcome<Warehouse> {
        Ok(Warehouse { client: servers.client().await?, servers, loader_log, loads: 0 })
    }

    /// Loads the whole backlog in a new process, checks the rows, and empties the table.
    pub(crate) async fn load(&mut self, backlog: &Backlog, sink: SinkKind) -> Outcome<Loaded> {
        // A feed with a new name begins with the first record.
        self.loads += 1;
        let options = LoaderOptions {
            sink,
            feed: format!("load-{:03}", self.loads),
            node: backlog.address.clone(),
            postgres: self.servers.primary.clone(),
        };
        let mut loader = options.start(&self.loader_log)?;
        let took = self.time_until(&options.feed, backlog.last_index).await?;
        let peak_bytes = peak_bytes(loader.id())?;
        loader.kill()?;

        self.check(backlog).await?;
        // Otherwise, the checkpoint for these rows could fall into the next load.
        self.client.batch_execute(&format!("TRUNCATE {SALES}")).await?;
        self.client.batch_execute("CHECKPOINT").await?;
        Ok(Loaded { rows_per_second: backlog.records as f64 / took.as_secs_f64(), peak_bytes })
    }

    /// The time from the last poll that finds no record, until `last_index` is committed. So the start of the feed does not count.
    async fn time_until(&self, feed: &str, last_index: u64) -> Outcome<Duration> {
        let mut begun = Instant::now();
        let mut advanced = begun;
        let mut reached = 0;
        while reached < last_index {
            if advanced.elapsed() > WAIT_MAX {
                let log = fs::read_to_string(&self.loader_log)?;
                return Err(format!("{feed} is stuck at record {reached} of {last_index}. {log}").into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let index = self.committed_index(feed).await?;
            if index == 0 {
                begun = Instant::now();
            } else if index > reached {
                advanced = Instant::now();
                reached = index;
            }
        }
        Ok(begun.elapsed())
    }

    /// Reads the cursor, because counting the rows would slow the load down.
    async fn committed_index(&self, feed: &str) -> Outcome<u64> {
        let select = "SELECT cursor FROM lovebird_cursors WHERE source = $1";
        let rows = match self.client.query_typed(select, &[(&format!("{feed}/0"), Type::TEXT)]).await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => return Ok(0),
            rows => rows?,
        };
        let Some(row) = rows.first() else { return Ok(0) };
        Ok(row.try_get::<_, &str>(0)?.parse::<Cursor>()?.position().index())
    }

    /// Checks that the table has each sale once, and nothing else.
    async fn check(&self, backlog: &Backlog) -> Outcome<()> {
        let records = backlog.records;
        let select = format!(
            "SELECT count(*), count(DISTINCT id) FILTER (WHERE id BETWEEN 1 AND {records} AND {}) FROM {SALES}",
            Sale::condition(backlog.record_bytes)
        );
        let counts = self.client.query_one(&select, &[]).await?;
        let rows: i64 = counts.try_get(0)?;
        let intact: i64 = counts.try_get(1)?;
        if rows != records || intact != records {
            return Err(format!("the table has {rows} rows, with {intact} of {records} sales").into());
        }
        Ok(())
    }
}
