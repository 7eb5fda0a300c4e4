//! A new disk gets the history that the other nodes keep.

use lovebird::Read;
use lovebird::settings::Keep;
use lovebird::status::Health;
use lovebird_core::node::formation::IfEmpty;
use lovebird_tests::in_memory::{ALL, Cluster, until};

use super::service::{EVERYTHING, Mixer, first, keeping, snapshot, start, state_at, write};

const KEEP: Keep = Keep { records: 250, ..EVERYTHING };
const FIRST: u64 = 200;
const LAST: u64 = 500;

/// Starts a cluster that is older than its history.
async fn filled() -> Cluster<Mixer> {
    let (cluster, _) = start(3, keeping(Some(KEEP))).await;
    let client = cluster.client();
    for last in (100..=LAST).step_by(100) {
        write(&client, last - 99..=last).await;
        snapshot(&cluster, &ALL, last).await;
    }
    for node in ALL {
        until("the log is purged", || (cluster.node(node).status().first > FIRST).then_some(())).await;
    }
    cluster
}

async fn replace_disk(cluster: &mut Cluster<Mixer>, id: u64) {
    cluster.shut_down(id).await;
    cluster.lose_disk(id);
    cluster.start_again(id, IfEmpty::Replace).await.unwrap();
    until("the new disk is ready", || (cluster.node(id).health() == Health::Ready).then_some(())).await;
    cluster.applied(LAST).await;
}

#[tokio::test(start_paused = true)]
async fn the_history_outlives_all_disks() {
    let mut cluster = filled().await;
    for node in ALL {
        replace_disk(&mut cluster, node).await;
    }
    assert_eq!(ALL.map(|node| first(&cluster, node)), [FIRST; 3]);
    let past = cluster.client().query((), Read::AsOf(FIRST + 1)).await.unwrap();
    assert_eq!(past.answer, state_at(FIRST + 1));
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_short_history_lets_another_voter_fill_the_disk() {
    let mut cluster = filled().await;
    // Node 1 runs for a while with a lower limit.
    for keep in [Keep { records: 1, ..KEEP }, KEEP] {
        cluster.shut_down(1).await;
        cluster.config = keeping(Some(keep));
        cluster.restart(1).await;
        until("its history is short", || (cluster.node(1).status().first > FIRST + 1).then_some(())).await;
    }
    cluster.make_leader(1).await;
    replace_disk(&mut cluster, 3).await;
    assert_eq!(first(&cluster, 3), FIRST);
}
