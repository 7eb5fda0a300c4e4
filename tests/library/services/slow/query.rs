//! A slow `query`.

use std::time::Duration;

use lovebird::{Context, Read};
use lovebird_tests::in_memory::{Cluster, LONG, rest, steady};
use lovebird_tests::services::scripted::{COUNTING, Rules, State};

/// Each query says how many milliseconds it takes.
fn query(_: &State, _: &Context, time_ms: u64) -> Vec<u64> {
    rest(Duration::from_millis(time_ms));
    Vec::new()
}

/// A node sends no heartbeats while new queries arrive. So after two seconds, the client takes the node for silent, and asks again.
#[tokio::test(start_paused = true)]
async fn a_slow_query_is_answered_while_its_client_sends_other_queries() {
    let cluster = Cluster::start_with(1, steady(), Rules { query, ..COUNTING }.factory()).await;
    let client = cluster.client_at("reader", &[1]).with_timeout(LONG);
    let other_queries = async {
        loop {
            let client = client.clone();
            tokio::spawn(async move { client.query(0, Read::Stale).await });
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        answered = client.query(2500, Read::Stale) => assert_eq!(answered.unwrap().index, 0),
        () = other_queries => {}
    }
}
