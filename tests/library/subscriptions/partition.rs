//! A subscriber must not stay on a node that gets no new records.

use tokio::time::timeout;

use lovebird_tests::in_memory::{ALL, LONG, Sum, increment, quick, three_nodes};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_leaves_a_node_that_is_cut_off_from_its_cluster() {
    let cluster = three_nodes::<Sum>(quick()).await;
    let reader = cluster.client_at("reader", &ALL);
    let mut subscription = reader.subscribe(1);
    increment(&cluster, &ALL, 1).await;
    subscription.next().await.unwrap();
    cluster.isolate(1);
    increment(&cluster, &[2, 3], 1).await;
    timeout(LONG, subscription.next()).await.expect("two reachable nodes have the record").unwrap();
}
