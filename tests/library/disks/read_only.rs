//! A node whose file system has turned read-only must not pass for a part of the quorum.

use std::time::Duration;

use lovebird::settings::Config;
use lovebird::status::Stopped;
use lovebird_core::ports::transport::Health;
use lovebird_tests::in_memory::{Sum, increment, quick, stop_reason, three_nodes};

#[tokio::test(start_paused = true)]
async fn an_idle_follower_stops_when_its_file_system_turns_read_only() {
    // A node that does not repair itself has no scrub.
    for repairs in [true, false] {
        let mut cluster = three_nodes::<Sum>(Config { repairs, ..quick() }).await;
        // The last writes of the formation end meanwhile.
        tokio::time::sleep(Duration::from_secs(10)).await;
        let follower = cluster.leader().await % 3 + 1;
        assert_eq!(cluster.node(follower).health(), Health::Ready);

        cluster.disk(follower).turn_read_only();
        let reason = stop_reason(cluster.node(follower)).await;
        let names_the_cause = |text: &str| text.contains("read-only") && !text.contains("damaged");
        assert!(matches!(&reason, Stopped::Storage(text) if names_the_cause(text)), "{reason}");
        assert_eq!(cluster.node(follower).health(), Health::Stopped);

        // Its files are sound, so it returns once its machine has restarted.
        cluster.kill(follower).await;
        cluster.restart(follower).await;
        increment(&cluster, &[follower], 1).await;
        cluster.assert_equal_states().await;
        cluster.kill_all().await;
    }
}
