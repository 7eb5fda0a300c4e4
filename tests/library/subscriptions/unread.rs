//! Subscriptions that nobody reads hold up nothing else.

use std::time::Duration;

use lovebird::settings::Config;
use lovebird::{Client, connect, operate};
use lovebird_tests::in_memory::{Cluster, LONG, on_machine, quick, until};

use lovebird_tests::services::shop::{Sell, Shop, sell};

/// Writes 6 MB, which is more than the window of a stream.
async fn fill(client: Client<Shop>) {
    for _ in 0..30 {
        client.propose(Sell { padding: "x".repeat(200_000), ..sell([]) }).await.unwrap();
    }
}

/// Opens subscriptions, reads one record of each, and then writes.
async fn write_beside_unread(readers: &[Client<Shop>], writer: &Client<Shop>) {
    let work = async {
        let mut unread = Vec::new();
        for reader in readers {
            let mut subscription = reader.subscribe(1);
            subscription.next().await.unwrap();
            unread.push(subscription);
            writer.propose(sell([1])).await.unwrap();
        }
        for _ in 0..20 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            writer.propose(sell([1])).await.unwrap();
        }
        // They have lost nothing meanwhile.
        for mut subscription in unread.drain(readers.len() - 2..) {
            while subscription.next_index() <= 30 {
                subscription.next().await.unwrap();
            }
        }
    };
    tokio::time::timeout(LONG, work).await.expect("the unread subscriptions block the connection");
}

#[tokio::test(start_paused = true)]
async fn a_client_writes_beside_its_own_unread_subscriptions_in_memory() {
    let cluster = Cluster::start(1, Shop::default).await;
    let client = cluster.client();
    fill(client.clone()).await;
    write_beside_unread(&vec![client.clone(); 16], &client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_writes_beside_its_own_unread_subscriptions_over_grpc() {
    let mut cluster = on_machine::<Shop>(1, quick()).await;
    let client = connect("test", [cluster.address(1)]).with_timeout(LONG);
    fill(client.clone()).await;
    write_beside_unread(&vec![client.clone(); 16], &client).await;
    cluster.shut_down(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn subscribers_whose_records_come_from_a_peer_do_not_depose_the_leader() {
    let options = Config {
        keep_records: 2,
        heartbeat: Duration::from_millis(200),
        election: Duration::from_secs(5),
        ..quick()
    };
    let mut cluster = on_machine::<Shop>(3, options).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    for _ in 0..3 {
        fill(node.client()).await;
    }
    operate([cluster.address(leader)]).take_snapshot().await.unwrap();
    until("the leader has purged", || (node.status().first > 60).then_some(())).await;
    let (term, readers) =
        (node.status().term, Vec::from_iter((0..20).map(|_| connect("test", [cluster.address(leader)]))));
    write_beside_unread(&readers, &node.client()).await;
    assert_eq!((node.status().leader, node.status().term), (Some(leader), term));
    for id in cluster.ids() {
        cluster.shut_down(id).await;
    }
}
