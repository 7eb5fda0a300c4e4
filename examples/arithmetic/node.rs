//! Runs one node with its HTTP server, from the command line to a clean shutdown.

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use lovebird::{ClientOptions, Node, NodeBuilder, Primary, Stopped, Tls};
use lovebird_webhook::Webhook;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::groups::{GroupOptions, Variables};
use crate::http::{self, Calculator};
use crate::listener::LimitedListener;
use crate::monitoring;
use crate::peer::Peer;
use crate::service::Arithmetic;
use crate::tls::TlsOptions;

/// Default name of the cluster.
pub const CLUSTER: &str = "arithmetic";

/// Timeout for a clean shutdown. After this time, the process exits anyway. This is safe, because a node loses no acknowledged data even if
/// it is killed.
const SHUTDOWN_MAX: Duration = Duration::from_secs(20);

/// Time in which open HTTP requests can finish before the node shuts down.
const LAST_REQUESTS: Duration = Duration::from_secs(1);

/// The model in which the service runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// The log holds the clients' commands, such as `x+=5`.
    StateMachine,
    /// One node executes the commands. The log holds the results, such as `x=6`.
    PrimaryBackup,
}

#[derive(Args)]
pub struct Options {
    /// This node's id, at least 1.
    #[arg(long)]
    pub id: u64,
    /// Directory for the node's log and snapshots.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Address on which this node listens to clients.
    #[arg(long, value_name = "ADDRESS")]
    pub http: SocketAddr,
    /// Address on which this node listens to the other nodes.
    #[arg(long, value_name = "ADDRESS")]
    pub raft: SocketAddr,
    /// Id and address of an initial member. Give this option once for each initial member, including this node.
    #[arg(long = "peer", value_name = "ID=ADDRESS", required_unless_present = "join")]
    pub peers: Vec<Peer>,
    /// To join a running cluster, give the address of one of its nodes. Use this option instead of --peer. May be repeated. The new node
    /// waits until an operator adds it to the cluster.
    #[arg(long, value_name = "ADDRESS", conflicts_with = "peers")]
    pub join: Vec<String>,
    /// Use this option if the node's disk is lost and cannot be recovered. If the data directory is empty, the node rejoins the cluster
    /// under its old id.
    #[arg(long)]
    pub replace: bool,
    /// Leave damaged files and replicas to `lovebird repair`. By default, the node repairs itself.
    #[arg(long)]
    pub no_repair: bool,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Accept connections without TLS on any --raft address. Anybody who reaches it can then read and destroy the data.
    #[arg(long)]
    pub insecure: bool,
    /// Name of the cluster, the same on all nodes.
    #[arg(long, value_name = "NAME", default_value = CLUSTER)]
    pub cluster: String,
    /// Model of the service, the same on all nodes. The model cannot change while the data exists.
    #[arg(long, value_enum, default_value_t = Mode::StateMachine)]
    pub mode: Mode,
    #[command(flatten)]
    pub groups: GroupOptions,
    /// Post all records to this URL, as JSON arrays, until the status is 2xx. Give all nodes the same URL.
    #[arg(long, value_name = "URL")]
    pub webhook: Option<Webhook>,
    /// Take a snapshot when the log has grown by this number of records. --snapshot-bytes may cause an earlier snapshot.
    #[arg(long, value_name = "RECORDS", default_value_t = 100_000)]
    pub snapshot_records: u64,
    /// Take a snapshot when the log has grown by this number of bytes. --snapshot-records may cause an earlier snapshot.
    #[arg(long, value_name = "BYTES", default_value_t = 64 << 20)]
    pub snapshot_bytes: u64,
    /// While this node leads, fetch snapshots from the followers. Each follower has this many milliseconds to deliver one.
    #[arg(long, value_name = "MS")]
    pub fetch_snapshots_ms: Option<u64>,
    /// Number of old records that the log keeps after a snapshot, for slow followers.
    #[arg(long, value_name = "RECORDS", default_value_t = 10_000)]
    pub keep_records: u64,
    /// Maximum size in bytes of the old records that the log keeps after a snapshot.
    #[arg(long, value_name = "BYTES", default_value_t = 256 << 20)]
    pub keep_bytes: u64,
    /// With `--groups`: maximum size in bytes of the logs of all groups together. By default 2 GiB, unless other flags ask for a longer log.
    #[arg(long, value_name = "BYTES")]
    pub log_budget: Option<u64>,
    /// Keep the history of this many hours, for past states. Without this option, the history begins at the newest snapshot.
    #[arg(long, value_name = "HOURS")]
    pub history_hours: Option<u32>,
    /// Maximum size in bytes of that history.
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 30, requires = "history_hours")]
    pub history_bytes: u64,
    /// Let the audit compare the whole state after this number of records, the same on all nodes.
    #[arg(long, value_name = "RECORDS", value_parser = clap::value_parser!(u64).range(1..))]
    pub audit_states_every: Option<u64>,
    /// Interval of the leader's heartbeats in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 100)]
    pub heartbeat_ms: u64,
    /// Election timeout in milliseconds. If the leader sends nothing for one and a half to two election timeouts, the other nodes elect a
    /// new leader.
    #[arg(long, value_name = "MS", default_value_t = 500)]
    pub election_ms: u64,
    /// Time in milliseconds after which the name in an Idempotency-Key expires, if no request uses the name.
    #[arg(long, value_name = "MS", default_value_t = 24 * 3600 * 1000)]
    pub key_expiry_ms: u64,
    /// Delete the old data before the start. Fails if the directory is not the data directory of a node.
    #[arg(long)]
    pub fresh: bool,
    /// Stop when standard input is closed. Standard input must be a pipe. The launcher uses this option, so that the nodes stop even if the
    /// launcher is killed.
    #[arg(long, hide = true)]
    pub until_stdin_ends: bool,
}

