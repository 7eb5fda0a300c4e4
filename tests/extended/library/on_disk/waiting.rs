//! Callers wait on a state on disk as on one in memory.

use std::time::Duration;

use tokio::time::timeout;

use super::till::{Query, Sale, Till, sell, tills};

#[tokio::test(start_paused = true)]
async fn a_sale_wakes_its_waiter_and_reaches_the_reader_of_its_key() {
    let cluster = tills(3, &Till::default()).started().await;
    let follower = cluster.others(cluster.leader().await)[0];
    let (client, writer) = (cluster.node(follower).client(), cluster.client());
    sell(&writer, 0..1).await;
    let mut waiter = client.waiter("2", Query::Sales).await.unwrap();
    let mut latest = async || timeout(Duration::from_millis(500), waiter.next()).await.map(Result::unwrap);
    while latest().await.is_ok() {}

    sell(&writer, 1..2).await;
    assert!(latest().await.is_err(), "these sales have other keys");
    sell(&writer, 2..3).await;
    assert_eq!(latest().await.unwrap().answer, [0, 1, 2]);
    assert_eq!(writer.events::<Sale>(1).of_key("1").next().await.unwrap().events, [Sale(1)]);
}
