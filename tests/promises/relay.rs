//! An embedded node that mirrors a table of PostgreSQL, and loads it back into two other tables.
//!
//! `.ci/upgrade` builds this file, and the last release's copy of it with that release's crates. One port carries the
//! cluster's traffic, the probes, the metrics and `GET /accounts`, which lists the rows that this node has.
//!
//! | table in PostgreSQL | feed | content |
//! |---|---|---|
//! | `accounts` | the mirror `import` | what the application writes |
//! | `copies` | the load `copy` | the present rows |
//! | `history` | the load `history` | each change |

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use lovebird::embed::{Metrics, NodeHandle, Probes, SharedPort, stop_signal};
use lovebird::serve::axum::extract::State;
use lovebird::serve::axum::http::StatusCode;
use lovebird::serve::axum::routing::get;
use lovebird::serve::axum::{self, Json, Router};
use lovebird::serve::clap::{self, Parser};
use lovebird::tables::{Table, TableClient, changes};
use lovebird::services::NoService;
use lovebird::{NodeBuilder, NodeId, Read};
use lovebird_postgres::{Load, mirror};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Parser)]
enum CommandLine {
    Node(Flags),
}

/// The flags that the tests give to every server. They have the same meaning as in `lovebird::serve`.
#[derive(clap::Args)]
struct Flags {
    #[arg(long)]
    postgres: String,
    #[arg(long, default_value = "relay")]
    cluster: String,
    #[arg(long)]
    id: NodeId,
    #[arg(long)]
    data: PathBuf,
    #[arg(long)]
    raft: SocketAddr,
    /// Must be the address of `--raft`.
    #[arg(long)]
    http: SocketAddr,
    #[arg(long, value_parser = parse_peer)]
    peer: Vec<(NodeId, String)>,
    #[arg(long, default_value_t = 1000)]
    election_ms: u64,
    #[arg(long, default_value_t = 10_000)]
    keep_records: u64,
    #[arg(long)]
    no_repair: bool,
    #[arg(long)]
    until_stdin_ends: bool,
}

fn parse_peer(text: &str) -> Result<(NodeId, String), Box<dyn Error + Send + Sync>> {
    let (id, address) = text.split_once('=').ok_or("expected ID=ADDRESS")?;
    Ok((id.parse()?, address.to_owned()))
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Account {
    id: i32,
    balance: i32,
    note: String,
}

type Accounts = Table<i32, Account>;

async fn own_rows(node: &NodeHandle<NoService>) -> Result<Vec<Account>, Box<dyn Error + Send + Sync>> {
    let table = TableClient::from(node.get()?.groups::<Accounts>("accounts").await?);
    let rows = table.with_read(Read::Stale).range(..).all().await?;
    Ok(rows.into_iter().map(|row| row.value).collect())
}

async fn list(node: State<NodeHandle<NoService>>) -> Result<Json<Vec<Account>>, (StatusCode, String)> {
    own_rows(&node).await.map(Json).map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

fn builder(flags: Flags) -> NodeBuilder<NoService> {
    let url = &flags.postgres;
    let builder = NodeBuilder::only_groups()
        .groups("accounts", 2, |_| Accounts::default())
        .source(mirror::<Account>("import", url, "accounts").into_table::<Accounts>("accounts"))
        .feed(Load::new(url, "copies").table("copy", changes::<Accounts>("accounts")))
        .feed(Load::new(url, "history").records("history", changes::<Accounts>("accounts")))
        .cluster(flags.cluster)
        .id(flags.id)
        .members(flags.peer)
        .data_dir(flags.data)
        .election_timeout(Duration::from_millis(flags.election_ms))
        .keep_records(flags.keep_records);
    if flags.no_repair { builder.no_repair() } else { builder }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let CommandLine::Node(flags) = CommandLine::parse();
    assert_eq!(flags.http, flags.raft, "this program has only one port");
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(tracing::Level::WARN).init();
    if flags.until_stdin_ends {
        std::thread::spawn(|| {
            _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            std::process::exit(0);
        });
    }

    let socket = tokio::net::TcpListener::bind(flags.raft).await?;
    let metrics = Metrics::install();
    let port = SharedPort::new();
    let node = builder(flags).shared_port(&port).insecure().spawn();
    let probes = Probes::new(&node).groups("accounts");
    let routes = Router::new()
        .route("/accounts", get(list))
        .with_state(node.clone())
        .merge(port.router())
        .merge(probes.routes())
        .merge(probes.status_route())
        .merge(metrics.route())
        .into_make_service_with_connect_info::<SocketAddr>();
    node.run(stop_signal()?, |closing| axum::serve(socket, routes).with_graceful_shutdown(closing)).await?;
    Ok(())
}
