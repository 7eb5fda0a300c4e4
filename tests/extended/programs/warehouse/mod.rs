//! Two releases of a server that loads the topic `sales` and the table `rows` into PostgreSQL, for the tests of loads.

mod extremes;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use lovebird::Keyed;
use lovebird::feeds::{FIRST, commands, events, link_replies};
use lovebird::serve::{CommandLine, Server, clap};
use lovebird::services::NoService;
use lovebird::tables::{Table, changes};
use lovebird::topics::{Retention, Topic};
use lovebird_postgres::tokio_postgres::{NoTls, connect};
use lovebird_postgres::{Load, Postgres, params};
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
    /// Also loads 2,500 records with extreme names and values, into this schema and a table of the same name. The
    /// name is also the key of their cursor, if it can be one.
    #[arg(long, value_name = "NAME")]
    extremes: Option<String>,
    /// Also mirrors the table into this file of SQLite, as the feed `file`.
    #[arg(long, value_name = "FILE")]
    sqlite: Option<PathBuf>,
    /// Also loads the table's changes, and the replies to a link of them, with the types of the first release.
    #[arg(long)]
    history: bool,
    /// Puts the tables `sales`, `mirror` and `customers` into this schema.
    #[arg(long, value_name = "NAME", default_value = "public")]
    schema: String,
    /// The key of the cursors of those tables.
    #[arg(long, value_name = "KEY")]
    cursor_key: Option<String>,
    /// Also writes the customer of each sale into the table `customers`, through the plain sink.
    #[arg(long)]
    customers: bool,
    /// The timeout of the feed `sales`.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    sales_timeout: u64,
}

impl Flags {
    fn load(&self, table: &str) -> Load {
        let mut load = Load::new(&self.postgres, table);
        if self.schema != "public" {
            load = load.in_schema(&self.schema);
        }
        match &self.cursor_key {
            Some(key) => load.cursor_key(key),
            None => load,
        }
    }

    fn sink_of_customers(&self) -> Postgres<OldSale> {
        let insert: &str = format!("INSERT INTO {}.customers VALUES ($1)", self.schema).leak();
        let sink = Postgres::new(&self.postgres, move |db, _, sale: OldSale| {
            db.execute(insert, params![sale.customer])
        })
        .schema(format!("CREATE TABLE IF NOT EXISTS {}.customers (customer text)", self.schema));
        match &self.cursor_key {
            Some(key) => sink.cursor_key(key),
            None => sink,
        }
    }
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
    flags: &Flags,
) -> Server<NoService> {
    let sales = flags.load("sales").records("sales", commands::<Topic<Sale>>("sales"));
    Server::new(NoService::default)
        .topic::<Sale>("sales", 2, Retention::forever())
        .topic_routes::<Sale>("sales")
        .feed(sales.timeout(Duration::from_secs(flags.sales_timeout)))
        .other_groups("rows", 2, |_| Rows::default())
        .table_routes::<Rows>("rows")
        .feed(flags.load("mirror").table("mirror", changes::<Table<String, Sale>>("rows")))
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
    let mut server = if flags.coupons { release::<NewSale>(&flags) } else { release::<OldSale>(&flags) };
    if flags.customers {
        let sales = commands::<Topic<OldSale>>("sales");
        server = server.feed(sales.exactly_once("customers", flags.sink_of_customers()));
    }
    let url = flags.postgres;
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
        let mut load = Load::with_connections(open, &name).in_schema(&name);
        if name.chars().all(|c| c.is_ascii_alphanumeric()) {
            load = load.cursor_key(name);
        }
        server = server.feed(load.records("extremes", source));
    }
    server.run(command_line)
}
