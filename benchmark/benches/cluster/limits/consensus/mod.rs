//! Measures consensus alone: three nodes in this process, with a log and a network in memory, and empty commands.
//!
//! In this measurement, an entry holds one command. In Lovebird, an entry holds a batch of commands. So the result is the cost of an entry,
//! not of a command.

mod log;
mod machine;
mod network;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use lovebird_benchmark::Latencies;
use openraft::alias::OneshotReceiverOf;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::vote::leader_id_std::LeaderId;
use openraft::{Config, Raft, SnapshotPolicy};

use self::log::Log;
use self::machine::Machine;
use self::network::Network;
use super::period::Period;
use super::raw_grpc::START_MAX;
use crate::system::Outcome;

openraft::declare_raft_types!(
    /// The smallest set of types that openraft needs.
    pub(super) Types:
        D = EmptyCommand,
        R = (),
        NodeId = u64,
        Node = (),
        LeaderId = LeaderId<u64, u64>,
        AsyncRuntime = openraft_rt_tokio::TokioRuntime,
);

/// An empty command.
#[derive(Clone, Copy, Debug)]
pub(super) struct EmptyCommand;

impl fmt::Display for EmptyCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("nothing")
    }
}

type Node = Raft<Types, Machine>;

/// All nodes, by id. The list is filled after all nodes have started. The network looks up the receiver of a message in this list.
type Nodes = Arc<OnceLock<Vec<Node>>>;

/// The result of a measurement.
#[derive(Clone, Debug)]
pub(crate) struct CommitStats {
    /// Commands per second.
    pub(crate) rate: f64,
    /// Time from the proposal to the reply.
    pub(crate) latencies: Latencies,
}

/// Starts a new cluster and lets it commit commands, with `outstanding` commands in flight. The commands stay in memory until the cluster
/// ends.
pub(crate) async fn consensus(outstanding: usize, time: Duration) -> Outcome<CommitStats> {
    let nodes = start().await?;
    let leader = nodes.get().and_then(|nodes| nodes.first()).ok_or("there are no nodes")?.clone();
    let period = Period::of(time);
    // Spawns a task, so that the load runs on a worker thread of the runtime. The current thread is not a worker thread.
    let proposed = tokio::spawn(propose(leader, outstanding, period)).await?;
    for node in nodes.get().into_iter().flatten() {
        node.shutdown().await?;
    }
    let latencies = proposed?;
    Ok(CommitStats { rate: latencies.count() as f64 / time.as_secs_f64(), latencies })
}

/// Starts three nodes and makes the first one the leader.
async fn start() -> Outcome<Nodes> {
    let config = Config {
        heartbeat_interval: 100,
        election_timeout_min: 1_000,
        election_timeout_max: 2_000,
        snapshot_policy: SnapshotPolicy::Never,
        replication_lag_threshold: u64::MAX,
        max_payload_entries: 1_024,
        ..Config::default()
    };
    let config = Arc::new(config.validate()?);
    let nodes = Nodes::default();
    let mut started = Vec::new();
    for id in 0..3 {
        let network = Network(nodes.clone());
        started.push(Raft::new(id, config.clone(), network, Log::default(), Machine::default()).await?);
    }
    let first = started[0].clone();
    nodes.set(started).map_err(|_| "the nodes are there already")?;
    first.initialize(BTreeMap::from([(0, ()), (1, ()), (2, ())])).await?;
    let begun = Instant::now();
    // The new leader refuses writes until a majority has answered it.
    while let Err(error) = first.client_write(EmptyCommand).await {
        if begun.elapsed() > START_MAX {
            return Err(error.into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(nodes)
}

/// Keeps `outstanding` commands in flight from a single task, like a caller that batches its proposals.
async fn propose(leader: Node, outstanding: usize, period: Period) -> Outcome<Latencies> {
    type ReplyReceiver = OneshotReceiverOf<Types, ClientWriteResult<Types>>;
    let mut waiting: VecDeque<(Instant, ReplyReceiver)> = VecDeque::with_capacity(outstanding);
    let mut latencies = Latencies::new();
    loop {
        while waiting.len() < outstanding {
            let (responder, written) = ProgressResponder::complete_only();
            let begun = Instant::now();
            leader.client_write_ff(EmptyCommand, Some(responder)).await?;
            waiting.push_back((begun, written));
        }
        let Some((_, oldest)) = waiting.front_mut() else { return Err("nothing is outstanding".into()) };
        let mut written = Some(oldest.await);
        // Replies arrive in the order of the commands. Often several replies arrive at the same time.
        let now = Instant::now();
        while let Some(result) = written.take() {
            result??;
            if let Some((begun, _)) = waiting.pop_front()
                && period.counts(now)
            {
                latencies.record(now - begun);
            }
            written = waiting.front_mut().and_then(|(_, next)| next.now_or_never());
        }
        if period.is_over(now) {
            return Ok(latencies);
        }
    }
}
