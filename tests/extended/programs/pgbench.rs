//! A server that follows the tables of `pgbench`. The tests in `tests/python/postgres` and `benchmark/sources.py` run it.
//!
//! | `--with` | what the nodes keep | route |
//! |---|---|---|
//! | `accounts` | `pgbench_accounts`, in a table on disk | `/tables/accounts/rows` |
//! | `mirror` | the same, through a source that needs only keys | `/tables/accounts/rows` |
//! | `items` | each table of `--mirrors` and `--rows`, in memory. It has the columns of [`Item`] | `/tables/NAME/rows` |
//! | `changes` | each change of `pgbench_accounts`, in a topic | `/topics/changes/events` |
//! | `others` | the three other tables, in memory. The history needs a primary key `hid` | `/tables/tellers/rows` |
//! | `job` | the table `accounts` once more, as the join of a job on disk | `/jobs/lookup/queries` |

use std::collections::BTreeMap;
use std::process::ExitCode;

use lovebird::jobs::{DiskJob, DiskJoin, JobVersion};
use lovebird::serve::{CommandLine, Server, clap};
use lovebird::services::NoService;
use lovebird::sources::RowChange;
use lovebird::store::Result;
use lovebird::tables::{Change, DiskTable, Table, TableKey, changes};
use lovebird::topics::Retention;
use lovebird::{Context, DiskStateMachine, Keyed};
use lovebird_postgres::{Mirror, mirror, rows, rows_with_memory};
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
    /// The tables of items whose sources need only keys.
    #[arg(long, value_delimiter = ',')]
    mirrors: Vec<String>,
    /// The tables of items whose sources need whole old rows.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// The bytes of memory that one change of an item may take.
    #[arg(long)]
    row_memory: Option<usize>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Part {
    Accounts,
    Mirror,
    Items,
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

/// The primary key is `id`, which has any type, and perhaps `part`.
#[derive(Serialize, Deserialize)]
struct Item {
    id: String,
    part: i32,
    count: i32,
    #[serde(alias = "body")]
    text: Option<String>,
    document: Option<Value>,
    doubled: Option<i32>,
}

#[derive(Serialize, Deserialize)]
struct ItemKey {
    id: String,
    #[serde(default)]
    part: i32,
}

impl TableKey for ItemKey {
    fn encode(&self, out: &mut Vec<u8>) {
        self.id.encode(out);
        self.part.encode(out);
    }
}

type Items = Table<ItemKey, Item>;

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

fn add_items(server: Server<NoService>, flags: &Flags) -> Server<NoService> {
    let url = &flags.postgres;
    let split = |item: Item| (ItemKey { id: item.id.clone(), part: item.part }, item);
    let mirrors = flags.mirrors.iter().map(|name| {
        let source = mirror::<Item>(name, url, name);
        flags.row_memory.into_iter().fold(source, Mirror::with_row_memory).into_table::<Items>(name)
    });
    let others = flags.rows.iter().map(|name| {
        let source = match flags.row_memory {
            Some(bytes) => rows_with_memory::<Item>(name, url, name, bytes),
            None => rows::<Item>(name, url, name),
        };
        source.into_table::<Items>(name, split)
    });
    mirrors.chain(others).fold(server, |server, source| {
        let name = source.name();
        server.other_groups(name, 2, |_| Items::default()).table_routes::<Items>(name).source(source)
    })
}

fn add(server: Server<NoService>, flags: &Flags, part: Part) -> Server<NoService> {
    let url = flags.postgres.as_str();
    let accounts = |source: &str| rows::<Account>(source, url, "pgbench_accounts");
    match part {
        Part::Accounts => server
            .other_groups("accounts", 2, |_| Accounts::default())
            .table_routes::<Accounts>("accounts")
            .source(accounts("accounts").into_table::<Accounts>("accounts", |row| (row.aid, row))),
        Part::Mirror => server
            .other_groups("accounts", 2, |_| Accounts::default())
            .table_routes::<Accounts>("accounts")
            .source(
                mirror::<Account>("accounts", url, "pgbench_accounts").into_table::<Accounts>("accounts"),
            ),
        Part::Items => add_items(server, flags),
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
    let server = Server::new(NoService::default);
    flags.with.iter().fold(server, |server, part| add(server, &flags, *part)).run(command_line)
}
