//! A node that opens connections, but accepts none.

use lovebird_tests::in_memory::{Cluster, LONG, Sum};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_nobody_can_call_gives_up_all_its_groups() {
    let cluster = Cluster::new(3, Sum::for_node).with_groups("sums", 6, Sum::for_group).started().await;
    let closed = cluster.leader().await;
    let other = cluster.node(cluster.others(closed)[0]);
    let groups = other.groups::<Sum>("sums").await.unwrap();
    for sum in [1, 2] {
        for client in (0..6).map(|number| groups.group(number)).chain([other.client()]) {
            assert_eq!(client.with_timeout(LONG).propose(1).await.unwrap().reply, sum);
        }
        cluster.network.unregister(&cluster.address(closed));
    }
}
