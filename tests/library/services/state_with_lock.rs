//! A state whose methods `read`, `write` and `apply` use the same lock. In this test, the lock protects a global table of names, and the
//! state refers to names in this table.

use lovebird::settings::Config;
use lovebird_tests::in_memory::{Cluster, quick, until};
use lovebird_tests::services::odd_state::{Name, OddState};

/// The state has 50 MB. This is far more than all the buffers between the state and the disk can hold.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn snapshot_of_a_large_state_with_a_lock_is_written_and_the_node_goes_on() {
    let options = Config { snapshot_records: 100, ..quick() };
    let make =
        |_| OddState::Names((0..50_000).map(|n| Name::of(format!("{n:05}{}", "0".repeat(995)))).collect());
    let mut cluster = Cluster::start_with(1, options, make).await;
    let client = cluster.client_at("client", &[1]);
    for n in 0..120 {
        client.propose(format!("name {n}")).await.unwrap();
    }
    until("a snapshot is written", || (cluster.node(1).status().snapshot > 0).then_some(())).await;
    client.propose("the last".to_owned()).await.unwrap();
    cluster.kill_all().await;
}
