//! etcd: three nodes that use raft. The benchmark talks to them over gRPC.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use super::etcd_api::{Api, PutRequest, RangeRequest, StatusResponse};
use super::nodes::{Nodes, Start, bounded, command, find, until_it_serves};
use super::relay::Relays;
use crate::process::free_ports;
use crate::system::{Client, Facts, Freshness, Outcome, System, Target};

const PROGRAM: &str = "etcd";

/// Size limit of the database. etcd keeps all old versions of a value until a compaction. When the database reaches the limit, etcd refuses
/// writes. This is the highest limit that etcd accepts without a warning. The default of 2 GiB would be reached within minutes here.
const QUOTA_BYTES: u64 = 8 << 30;

/// Three nodes with default settings: they sync the raft log before they acknowledge a write.
#[derive(Debug)]
pub(crate) struct Etcd {
    nodes: Nodes,
    /// Addresses for clients.
    addresses: [String; 3],
    version: String,
    _relays: Relays,
}

impl Etcd {
    /// Whether the program is installed.
    pub(crate) fn installed() -> bool {
        find(PROGRAM).is_some()
    }

    /// Starts the nodes below `dir` and waits until they serve.
    pub(super) async fn start(dir: &Path) -> Outcome<Etcd> {
        Self::start_with(dir, None).await
    }

    /// Like [`Etcd::start`]. `round_trip` delays all connections to the nodes.
    pub(crate) async fn start_with(dir: &Path, round_trip: Option<Duration>) -> Outcome<Etcd> {
        let mut relays = Relays::default();
        let mut behind = async |url: &str| {
            let address = relays.behind(url.trim_start_matches("http://"), round_trip).await?;
            Outcome::Ok(format!("http://{address}"))
        };
        let [a, b, c, d, e, f] = free_ports()?;
        let addresses = [a, b, c].map(|port| format!("http://127.0.0.1:{port}"));
        let peers = [d, e, f].map(|port| format!("http://127.0.0.1:{port}"));
        let cluster: Vec<String> =
            peers.iter().enumerate().map(|(place, peer)| format!("etcd-{}={peer}", place + 1)).collect();
        let mut commands = Vec::new();
        for (place, (address, peer)) in addresses.iter().zip(&peers).enumerate() {
            let name = format!("etcd-{}", place + 1);
            let mut command = command(PROGRAM)?;
            command.arg("--data-dir").arg(dir.join(&name)).args(["--name", &name]);
            command.args([
                "--listen-client-urls",
                &behind(address).await?,
                "--advertise-client-urls",
                address,
            ]);
            command.args(["--listen-peer-urls", &behind(peer).await?, "--initial-advertise-peer-urls", peer]);
            command.args(["--initial-cluster", &cluster.join(",")]);
            command.args(["--quota-backend-bytes", &QUOTA_BYTES.to_string()]);
            command.args(["--logger", "zap", "--log-outputs", "stderr", "--log-level", "warn"]);
            commands.push(command);
        }
        let nodes = Nodes::start(PROGRAM, commands, dir)?;
        until_it_serves(Etcd { nodes, addresses, version: String::new(), _relays: relays }).await
    }

    /// Position of the node that reports itself as the leader.
    async fn leader(&self) -> Outcome<usize> {
        for (place, address) in self.addresses.iter().enumerate() {
            let status = status(address).await?;
            if status.header.is_some_and(|header| header.member == status.leader) {
                return Ok(place);
            }
        }
        Err("no node of etcd leads".into())
    }
}

/// The status of the node at this address.
async fn status(address: &str) -> Outcome<StatusResponse> {
    let api = bounded(Api::connect(address)).await?;
    bounded(api.status()).await
}

impl Start for Etcd {
    fn nodes(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    async fn prepare(&mut self) -> Outcome<()> {
        self.version = status(&self.addresses[0]).await?.version;
        Ok(())
    }
}

impl System for Etcd {
    type Client = Handle;

    fn facts(&self) -> Facts {
        Facts { name: format!("etcd {}", self.version), acknowledges: "synced by two of three" }
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.ids()
    }

    async fn connect(&self, place: Target) -> Outcome<Handle> {
        let place = place.among(self.addresses.len(), self.leader()).await?;
        Ok(Handle(bounded(Api::connect(&self.addresses[place])).await?))
    }
}

/// A connection to one node. Clones share it.
#[derive(Clone)]
pub(crate) struct Handle(Api);

impl Client for Handle {
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        bounded(self.0.put(PutRequest { key: bytes(key), value })).await?;
        Ok(())
    }

    async fn read(&self, key: u32, _: Freshness) -> Outcome<Option<Bytes>> {
        let request = RangeRequest { key: bytes(key), serializable: false };
        let found = bounded(self.0.range(request)).await?;
        Ok(found.pairs.into_iter().next().map(|pair| pair.value))
    }
}

fn bytes(key: u32) -> Bytes {
    Bytes::copy_from_slice(&key.to_be_bytes())
}
