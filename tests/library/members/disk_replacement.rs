//! An operator starts a node with `--replace` on a new disk. Meanwhile the node's old process still runs, or the old process starts again
//! later.

use std::collections::BTreeMap;
use std::sync::Arc;

use lovebird::operations::MembershipVersion;
use lovebird::status::Stopped;
use lovebird::{Node, StartError};
use lovebird_core::format::identity::RaftId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::{LogOptions, MemoryDisk};

use lovebird_tests::in_memory::{Cluster, Sum, parts, quick, stop_reason, until};
use lovebird_tests::network::{Fault, Firewall};

/// A new disk for a node, with its own address.
struct NewDisk {
    id: RaftId,
    address: String,
    disk: MemoryDisk,
}

impl NewDisk {
    fn of(node: u64, incarnation: u64) -> NewDisk {
        NewDisk {
            id: RaftId::new(node, incarnation),
            address: format!("new-{incarnation}"),
            disk: MemoryDisk::new(),
        }
    }

    /// Starts the node with `--replace`.
    async fn start(&self, cluster: &Cluster<Sum>) -> Result<Node<Sum>, StartError> {
        let mut members: BTreeMap<u64, String> =
            cluster.ids().into_iter().map(|id| (id, cluster.address(id))).collect();
        members.insert(self.id.node, self.address.clone());
        let disk = Arc::new(self.disk.clone());
        let mut parts = parts(&cluster.network, disk, self.id, members, &LogOptions::default());
        parts.if_empty = IfEmpty::Replace;
        let node = Node::open(Sum::default(), parts, quick()).await?;
        cluster.network.register(&self.address, node.endpoint());
        match node.join().await {
            Ok(()) => Ok(node),
            Err(error) => {
                node.abort().await;
                Err(error)
            }
        }
    }

    /// Starts the node and stops it as soon as it is a member. Returns the membership version at that moment.
    async fn begin(&self, cluster: &Cluster<Sum>, leader: u64) -> Option<MembershipVersion> {
        let node = self.start(cluster).await.unwrap();
        until("the new disk is a member", || {
            incarnations(cluster, leader, self.id.node).contains(&self.id.incarnation).then_some(())
        })
        .await;
        node.abort().await;
        cluster.node(leader).status().version
    }
}

/// Returns the incarnations of `node` that the leader lists as members.
fn incarnations(cluster: &Cluster<Sum>, leader: u64, node: u64) -> Vec<u64> {
    let members = cluster.node(leader).status().members;
    members.iter().filter(|member| member.id == node).map(|member| member.incarnation).collect()
}

/// Returns three nodes, the id of the leader, and the id of another node. New disks receive no entries until the firewall opens.
async fn cluster() -> (Cluster<Sum>, Firewall, u64, u64) {
    let (firewall, network) = Firewall::closed(Fault::Reset, |sending| {
        sending.to.starts_with("new") && sending.kind.starts_with("append")
    });
    let cluster = Cluster::start_on(network, 3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    // Before the first command of a new log, the leader writes a version entry. So write one command now.
    cluster.client_at("client", &[leader]).propose(5).await.unwrap();
    let replaced = cluster.others(leader)[0];
    (cluster, firewall, leader, replaced)
}

/// In version 0.1, the old and the new process replaced each other again and again.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn old_process_is_replaced_by_the_new_disk_and_does_not_rejoin() {
    let (cluster, firewall, leader, replaced) = cluster().await;
    let new = NewDisk::of(replaced, 700);
    let half_way = new.begin(&cluster, leader).await;
    // Waits, so that the old process has enough time to notice the new process. The old process must not replace the new one.
    tokio::time::sleep(quick().election * 5).await;
    assert_eq!(cluster.node(leader).status().version, half_way, "the old process changed the membership");
    firewall.open();
    let node = new.start(&cluster).await.unwrap();
    until("the new disk is the only member", || {
        (incarnations(&cluster, leader, replaced) == [700]).then_some(())
    })
    .await;
    let reason = stop_reason(cluster.node(replaced)).await;
    assert!(matches!(&reason, Stopped::Removed(text) if text.contains("another disk")), "{reason}");
    node.abort().await;
}

#[tokio::test(start_paused = true)]
async fn the_later_of_two_new_disks_becomes_the_member_and_the_earlier_one_stops() {
    let (cluster, firewall, leader, replaced) = cluster().await;
    let (earlier, later) = (NewDisk::of(replaced, 700), NewDisk::of(replaced, 600));
    earlier.begin(&cluster, leader).await;
    firewall.open();
    let node = later.start(&cluster).await.unwrap();
    until("the later disk is the only member", || {
        (incarnations(&cluster, leader, replaced) == [600]).then_some(())
    })
    .await;
    // The leader refuses the earlier disk only after it has applied this membership. The command comes later in the log.
    cluster.client_at("client", &[leader]).propose(0).await.unwrap();
    let version = cluster.node(leader).status().version;
    let error = earlier.start(&cluster).await.unwrap_err();
    assert!(matches!(error, StartError::Removed { is_replaced: true, .. }), "{error}");
    assert_eq!(cluster.node(leader).status().version, version);
    node.abort().await;
}
