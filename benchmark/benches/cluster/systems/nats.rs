//! NATS: three servers that replicate a JetStream stream with raft.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use async_nats::ConnectOptions;
use async_nats::jetstream::context::{Context, ContextBuilder};
use async_nats::jetstream::stream::{Config, LastRawMessageErrorKind, StorageType, Stream};
use bytes::Bytes;

use super::nodes::{CALL_MAX, Nodes, Start, bounded, command, find, until_it_serves};
use crate::process::free_ports;
use crate::system::{Client, Facts, Freshness, Outcome, System, Target};

const PROGRAM: &str = "nats-server";
const STREAM: &str = "benchmark";

/// Maximum number of writes in flight for each client. No run has more callers than this.
const WRITES_MAX: usize = 1 << 14;

/// Three servers that sync each write. By default, they would sync only every two minutes. This needs NATS 2.10 or later.
#[derive(Debug)]
pub(crate) struct Nats {
    nodes: Nodes,
    /// Addresses for clients.
    pub(super) addresses: [String; 3],
    version: String,
}

impl Nats {
    /// Whether the program is installed.
    pub(super) fn installed() -> bool {
        find(PROGRAM).is_some()
    }

    /// Starts the servers below `dir` and waits until they serve.
    pub(super) async fn start(dir: &Path) -> Outcome<Nats> {
        let [a, b, c, d, e, f] = free_ports()?;
        let addresses = [a, b, c].map(|port| format!("127.0.0.1:{port}"));
        let peers = [d, e, f].map(|port| format!("127.0.0.1:{port}"));
        let routes = peers.each_ref().map(|peer| format!("\"nats-route://{peer}\"")).join(", ");
        let mut commands = Vec::new();
        for (place, (address, peer)) in addresses.iter().zip(&peers).enumerate() {
            let name = name(place);
            let store = dir.join(&name);
            let file = dir.join(format!("{name}.conf"));
            let configuration = format!(
                "server_name: {name}\nlisten: \"{address}\"\njetstream {{ store_dir: \"{}\", sync_interval: always }}\n\
                 cluster {{ name: benchmark, listen: \"{peer}\", routes: [{routes}] }}\n",
                store.display()
            );
            fs::write(&file, configuration)?;
            let mut command = command(PROGRAM)?;
            command.arg("--config").arg(file);
            commands.push(command);
        }
        let nodes = Nodes::start("nats", commands, dir)?;
        until_it_serves(Nats { nodes, addresses, version: String::new() }).await
    }

    /// Connects only to the server at this position. The client ignores the other servers that this server announces.
    pub(super) async fn context(&self, place: usize) -> Outcome<Context> {
        let options = ConnectOptions::new().ignore_discovered_servers().request_timeout(Some(CALL_MAX));
        let client = bounded(options.connect(&self.addresses[place])).await?;
        Ok(ContextBuilder::new().timeout(CALL_MAX).max_ack_inflight(WRITES_MAX).build(client))
    }

    /// Position of the server that leads this stream.
    pub(super) async fn leader(&self, stream: &str) -> Outcome<usize> {
        let stream = self.context(0).await?.get_stream(stream).await?;
        let leader = stream.cached_info().cluster.as_ref().and_then(|cluster| cluster.leader.as_ref());
        let place = (0..self.addresses.len()).find(|place| leader == Some(&name(*place)));
        Ok(place.ok_or("no server of NATS leads the stream")?)
    }
}

fn name(place: usize) -> String {
    format!("nats-{}", place + 1)
}

impl Start for Nats {
    fn nodes(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    /// Creates the stream. Each key has its own subject. The value of the key is the last message of this subject.
    async fn prepare(&mut self) -> Outcome<()> {
        let context = self.context(0).await?;
        self.version = context.client().server_info().version.clone();
        let stream = Config {
            name: STREAM.to_owned(),
            subjects: vec![format!("{STREAM}.*")],
            storage: StorageType::File,
            num_replicas: self.addresses.len(),
            max_messages_per_subject: 1,
            ..Config::default()
        };
        context.get_or_create_stream(stream).await?;
        Ok(())
    }
}

impl System for Nats {
    type Client = Handle;

    fn facts(&self) -> Facts {
        Facts {
            name: format!("NATS JetStream {}", self.version),
            acknowledges: "three, with `sync_interval: always`",
        }
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.ids()
    }

    async fn connect(&self, place: Target) -> Outcome<Handle> {
        let place = place.among(self.addresses.len(), self.leader(STREAM)).await?;
        let context = self.context(place).await?;
        let stream = context.get_stream_no_info(STREAM).await?;
        Ok(Handle(Arc::new(Connection { context, stream })))
    }
}

/// A connection to one server. Clones share it. It publishes messages without waiting for earlier acknowledgements.
#[derive(Clone)]
pub(crate) struct Handle(Arc<Connection>);

struct Connection {
    context: Context,
    stream: Stream<()>,
}

impl Client for Handle {
    /// No timeout is needed here, because the context already has a timeout for acknowledgements.
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        self.0.context.publish(subject(key), value).await?.await?;
        Ok(())
    }

    /// The leader answers from its applied state and does not check that it still leads. So such a read is linearizable only while there is
    /// no other leader.
    async fn read(&self, key: u32, _: Freshness) -> Outcome<Option<Bytes>> {
        let subject = subject(key);
        match self.0.stream.get_last_raw_message_by_subject(&subject).await {
            Ok(found) => Ok(Some(found.payload)),
            Err(error) if error.kind() == LastRawMessageErrorKind::NoMessageFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

fn subject(key: u32) -> String {
    format!("{STREAM}.{key}")
}
