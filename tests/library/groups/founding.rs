//! The first groups of a cluster: a founder that fails before the others have any entry from it, and nodes that disagree.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lovebird::NodeId;
use lovebird::operations::Change;
use lovebird::status::Health;
use lovebird_core::node::formation::IfEmpty;
use lovebird_transport::{Conditions, Delivery, Envelope, MemoryNetwork};

use super::support::{Cluster, Groups, address, counts, defining, write_to_all};

/// A network that, once it is armed, lets no candidate open a stream of entries. The first that tries has won an election.
#[derive(Default)]
struct Trap {
    state: Mutex<TrapState>,
}

#[derive(Default)]
struct TrapState {
    is_armed: bool,
    candidates: Vec<String>,
    winner: Option<String>,
}

impl Conditions for Trap {
    fn delivery(&self, envelope: &Envelope<'_>) -> Delivery {
        let (mut state, from) = (self.state.lock().unwrap(), envelope.from.to_owned());
        if state.is_armed && envelope.kind == "vote" {
            state.candidates.push(from);
        } else if state.is_armed && envelope.kind == "append opening" && state.candidates.contains(&from) {
            state.winner.get_or_insert(from);
            return Delivery::Lost;
        }
        Delivery::Arrives { at: Duration::ZERO, again: None }
    }

    fn until(&self, _: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

impl Trap {
    fn around(cluster: &mut Cluster) -> Arc<Trap> {
        let trap = Arc::new(Trap::default());
        cluster.network = MemoryNetwork::with_conditions(trap.clone());
        trap
    }

    fn arm(&self) {
        self.state.lock().unwrap().is_armed = true;
    }

    /// Waits for the winner of an election, and replaces its disk.
    async fn spring(&self, cluster: &mut Cluster) {
        let winner = || self.state.lock().unwrap().winner.clone();
        cluster.until("a founder is elected", || winner().is_some()).await;
        let id: NodeId = (1..=3).find(|id| Some(address(*id)) == winner()).unwrap();
        cluster.kill(id).await;
        self.state.lock().unwrap().is_armed = false;
        cluster.lose_disk(id);
        cluster.start_again(id, IfEmpty::Replace).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_directory_survives_its_founder() {
    let mut cluster = defining(3, |id| vec![counts(1, None); usize::from(id != 3)]);
    let trap = Trap::around(&mut cluster);
    cluster.start_all(1..=3).await;
    cluster
        .until("all are ready", || cluster.nodes.values().all(|node| node.health() == Health::Ready))
        .await;
    cluster.shut_down(3).await;
    cluster.node(1).client().propose(1).await.unwrap();
    cluster.define = Box::new(|_| vec![counts(1, None)]);
    trap.arm();
    cluster.restart(3).await;
    trap.spring(&mut cluster).await;
    cluster.until_in_place().await;
    write_to_all(&cluster.counts().await, 1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_running_node_is_removed_while_a_possible_founder_is_down() {
    // Node 4 has no groups at first, so the cluster has no directory yet.
    let mut cluster = defining(4, |id| vec![counts(1, None); usize::from(id != 4)]);
    cluster.start_all(1..=4).await;
    cluster
        .until("all are ready", || cluster.nodes.values().all(|node| node.health() == Health::Ready))
        .await;
    cluster.shut_down(4).await;
    tokio::time::sleep(cluster.config.election * 4).await;
    let operator = cluster.operator().with_timeout(cluster.config.election * 4);
    let refusal = operator.change(Change::Remove { node: 3 }, None, |_| {}).await.unwrap_err().to_string();
    assert!(refusal.contains("while node 4 is down and the groups are not created yet"), "{refusal}");
    cluster.change(Change::Remove { node: 4 }).await;
    write_to_all(&cluster.counts().await, 1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_name_is_created_only_when_the_nodes_agree_on_its_settings() {
    let mut cluster = defining(3, |id| vec![counts(2, Some(if id == 1 { 1 } else { 3 }))]);
    cluster.start_all(1..=3).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let names = |cluster: &Cluster| cluster.node(2).groups_report().directory.unwrap().names;
    assert_eq!(names(&cluster), [].into());
    let reports = cluster.operator().reports().await;
    let troubles: String = reports.into_iter().flat_map(|(_, report)| report.unwrap().troubles).collect();
    assert!(troubles.contains("node 1 wants 2 state-machine groups on 1 of the nodes"), "{troubles}");

    cluster.shut_down(1).await;
    cluster.define = Box::new(|_| vec![counts(2, Some(3))]);
    cluster.restart(1).await;
    cluster.until_in_place().await;
    assert_eq!(names(&cluster)["counts"].replicas, Some(3));
}