/// Runs a node until somebody stops it, or until it fails.
pub async fn run(options: Options) -> Result<(), Box<dyn Error>> {
    match options.mode {
        Mode::StateMachine => run_service(Arithmetic::default, options).await,
        Mode::PrimaryBackup => run_service(Primary::<Arithmetic>::default, options).await,
    }
}

async fn run_service<S: Calculator>(service: fn() -> S, options: Options) -> Result<(), Box<dyn Error>> {
    let tls = options.tls.load()?;
    let metrics = monitoring::start_metrics()?;
    if options.fresh && options.data.try_exists()? {
        lovebird::remove_data(&options.data)?;
    }
    // This future exists before the node starts, so a signal can also interrupt the start.
    let stop_request = shutdown_signal(options.until_stdin_ends)?;
    tokio::pin!(stop_request);
    let listener = TcpListener::bind(options.http).await.map_err(|error| {
        format!("cannot listen on {}: {error}; free it or choose another --http", options.http)
    })?;
    let node = tokio::select! {
        node = start(service, &options, tls) => node?,
        () = &mut stop_request => return Ok(()),
    };
    let variables = match Variables::new(node.clone(), options.groups) {
        Ok(variables) => variables,
        Err(text) => {
            // Ends the node before the cluster can create its groups. Afterwards, the node could not start without them.
            node.abort().await;
            return Err(text.into());
        }
    };
    let (end_http, http_ends) = tokio::sync::oneshot::channel::<()>();
    let router = http::router(variables, metrics);
    let http = axum::serve(LimitedListener::new(listener), router).with_graceful_shutdown(async move {
        // Nobody sends a value to `http_ends`. When the sender is dropped, `http_ends` returns an error, and the HTTP server shuts down.
        let _ = http_ends.await;
    });
    let mut http = tokio::spawn(http.into_future());
    let stopped = tokio::select! {
        stopped = node.stopped() => stopped,
        () = &mut stop_request => Stopped::Shutdown,
    };
    // First the HTTP server stops accepting connections and finishes open requests. The server waits only briefly, because streams of the
    // log never finish by themselves. Then the node shuts down, which ends these streams. If this node is the leader, it transfers the
    // leadership before it shuts down.
    drop(end_http);
    let ended = timeout(SHUTDOWN_MAX, async {
        let http_result = timeout(LAST_REQUESTS, &mut http).await;
        node.shutdown().await;
        match http_result {
            Ok(ended) => ended,
            Err(_) => http.await,
        }
    });
    match (stopped, ended.await) {
        (Stopped::Shutdown, Ok(http)) => Ok(http??),
        (Stopped::Shutdown, Err(_)) => Err(format!(
            "shutdown took longer than {SHUTDOWN_MAX:?} and was aborted; no acknowledged write is lost"
        )
        .into()),
        (broken, _) => Err(broken.into()),
    }
}

