//! A slow `query`.

use std::time::Duration;

use lovebird::{Context, Read, StateMachine};

use lovebird_tests::in_memory::{Cluster, LONG, rest, steady};

/// Each query says how long it takes.
struct Sleeper;

impl StateMachine for Sleeper {
    type Command = ();
    type Reply = ();
    type Query = Duration;
    type Answer = ();
    type Snapshot = ();

    fn apply(&mut self, _: &Context, (): ()) {}

    fn query(&self, _: &Context, time: Duration) {
        rest(time);
    }

    fn snapshot(&self, _: u32) {}

    fn restore(&mut self, _: u32, (): ()) {}
}

/// A node sends no heartbeats while new queries arrive. So after two seconds, the client takes the node for silent, and asks again.
#[tokio::test(start_paused = true)]
async fn a_slow_query_is_answered_while_its_client_sends_other_queries() {
    let cluster = Cluster::start_with(1, steady(), |_| Sleeper).await;
    let client = cluster.client_at("reader", &[1]).with_timeout(LONG);
    let other_queries = async {
        loop {
            let client = client.clone();
            tokio::spawn(async move { client.query(Duration::ZERO, Read::Stale).await });
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        answered = client.query(Duration::from_millis(2500), Read::Stale) => assert_eq!(answered.unwrap().index, 0),
        () = other_queries => {}
    }
}
