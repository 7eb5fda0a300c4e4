//! Deeply nested states.

use lovebird_tests::in_memory::{Cluster, operator, quick};
use lovebird_tests::services::odd_state::{OddState, Tree};

/// Encoding a deeply nested state needs a large stack. So every thread that encodes the state must have a large stack, like the thread that
/// runs `apply`.
#[tokio::test(start_paused = true)]
async fn a_deeply_nested_state_is_written_to_a_snapshot() {
    let mut cluster = Cluster::start_with(1, quick(), |_| OddState::Tree(Tree::default())).await;
    let client = cluster.client_at("client", &[1]);
    let numbers: Vec<String> = (0..3000).map(|number: u64| number.to_string()).collect();
    for result in client.propose_all(&numbers).await.unwrap() {
        result.unwrap();
    }
    let operator = operator(&cluster, &[1]);
    operator.take_snapshot().await.unwrap();
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.applied(3000).await;
    cluster.kill_all().await;
}
