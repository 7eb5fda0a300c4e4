//! A server with its state in SQLite or redb. Each command adds an entry to an account, so a lost or repeated one shows.
//!
//! | request | body | result |
//! |---|---|---|
//! | `POST /commands` | `{"account": "a", "bytes": 100}` | the number of the new entry, from 1. The event is `["a", NUMBER]` |
//! | `POST /queries` | `"a"` | the number of entries |
//! | `GET /stores` | | for each store of this node: its group, its log index, and a hash of its data |

mod service;
mod sink;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::marker::PhantomData;
use std::path::PathBuf;
use std::process::ExitCode;

use lovebird::OnDisk;
use lovebird::feeds::{FIRST, events};
use lovebird::serve::axum::{Router, extract::State, routing::get};
use lovebird::serve::{App, CommandLine, Server};
use serde_json::{Value, json};
use service::{Entries, Event, Ledger};

/// Beside the groups of accounts, a cluster has the first group, and those of the directory, the keys and the feeds.
const OTHER_GROUPS: u32 = 4;

#[derive(clap::Args)]
struct Flags {
    /// The database.
    #[arg(long, default_value = "redb", value_parser = ["redb", "sqlite"])]
    store: String,
    /// Feed the events of group 0 into this folder. While it is missing, the sink is down.
    #[arg(long, value_name = "DIR")]
    sink: Option<PathBuf>,
}

pub fn main() -> ExitCode {
    let (command_line, flags) = CommandLine::parse::<Flags>("ledger");
    match &*flags.store {
        "redb" => run::<lovebird_redb::RedbStore>(command_line, flags),
        _ => run::<lovebird_sqlite::SqliteStore>(command_line, flags),
    }
}

fn run<S: Entries>(command_line: CommandLine, flags: Flags) -> ExitCode {
    let groups = command_line.groups().unwrap_or(0);
    let stores = move |State(app): State<App<OnDisk<Ledger<S>>>>| async move {
        let mut stores = Vec::new();
        for group in 0..groups + OTHER_GROUPS {
            if let Ok((index, text)) = app.node().describe_store(group).await {
                let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(text);
                stores.push(json!({"group": group, "index": index, "hash": hash}));
            }
        }
        Value::from(stores).to_string()
    };
    let mut server = Server::new(|| OnDisk::new(Ledger::<S>(PhantomData)))
        .groups("accounts", 0)
        .routes(Router::new().route("/stores", get(stores)));
    if let Some(folder) = flags.sink {
        let source = events::<OnDisk<Ledger<S>>, Event>(if groups == 0 { FIRST } else { "accounts" });
        server = server.feed(source.only_group(0).exactly_once("entries", sink::Folder(folder)));
    }
    server.run(command_line)
}
