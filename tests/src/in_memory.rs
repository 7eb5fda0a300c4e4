//! Nodes in the test's process. Most have their network and their disks in memory.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::status::Stopped;
pub use lovebird::testing::{Cluster, parts, quick};
use lovebird::{Node, Operator, Service};
// A service calls this to be slow. Unlike `std::thread::sleep`, it lets virtual time pass.
pub use lovebird_core::ports::runtime::rest;
use tokio::time::{Instant, Sleep};

pub use crate::gate::{Gate, GateGuard};
use crate::harness::ports::free_address;
pub use crate::services::sizes::Sizes;
pub use crate::services::sums::{
    HookedFactory, HookedSnapshot, HookedSum, List, ServiceCall, SnapshotFormat, Sum,
};

/// Timeout for everything that must succeed. Only failing tests wait this long.
pub const LONG: Duration = Duration::from_secs(60);

/// The ids in a cluster of three nodes.
pub const ALL: [u64; 3] = [1, 2, 3];

/// Options for tests that need the leader to keep its lease. With [`quick`], a short pause on a busy machine causes an election.
pub fn steady() -> Config {
    Config { heartbeat: Duration::from_millis(100), election: Duration::from_secs(1), ..quick() }
}

/// Options with which no test lasts until a heartbeat or an election. The founder, node 1, stays the leader.
pub fn without_timers() -> Config {
    Config { heartbeat: Duration::from_secs(10_000), election: Duration::from_secs(50_000), ..quick() }
}

/// These options, with the mode in which a record that fails stops its replica.
pub fn stopping(options: Config) -> Config {
    Config { failed_records: None, ..options }
}

/// Starts three nodes and waits until they have a leader.
pub async fn three_nodes<S: Service + Default>(options: Config) -> Cluster<S> {
    let cluster = Cluster::start_with(3, options, |_| S::default()).await;
    cluster.leader().await;
    cluster
}

/// Starts nodes with real sockets and real disks.
pub async fn on_machine<S: Service + Default>(size: u64, options: Config) -> Cluster<S> {
    let cluster = Cluster::new(size, |_| S::default()).with_config(options);
    cluster.on_machine(tempfile::tempdir().unwrap(), free_address, |_, builder| builder).started().await
}

/// Kills all running nodes, and then starts all nodes again.
pub async fn restart_all<S: Service>(cluster: &mut Cluster<S>) {
    cluster.kill_all().await;
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
}

/// Ends the processes of all nodes. Their machines run on, so unsynced writes stay.
pub async fn kill_processes<S: Service>(cluster: &mut Cluster<S>) {
    let disks = Vec::from_iter(cluster.ids().into_iter().map(|id| (id, cluster.disk(id).copy())));
    cluster.kill_all().await;
    for (id, disk) in disks {
        cluster.put_disk(id, disk);
    }
}

/// Creates an operator that can reach the nodes `ids`.
pub fn operator<S: Service>(cluster: &Cluster<S>, ids: &[u64]) -> Operator {
    Operator::over(&cluster.network.transport("operator"), ids.iter().map(|id| cluster.address(*id)))
}

/// Sends `count` commands that add 1 to the nodes `ids`, one after another.
pub async fn increment(cluster: &Cluster<Sum>, ids: &[u64], count: u64) {
    let client = cluster.client_at("writer", ids);
    for _ in 0..count {
        client.propose(1).await.unwrap();
    }
}

/// Waits until the node stops by itself, and returns the reason. Panics after [`LONG`].
pub async fn stop_reason<S: Service>(node: &Node<S>) -> Stopped {
    let stopped = tokio::time::timeout(LONG, node.stopped()).await;
    stopped.unwrap_or_else(|_| panic!("timed out, waiting until the node stops: {:?}", node.status()))
}

/// Waits until `condition` returns a value, and returns this value.
pub fn until<T, F: FnMut() -> Option<T>>(what: &str, condition: F) -> Until<'_, F> {
    Until { condition, pauses: Pauses { what, deadline: None, current: None } }
}

/// The future of [`until`]. It is compiled again for each caller, so it does no more than call the condition. A boxed future would have
/// to be `Send` either for all conditions or for none.
#[must_use]
pub struct Until<'a, F> {
    condition: F,
    pauses: Pauses<'a>,
}

impl<F> Unpin for Until<'_, F> {}

impl<T, F: FnMut() -> Option<T>> Future for Until<'_, F> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let until = self.get_mut();
        while until.pauses.is_over(context) {
            if let Some(found) = (until.condition)() {
                return Poll::Ready(found);
            }
            until.pauses.begin();
        }
        Poll::Pending
    }
}

/// The pauses between the calls of a condition.
struct Pauses<'a> {
    what: &'a str,
    deadline: Option<Instant>,
    current: Option<Pin<Box<Sleep>>>,
}

impl Pauses<'_> {
    fn is_over(&mut self, context: &mut Context<'_>) -> bool {
        self.current.as_mut().is_none_or(|pause| pause.as_mut().poll(context).is_ready())
    }

    fn begin(&mut self) {
        let deadline = *self.deadline.get_or_insert(Instant::now() + LONG);
        assert!(Instant::now() < deadline, "timed out, waiting until {}", self.what);
        self.current = Some(Box::pin(tokio::time::sleep(Duration::from_millis(2))));
    }
}
