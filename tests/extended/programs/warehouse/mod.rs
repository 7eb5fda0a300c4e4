//! Two releases of a server that loads the topic `sales` and the table `rows` into PostgreSQL, for `test_loads.py`.

mod extremes;

use std::path::PathBuf;
use std::process::ExitCode;

use lovebird::feeds::{FIRST, commands, events, link_replies};
use lovebird::serve::{CommandLine, Server, clap};
use lovebird::tables::{Table, changes};
use lovebird::topics::{Retention, Topic};
use lovebird::{Keyed, NoService};
use lovebird_postgres::Load;
use lovebird_postgres::tokio_postgres::{NoTls, connect};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(clap::Args)]
struct Flags {
    /// The URL of the database.
    #[arg(long, value_name = "URL")]
    postgres: String,
    /// Runs the second release, in which a sale has a coupon.
    #[arg(long)]
    coupons: bool,
    /// Also loads 2,500 records with extreme names and values, into this schema and a table of the same name.
    #[arg(long, value_name = "NAME")]
    extremes: Option<String>,
    /// Also mirrors the table into this file of SQLite, as the feed `file`.
    #[arg(long, value_name = "FILE")]
    sqlite: Option<PathBuf>,
    /// Also loads the table's changes, and the replies to a link of them, with the types of the first release.
    #[arg(long)]
    history: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct OldSale {
    customer: String,
    cents: u32,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct NewSale {
    customer: String,
    cents: u32,
    #[serde(default)]
    coupon: Option<String>,
}

impl Keyed for OldSale {
    fn key(&self) -> &[u8] {
        self.customer.as_bytes()
    }
}

impl Keyed for NewSale {
    fn key(&self) -> &[u8] {
        self.customer.as_bytes()
    }
}

/// The table takes any JSON, so a test can write the values of any other release.
type Rows = Table<String, Value>;

fn release<Sale: Serialize + DeserializeOwned + JsonSchema + Keyed + Send + 'static>(
    url: &str,
) -> Server<NoService> {
    Server::new(NoService::default)
        .topic::<Sale>("sales", 2, Retention::forever())
        .topic_routes::<Sale>("sales")
        .feed(Load::new(url, "sales").records("sales", commands::<Topic<Sale>>("sales")))
        .other_groups("rows", 2, |_| Rows::default())
        .table_routes::<Rows>("rows")
        .feed(Load::new(url, "mirror").table("mirror", changes::<Table<String, Sale>>("rows")))
}

fn with_history(server: Server<NoService>, url: &str) -> Server<NoService> {
    let source = changes::<Table<String, NewSale>>("rows");
    server
        .feed(source.link::<Topic<NewSale>, _>("link", "sales", |change| change.value))
        .feed(Load::new(url, "replies").records("replies", link_replies::<Topic<OldSale>>("sales")))
        .feed(Load::new(url, "history").records("history", changes::<Table<String, OldSale>>("rows")))
}

pub fn main() -> ExitCode {
    let (command_line, flags) = CommandLine::parse::<Flags>("warehouse");
    let url = flags.postgres;
    let mut server = if flags.coupons { release::<NewSale>(&url) } else { release::<OldSale>(&url) };
    if flags.history {
        server = with_history(server, &url);
    }
    if let Some(path) = flags.sqlite {
        let load = lovebird_sqlite::Load::new(path, "mirror");
        server = server.feed(load.table("file", changes::<Table<String, OldSale>>("rows")));
    }
    if let Some(name) = flags.extremes {
        let open = move || {
            let url = url.clone();
            async move {
                let (client, connection) = connect(&url, NoTls).await?;
                tokio::spawn(connection);
                Ok(client)
            }
        };
        let source =
            events::<NoService, _>(FIRST).starting_with_state(|_| (0..2_500).map(|_| extremes::extremes()));
        server = server.feed(Load::with_connections(open, &name).in_schema(name).records("extremes", source));
    }
    server.trusted_origins([]).run(command_line)
}