async fn start<S: Calculator>(
    service: fn() -> S,
    options: &Options,
    tls: Option<Tls>,
) -> Result<Node<S>, lovebird::StartError> {
    let client_options = ClientOptions {
        key_expiry: Duration::from_millis(options.key_expiry_ms),
        ..ClientOptions::default()
    };
    let mut builder = NodeBuilder::new(service)
        .client_options(client_options)
        .cluster(&options.cluster)
        .id(options.id)
        .listen(options.raft.to_string())
        .data_dir(&options.data)
        .snapshot_every(options.snapshot_records, options.snapshot_bytes)
        .keep_records(options.keep_records)
        .keep_bytes(options.keep_bytes)
        .heartbeat(Duration::from_millis(options.heartbeat_ms))
        .election_timeout(Duration::from_millis(options.election_ms));
    if let Some(bytes) = options.log_budget {
        builder = builder.log_budget(bytes);
    }
    for peer in &options.peers {
        builder = builder.member(peer.id, &peer.address);
    }
    builder = builder.join(&options.join);
    if let Some(timeout_ms) = options.fetch_snapshots_ms {
        builder = builder.leave_snapshots_to_followers(Duration::from_millis(timeout_ms));
    }
    if let Some(hours) = options.history_hours {
        builder = builder.keep(Duration::from_hours(hours.into()), options.history_bytes, u64::MAX);
    }
    if let Some(records) = options.audit_states_every {
        builder = builder.audit_states_every(records);
    }
    builder = builder.follow_clock_jumps(Duration::from_hours(24));
    if !options.no_repair {
        builder = builder.repair_automatically();
    }
    if options.replace {
        builder = builder.replace();
    }
    if let Some(tls) = tls {
        builder = builder.tls(tls);
    }
    if options.insecure {
        builder = builder.insecure();
    }
    if let Some(webhook) = &options.webhook {
        builder = builder.feed(crate::log::feed::<S>(webhook.clone(), options.groups));
    }
    options.groups.apply(builder, service).start().await
}

/// Returns a future that waits for SIGTERM or Ctrl-C. With `watch_stdin`, the future also ends when standard input is closed.
pub fn shutdown_signal(watch_stdin: bool) -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut stdin = if watch_stdin { Some(stdin_pipe()?) } else { None };
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = wait_for_end(stdin.as_mut()) => {}
        }
    })
}

/// Opens standard input as an asynchronous pipe. A thread that waits for standard input would delay the exit of the process.
fn stdin_pipe() -> std::io::Result<pipe::Receiver> {
    use std::os::fd::AsFd;
    pipe::Receiver::from_owned_fd(std::io::stdin().as_fd().try_clone_to_owned()?)
}

async fn wait_for_end(pipe: Option<&mut pipe::Receiver>) {
    let Some(pipe) = pipe else { return std::future::pending().await };
    let mut ignored = [0; 64];
    // A read error is treated as the end of the pipe.
    while pipe.read(&mut ignored).await.is_ok_and(|bytes| bytes > 0) {}
}
