//! Connects the parts. Without arguments, runs three nodes on this machine. `node --help` lists the flags of a single node.

mod model;
mod http;
mod sample;
mod members;
mod counts;
mod search;
mod warehouse;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use lovebird::feeds::commands;
use lovebird::security::Secret;
use lovebird::serve::{CommandLine, Server, clap};
use lovebird::services::NoService;
use lovebird::topics::Retention;

use counts::Hour;
use members::Owner;
use model::{Members, Postings, View, Views};
use search::Search;
use warehouse::Warehouse;

#[derive(clap::Args)]
struct Flags {
    /// Folder for the Parquet files, which all nodes must share. By default `warehouse`, beside the node's data.
    #[arg(long, value_name = "DIR")]
    warehouse: Option<PathBuf>,
    /// Take the members from the table `members` of this PostgreSQL database.
    #[arg(long, value_name = "URL")]
    postgres: Option<Secret>,
}

fn main() -> ExitCode {
    let (command_line, flags) = CommandLine::parse::<Flags>("job-views");
    // A node allows no other files in its directory, so these go beside it.
    let data = command_line.data_dir();
    let search = Search::new(data.with_added_extension("search.db"));
    let folder = flags.warehouse.unwrap_or_else(|| data.with_file_name("warehouse"));
    let warehouse = Warehouse { folder, pause: Duration::from_secs(5) };

    let owner = if flags.postgres.is_some() { Owner::Postgres } else { Owner::Routes };

    let mut server = Server::new(NoService::default)
        .recommended()
        .topic::<View>("views", 2, Retention::forever())
        .topic::<Hour>("hours", 1, Retention::forever())
        .other_groups("members", 2, |_| Members::default())
        .other_groups("postings", 2, |_| Postings::default())
        .job(counts::version(1))
        .job(counts::version(2))
        .feed(search.feed())
        .feed(commands::<Views>("views").exactly_once("parquet", warehouse).batch_records(50_000))
        .routes(http::routes(search, owner))
        .suggestions(&["curl -X POST URL/sample", "curl URL/counts/1", "curl 'URL/search?q=engineer'"]);
    if let Some(url) = flags.postgres {
        server = server.source(members::from_postgres(url));
    }
    server.run(command_line)
}
