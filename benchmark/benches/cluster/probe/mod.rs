//! A system that is built like Lovebird, but without consensus. It shows how fast Lovebird could be if consensus cost nothing.
//!
//! It has a leader and two followers with fixed roles, each in its own process. It does not handle failures. A command takes the same path
//! as in Lovebird:
//!
//! 1. Callers share a [`Handle`], which collects their commands into one message on one stream ([`client`]).
//! 2. The leader's log thread collects the waiting messages into a batch: one contiguous buffer with one CRC-32C. The thread sends the
//!    batch to both followers. Then it writes and syncs the batch itself ([`leader`]).
//! 3. The followers check, write and sync the same bytes, and answer with their position in the log ([`follower`]).
//! 4. Once two of three nodes have synced a write, the leader applies it in memory. The leader sends many replies in one message.
//!
//! No sender uses a timer to collect more data. A sender lets other tasks run once, and then sends everything that has arrived.

mod raw_grpc;
mod ring_file;
mod wire;
mod client;
mod leader;
mod follower;

use std::path::{Path, PathBuf};
use std::process::Command;

use tokio::sync::mpsc;

pub(crate) use self::client::Handle;
use self::ring_file::RingFile;
use crate::process::{Process, free_ports};
use crate::system::{Facts, Outcome, System, Target};
use crate::systems::until_input_ends;

/// Size of the log file. A segment of Lovebird's log has the same size.
const FILE_BYTES: u64 = 64 << 20;

/// Errors that end the node. The node must end, because it cannot restart a failed thread or task.
type Failures = mpsc::UnboundedSender<String>;

/// Three nodes. The first node is the leader.
#[derive(Debug)]
pub(crate) struct Probe {
    nodes: Vec<Process>,
    leader: u16,
}

/// Arguments of a node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ProbeOptions {
    #[arg(long)]
    port: u16,
    /// Path of the log file, which the node creates.
    #[arg(long)]
    file: PathBuf,
    /// Ports of the followers. Only the leader gets this argument.
    #[arg(long = "follower")]
    followers: Vec<u16>,
}

impl Probe {
    /// Starts the nodes with their files below `dir`, and waits until the leader serves.
    pub(crate) async fn start(dir: &Path) -> Outcome<Probe> {
        let [leader, followers @ ..] = free_ports::<3>()?;
        let mut nodes = Vec::new();
        for port in [leader].iter().chain(&followers) {
            let name = format!("probe-{}", nodes.len());
            let mut command = Command::new(std::env::current_exe()?);
            command.arg("probe").arg("--port").arg(port.to_string());
            command.arg("--file").arg(dir.join(&name));
            for follower in followers.iter().filter(|_| *port == leader) {
                command.arg("--follower").arg(follower.to_string());
            }
            nodes.push(Process::start(&name, command, &dir.join(format!("{name}.log")))?);
        }
        let mut probe = Probe { nodes, leader };
        let connected = raw_grpc::connect(leader).await;
        for node in &mut probe.nodes {
            node.check()?;
        }
        connected.map(|_| probe)
    }
}

impl System for Probe {
    type Client = Handle;

    fn facts(&self) -> Facts {
        Facts { name: "probe".to_owned(), acknowledges: "synced by two of three, no consensus" }
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    /// Ignores the `Target` and always connects to the leader, because only the leader has the values.
    async fn connect(&self, _: Target) -> Outcome<Handle> {
        Handle::connect(self.leader).await
    }
}

/// Runs in a node's process until its standard input ends.
pub(crate) async fn run(options: ProbeOptions) -> Outcome<()> {
    let ring = RingFile::create(&options.file, FILE_BYTES)?;
    let (failures, mut failed) = mpsc::unbounded_channel();
    let serve = async {
        if options.followers.is_empty() {
            follower::follow(options.port, ring, failures).await
        } else {
            leader::lead(options.port, ring, &options.followers, failures).await
        }
    };
    tokio::select! {
        served = serve => served,
        Some(failure) = failed.recv() => Err(failure.into()),
        ended = until_input_ends() => Ok(ended?),
    }
}
