//! A server that follows the tables of `pgbench`. The tests in `tests/python/postgres` and `benchmark/sources.py` run it.
//!
//! | `--with` | what the nodes keep | route |
//! |---|---|---|
//! | `accounts` | `pgbench_accounts`, in a table on disk | `/tables/accounts/rows` |
//! | `changes` | each change of `pgbench_accounts`, in a topic | `/topics/changes/events` |
//! | `others` | the three other tables, in memory. The history needs a primary key `hid` | `/tables/tellers/rows` |
//! | `job` | the table `accounts` once more, as the join of a job on disk | `/jobs/lookup/queries` |

use std::collections::BTreeMap;
use std::process::ExitCode;

use lovebird::jobs::{DiskJob, DiskJoin, JobVersion};
use lovebird::serve::{CommandLine, Server, clap};
use lovebird::sources::RowChange;
use lovebird::store::Result;
use lovebird::tables::{Change, DiskTable, Table, changes};
use lovebird::topics::Retention;
use lovebird::{Context, DiskStateMachine, Keyed, NoService};
use lovebird_postgres::rows;
use lovebird_redb::{RedbStore, Transaction, View};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(clap::Args)]
struct Flags {
    /// The URL of the database.
    #[arg(long, value_name = "URL")]
    postgres: String,
    /// What the nodes keep.
    #[arg(long, value_delimiter = ',', default_value = "accounts")]
    with: Vec<Part>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Part {
    Accounts,
    Changes,
    Others,
    Job,
}

#[derive(Serialize, Deserialize)]
struct Account {
    aid: i32,
    bid: i32,
    abalance: i32,
    filler: Option<String>,
}

type Accounts = DiskTable<i32, Account, RedbStore>;

/// A row with any columns.
type AnyRow = BTreeMap<String, Value>;
type AnyRows = Table<String, AnyRow>;

/// An item for a topic or a job that has one shard.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Unkeyed<T>(T);

impl<T> Keyed for Unkeyed<T> {
    fn key(&self) -> &[u8] {
        b""
    }
}

struct Lookup;

const JOINED: DiskJoin<i32, Account> = DiskJoin::new("accounts");

impl DiskStateMachine for Lookup {
    type Store = RedbStore;
    type Command = Unkeyed<Change<i32, Account>>;
    type Reply = ();
    type Query = Vec<i32>;
    type Answer = Vec<Option<Account>>;

    fn apply(
        &self,
        transaction: &mut Transaction,
        _: &Context,
        Unkeyed(change): Self::Command,
    ) -> Result<()> {
        JOINED.update(transaction, change)
    }

    fn query(&self, view: &View, _: &Context, keys: Vec<i32>) -> Result<Self::Answer> {
        keys.iter().map(|key| JOINED.get(view, key)).collect()
    }
}

fn add_other(server: Server<NoService>, url: &str, name: &str, key: &'static str) -> Server<NoService> {
    let source = rows::<AnyRow>(name, url, format!("pgbench_{name}"))
        .into_table::<AnyRows>(name, move |row| (row[key].to_string(), row));
    server.other_groups(name, 1, |_| AnyRows::default()).table_routes::<AnyRows>(name).source(source)
}

fn add(server: Server<NoService>, url: &str, part: Part) -> Server<NoService> {
    let accounts = |source: &str| rows::<Account>(source, url, "pgbench_accounts");
    match part {
        Part::Accounts => server
            .other_groups("accounts", 2, |_| Accounts::default())
            .table_routes::<Accounts>("accounts")
            .source(accounts("accounts").into_table::<Accounts>("accounts", |row| (row.aid, row))),
        Part::Changes => server
            .topic::<Unkeyed<RowChange<Account>>>("changes", 1, Retention::forever())
            .topic_routes::<Unkeyed<RowChange<Account>>>("changes")
            .source(accounts("changes").into_topic("changes", |change| Some(Unkeyed(change)))),
        Part::Others => [("tellers", "tid"), ("branches", "bid"), ("history", "hid")]
            .into_iter()
            .fold(server, |server, (name, key)| add_other(server, url, name, key)),
        Part::Job => {
            let version = JobVersion::on_disk("lookup", 1, 1, || Lookup)
                .table(changes::<Accounts>("accounts"), |change| Some(Unkeyed(change)));
            server.job(version).job_routes_to_all::<DiskJob<Lookup>>("lookup")
        }
    }
}

pub fn main() -> ExitCode {
    let (command_line, flags) = CommandLine::parse::<Flags>("pgbench");
    let server = Server::new(NoService::default).trusted_origins([]);
    flags.with.iter().fold(server, |server, part| add(server, &flags.postgres, *part)).run(command_line)
}
