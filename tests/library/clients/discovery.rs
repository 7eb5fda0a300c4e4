//! Clients find new members by themselves.

use std::sync::Arc;

use lovebird::Client;
use lovebird::clients::ClientOptions;
use lovebird::operations::{Change, Standing};
use lovebird::subscriptions::Event;
use lovebird_tests::in_memory::{Cluster, LONG, Sum, operator, steady, three_nodes, until};

fn client_of_node_1(cluster: &Cluster<Sum>) -> Client<Sum> {
    let transport = Arc::new(cluster.network.transport("client"));
    Client::discovering(transport, [cluster.address(1)], ClientOptions::default()).with_timeout(LONG)
}

async fn knows(client: &Client<Sum>, expected: &[&str]) {
    let is_expected = |known: Vec<String>| {
        known.len() == expected.len() && known.iter().all(|address| expected.contains(&&**address))
    };
    until("the client knows the members", || is_expected(client.addresses()).then_some(())).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_client_and_a_subscriber_outlive_all_nodes_that_they_began_with() {
    let mut cluster = Cluster::start_with(1, steady(), Sum::for_node).await;
    let client = client_of_node_1(&cluster);
    let mut subscription = client.subscribe(1);
    client.propose(1).await.unwrap();
    for node in [2, 3] {
        cluster.join(node).await;
        let operator = operator(&cluster, &[node - 1, node]);
        let add = Change::Add { node, address: cluster.address(node), standing: Standing::Voter };
        operator.change(add, None, |_| {}).await.unwrap();
        knows(&client, &["node-1", "node-2", "node-3"][..node as usize]).await;
        operator.change(Change::Remove { node: node - 1 }, None, |_| {}).await.unwrap();
        cluster.kill(node - 1).await;
        assert_eq!(client.propose(1).await.unwrap().reply, node);
        let event = tokio::time::timeout(LONG, subscription.next()).await.unwrap();
        assert!(matches!(event, Ok(Event::Record(record)) if record.index == node - 1));
    }
    // The client forgets node 2, but keeps the address that it was given.
    knows(&client, &["node-1", "node-3"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_ignores_an_address_at_which_another_cluster_answers() {
    let (mut cluster, namesake) = tokio::join!(three_nodes::<Sum>(steady()), three_nodes::<Sum>(steady()));
    for cluster in [&cluster, &namesake] {
        cluster.client().propose(1).await.unwrap();
        cluster.applied(1).await;
    }
    cluster.kill(3).await;
    cluster.network.register("node-3", namesake.node(3).endpoint());
    knows(&client_of_node_1(&cluster), &["node-1", "node-2"]).await;
}
