//! Clients of a group that an operator has created anew.

use lovebird::Read;
use lovebird::shards::Arrangement;
use lovebird_core::node::formation::IfEmpty;

use super::service::{Get, count};
use super::support::{FIRST, Groups, with_counts};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_monotonic_handle_continues_in_the_new_log() {
    let mut cluster = with_counts(3, 1, Some(1)).await;
    let group = cluster.counts().await.group(0);
    let handles = [Read::Stale, Read::Linearizable].map(|read| (group.monotonic(), read));
    for (handle, _) in handles.iter().cycle().take(6) {
        handle.propose(count("a")).await.unwrap();
    }
    let holder = cluster.leaders()[&FIRST];
    cluster.kill(holder).await;
    cluster.lose_disk(holder);
    cluster.start_again(holder, IfEmpty::Replace).await.unwrap();
    tokio::time::sleep(cluster.config.election * 20).await;
    cluster.operator().arrange(Arrangement::Recreate { group: FIRST }).await.unwrap();
    cluster.until_in_place().await;

    group.without_session().propose(count("a")).await.unwrap();
    for (handle, read) in handles {
        assert_eq!(handle.query(Get("a".into()), read).await.unwrap().answer, 1);
        assert_eq!(handle.seen(), 1);
    }
}
