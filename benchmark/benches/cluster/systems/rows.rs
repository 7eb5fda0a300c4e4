//! A cluster of one node with random rows in SQLite, and the process that reshapes it.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use lovebird::reshape::OwnedKeys;
use lovebird::store::Result;
use lovebird::{Context, DiskStateMachine, GroupClient, NodeBuilder, OnDisk, Read};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::groups::{CLUSTER, await_groups};
use crate::meter::count_until_input_ends;
use crate::process::{Process, free_ports, peak_bytes};
use crate::system::Outcome;

pub(crate) const ROW_BYTES: u64 = 1_000;

const NAME: &str = "rows";
const ROWS_AT_ONCE: usize = 2_000;

/// Each step of a reshape may take this long.
const PATIENCE: Duration = Duration::from_secs(600);

struct Rows;

impl DiskStateMachine for Rows {
    type Store = SqliteStore;
    /// The names of new rows.
    type Command = Vec<String>;
    type Reply = ();
    type Query = ();
    /// The number of rows.
    type Answer = i64;

    fn migrate(&self, db: &mut Transaction, _: u32) -> Result<()> {
        Ok(db.execute_batch("CREATE TABLE IF NOT EXISTS rows (name TEXT PRIMARY KEY, value BLOB NOT NULL)")?)
    }

    fn apply(&self, db: &mut Transaction, _: &Context, names: Vec<String>) -> Result<()> {
        for name in names {
            db.execute("INSERT INTO rows VALUES (?1, randomblob(?2))", (name, ROW_BYTES as i64))?;
        }
        Ok(())
    }

    fn query(&self, db: &View, _: &Context, (): ()) -> Result<i64> {
        Ok(db.query_row("SELECT count(*) FROM rows", [], |row| row.get(0))?)
    }

    fn retain_keys(&self, db: &mut Transaction, keys: &OwnedKeys) -> Result<()> {
        db.retain_rows("rows", "name", keys)
    }
}

/// Arguments of a node, or of a reshape.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RowsOptions {
    #[arg(long)]
    data: PathBuf,
    #[arg(long)]
    address: String,
    #[arg(long)]
    groups: u32,
    /// Reshapes the cluster at that address, and prints the cost.
    #[arg(long)]
    reshape: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Cost {
    pub(crate) stop_s: f64,
    pub(crate) peak_bytes: u64,
}

pub(crate) struct RowsNode {
    pub(crate) address: String,
    process: Process,
}

fn command(data: &Path, address: &str, groups: u32) -> Outcome<Command> {
    let mut command = Command::new(env::current_exe()?);
    command.args(["rows", "--address", address, "--groups", &groups.to_string(), "--data"]).arg(data);
    Ok(command)
}

impl RowsNode {
    pub(crate) fn start(data: &Path, groups: u32) -> Outcome<RowsNode> {
        let [port] = free_ports()?;
        RowsNode::start_at(format!("127.0.0.1:{port}"), data, groups)
    }

    fn start_at(address: String, data: &Path, groups: u32) -> Outcome<RowsNode> {
        let process =
            Process::start("the node", command(data, &address, groups)?, &data.with_extension("log"))?;
        Ok(RowsNode { address, process })
    }

    /// Kills this node, and starts one on other data.
    pub(crate) fn replace(mut self, data: &Path, groups: u32) -> Outcome<RowsNode> {
        self.process.kill()?;
        RowsNode::start_at(self.address, data, groups)
    }

    async fn client(&self) -> Outcome<GroupClient<OnDisk<Rows>>> {
        await_groups(&self.address, NAME).await
    }

    pub(crate) async fn add_rows(&self, numbers: Range<u64>) -> Outcome<()> {
        let client = self.client().await?;
        for group in 0..client.count() {
            let names = numbers.clone().map(|number| format!("row-{number:09}"));
            let names: Vec<String> =
                names.filter(|name| client.number_of(name.as_bytes()) == group).collect();
            for names in names.chunks(ROWS_AT_ONCE) {
                client.group(group).propose(names.to_vec()).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn count_rows(&self) -> Outcome<u64> {
        let client = self.client().await?;
        let mut rows = 0;
        for group in 0..client.count() {
            rows += client.group(group).query((), Read::Linearizable).await?.answer as u64;
        }
        Ok(rows)
    }

    pub(crate) async fn reshape(&self, data: &Path, groups: u32) -> Outcome<Cost> {
        let log = data.with_extension("reshape.log");
        let mut command = command(data, &self.address, groups)?;
        command.arg("--reshape");
        let (mut process, output) = Process::start_connected("the reshape", command, &log)?;
        let Some(line) = BufReader::new(output).lines().next_line().await? else {
            return Err(format!("the reshape has failed: {}", fs::read_to_string(log)?).into());
        };
        process.stop()?;
        Ok(serde_json::from_str(&line)?)
    }
}

/// Runs in the child's process. A node runs until its standard input ends.
pub(crate) async fn run(RowsOptions { data, address, groups, reshape }: RowsOptions) -> Outcome<()> {
    let builder = NodeBuilder::only_groups().groups(NAME, groups, |_| OnDisk::new(Rows));
    let builder = builder.cluster(CLUSTER).id(1).listen(&address).member(1, &address).data_dir(data);
    if reshape {
        let report = builder.reshape().patience(PATIENCE).run([address]).await?;
        let cost =
            Cost { stop_s: report.duration.as_secs_f64(), peak_bytes: peak_bytes(std::process::id())? };
        println!("{}", serde_json::to_string(&cost)?);
        return Ok(());
    }
    let node = builder.start().await?;
    tokio::select! {
        stopped = node.stopped() => Err(format!("the node stopped: {stopped}").into()),
        ended = count_until_input_ends() => ended,
    }
}
