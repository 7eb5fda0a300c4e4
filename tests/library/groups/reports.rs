//! What a node reports covers all its groups.

use std::time::Duration;

use tokio::time::sleep;

use super::support::{Groups, with_counts, write_to_all};

#[tokio::test(start_paused = true)]
async fn the_syncs_and_replies_of_further_groups_count() {
    let cluster = with_counts(1, 4, None).await;
    let counts = cluster.counts().await;
    sleep(Duration::from_secs(3)).await;
    write_to_all(&counts, 1).await;
    sleep(Duration::from_millis(300)).await;
    let measured = cluster.operator().reports().await.remove(0).1.unwrap().measurements;
    assert!(measured.sync.count >= 4 && measured.reply.count >= 4, "{measured:?}");
}
