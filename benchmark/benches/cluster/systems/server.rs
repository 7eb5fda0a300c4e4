//! Lovebird's built-in server, with JSON over HTTP. This program becomes such a server if [`VARIABLE`] names a service.

use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fs};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use hyper::StatusCode;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use lovebird::serve::{Server, axum};
use lovebird::settings::Audit;
use lovebird::status::Role;
use lovebird::topics::Retention;
use lovebird::{Context, OnDisk, OnceKey, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use super::counted::{COUNTED, Counted};
use super::groups::WAIT_MAX;
use super::ledger::Accounts;
use super::topic::Note;
use super::wide::lockers::{LOCKERS, Lockers};
use crate::process::{Process, free_ports};
use crate::system::{Client, Facts, Freshness, Outcome, System, Target};

const VARIABLE: &str = "BENCHMARK_SERVICE";

/// The name of the service [`Texts`], of its cluster, and of its groups.
pub(crate) const NAME: &str = "texts";

/// Stands for the service [`Texts`] on nodes whose audit is off.
pub(crate) const UNAUDITED: &str = "unaudited";

/// The names of the two ledgers.
pub(super) const SQL: &str = "sql";
pub(super) const ACCOUNTS: &str = "accounts";

/// The name of a cluster with a topic, and of that topic.
pub(super) const NOTES: &str = "notes";

/// The name of the example `log-server`.
pub(super) const LOG_SERVER: &str = "log-server";

pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Stores a text under a key.
#[derive(Serialize, Deserialize)]
pub(crate) struct PutText {
    pub(crate) key: u16,
    pub(crate) text: String,
}

/// Like [`Values`](crate::service::Values), but with values that JSON can carry.
#[derive(Default)]
pub(crate) struct Texts(Vec<Option<String>>);

impl StateMachine for Texts {
    type Command = PutText;
    type Reply = ();
    type Query = u16;
    type Answer = Option<String>;
    type Snapshot = Vec<Option<String>>;

    fn apply(&mut self, _: &Context, PutText { key, text }: PutText) {
        let place = usize::from(key);
        if place >= self.0.len() {
            self.0.resize(place + 1, None);
        }
        self.0[place] = Some(text);
    }

    fn query(&self, _: &Context, key: u16) -> Option<String> {
        self.0.get(usize::from(key)).cloned().flatten()
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, texts: Self::Snapshot) {
        self.0 = texts;
    }
}

/// Runs a server, if this process is meant to.
pub(crate) fn run_if_asked() -> Option<ExitCode> {
    Some(match env::var(VARIABLE).ok()?.as_str() {
        // The same server as in `examples/sql-service/src/main.rs`.
        SQL => Server::new(|| OnDisk::new(sql_service::Database))
            .name(SQL)
            .recommended()
            .routes(sql_service::http::routes())
            .query_path("/db/query")
            .probe_path("/readyz")
            .main(),
        ACCOUNTS => Server::new(|| OnDisk::new(Accounts)).name(ACCOUNTS).main(),
        NOTES => Server::new(lovebird::services::NoService::default)
            .name(NOTES)
            .topic::<Note>(NOTES, 1, Retention::forever())
            .main(),
        LOG_SERVER => log_server::server::main(),
        COUNTED => Server::new(Counted::default).name(COUNTED).groups(COUNTED, 0).main(),
        LOCKERS => Server::new(Lockers::default).name(LOCKERS).groups(LOCKERS, 1).main(),
        UNAUDITED => Server::new(Texts::default).name(NAME).node(|builder| builder.audit(Audit::Off)).main(),
        _ => Server::new(Texts::default).name(NAME).main(),
    })
}

/// Three servers.
pub(crate) struct Servers {
    nodes: Vec<Process>,
    pub(crate) grpc_addresses: [String; 3],
    http_addresses: [String; 3],
    /// Whether each write of a client has a fresh idempotency key.
    pub(super) has_keys: bool,
}

impl Servers {
    /// Starts the nodes below `dir`, and waits until one leads. `launch` returns the command that runs a program.
    pub(crate) async fn start(
        dir: &Path,
        service: &str,
        launch: impl Fn(&Path) -> Command,
        flags: &[&str],
    ) -> Outcome<Servers> {
        Self::start_each(dir, service, launch, |_| flags.iter().map(ToString::to_string).collect()).await
    }

    /// Like [`Servers::start`], with other flags for the node at each position.
    pub(super) async fn start_each(
        dir: &Path,
        service: &str,
        launch: impl Fn(&Path) -> Command,
        flags: impl Fn(usize) -> Vec<String>,
    ) -> Outcome<Servers> {
        fs::create_dir_all(dir)?;
        let grpc_addresses = free_ports()?.map(|port| format!("127.0.0.1:{port}"));
        let http_addresses = free_ports()?.map(|port| format!("127.0.0.1:{port}"));
        let mut nodes = Vec::new();
        for (id, (grpc, http)) in (1..).zip(grpc_addresses.iter().zip(&http_addresses)) {
            let mut command = launch(&env::current_exe()?);
            command.env(VARIABLE, service);
            command.args([
                "node",
                "--until-stdin-ends",
                "--id",
                &id.to_string(),
                "--raft",
                grpc,
                "--http",
                http,
            ]);
            command
                .args((1..).zip(&grpc_addresses).map(|(peer, address)| format!("--peer={peer}={address}")));
            command.arg("--data").arg(dir.join(id.to_string())).args(flags(id - 1));
            nodes.push(Process::start(&format!("server {id}"), command, &dir.join(format!("{id}.log")))?);
        }
        let mut servers = Servers { nodes, grpc_addresses, http_addresses, has_keys: false };
        let found = servers.await_leader().await;
        servers.nodes.iter_mut().try_for_each(Process::check)?;
        found.map(|_| servers)
    }

    /// Says whether each write of a client has a fresh idempotency key. By default, none has.
    pub(crate) fn with_keys(self, has_keys: bool) -> Servers {
        Servers { has_keys, ..self }
    }

    /// Opens a connection.
    pub(super) async fn http(&self, place: Target) -> Outcome<HttpClient> {
        let place = place.among(self.nodes.len(), self.await_leader()).await?;
        let socket = TcpStream::connect(&self.http_addresses[place]).await?;
        socket.set_nodelay(true)?;
        let (sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
        tokio::spawn(connection);
        Ok(HttpClient { sender: Arc::new(Mutex::new(sender)), has_keys: self.has_keys })
    }

    /// The value of a gauge on the node at this position. Waits until the node has set it for the first time.
    pub(crate) async fn gauge(&self, place: usize, name: &str) -> Outcome<f64> {
        let http = self.http(Target::Node(place)).await?;
        let begun = Instant::now();
        while begun.elapsed() < WAIT_MAX {
            let body = http.send(hyper::Request::get("/metrics"), String::new()).await?;
            let text = String::from_utf8_lossy(&body);
            let line = text.lines().find(|line| line.split(['{', ' ']).next() == Some(name));
            if let Some((_, value)) = line.and_then(|line| line.rsplit_once(' ')) {
                return Ok(value.parse()?);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("a server lacks the metric {name}").into())
    }

    /// The processes of the leader and of one follower.
    pub(super) async fn leader_and_follower(&self) -> Outcome<[u32; 2]> {
        let leader = self.await_leader().await?;
        Ok([leader, (leader + 1) % self.nodes.len()].map(|place| self.nodes[place].id()))
    }

    /// The position of the leader.
    pub(crate) async fn await_leader(&self) -> Outcome<usize> {
        let begun = Instant::now();
        while begun.elapsed() < WAIT_MAX {
            let statuses = lovebird::operate(&self.grpc_addresses).statuses().await;
            let mut roles = statuses.iter().map(|(_, status)| status.as_ref().ok().map(|status| status.role));
            if let Some(leader) = roles.position(|role| role == Some(Role::Leader)) {
                return Ok(leader);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err("no server leads".into())
    }
}

impl System for Servers {
    type Client = HttpClient;

    fn facts(&self) -> Facts {
        Facts { name: "lovebird-http".to_owned(), acknowledges: "synced by two of three" }
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    async fn connect(&self, place: Target) -> Outcome<HttpClient> {
        let client = self.http(place).await?;
        // A server keeps only a limited number of connections that have sent nothing yet.
        client.read(0, Freshness::Linearizable).await?;
        Ok(client)
    }
}

/// One connection of HTTP/1.1. It carries one request at a time, so each caller needs its own.
#[derive(Clone)]
pub(crate) struct HttpClient {
    sender: Arc<Mutex<SendRequest<String>>>,
    has_keys: bool,
}

impl HttpClient {
    pub(super) async fn post(&self, path: &'static str, json: String) -> Outcome<Bytes> {
        self.send(hyper::Request::post(path), json).await
    }

    /// Posts a write, with a fresh key if this client has keys.
    pub(super) async fn post_write(&self, path: &'static str, json: String) -> Outcome<Bytes> {
        let head = hyper::Request::post(path);
        self.send(if self.has_keys { with_fresh_key(head) } else { head }, json).await
    }

    /// Returns the body of the answer. Fails unless its status is a success.
    pub(super) async fn send(&self, head: Builder, body: String) -> Outcome<Bytes> {
        let path = head.uri_ref().cloned().unwrap_or_default();
        let (status, body) = self.exchange(head, body).await?;
        if !status.is_success() {
            return Err(format!("{path} answers {status}: {}", body.escape_ascii()).into());
        }
        Ok(body)
    }

    /// Returns the status and the body of the answer.
    pub(crate) async fn exchange(&self, head: Builder, body: String) -> Outcome<(StatusCode, Bytes)> {
        let request = head.header("host", "127.0.0.1").body(body)?;
        let mut sender = self.sender.lock().await;
        sender.ready().await?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = axum::body::to_bytes(axum::body::Body::new(body), usize::MAX).await?;
        Ok((head.status, body))
    }
}

/// Gives a request a new UUIDv7 as its key. That takes no system call and no lock, so it hardly slows the load.
pub(super) fn with_fresh_key(head: Builder) -> Builder {
    head.header(IDEMPOTENCY_KEY, OnceKey::fresh().as_str())
}

impl Client for HttpClient {
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        let command = PutText { key: key.try_into()?, text: BASE64_STANDARD.encode(value) };
        self.post_write("/commands", serde_json::to_string(&command)?).await.map(drop)
    }

    /// All reads are linearizable.
    async fn read(&self, key: u32, _: Freshness) -> Outcome<Option<Bytes>> {
        let reply: serde_json::Value =
            serde_json::from_slice(&self.post("/queries", key.to_string()).await?)?;
        let Some(text) = reply["answer"].as_str() else { return Ok(None) };
        Ok(Some(BASE64_STANDARD.decode(text)?.into()))
    }
}
