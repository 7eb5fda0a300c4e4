//! The network loses only the message that ends a stream. A cut link would lose all later messages, too.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird_tests::in_memory::{Cluster, Sum, quick, until};
use lovebird_tests::network::{Fault, faulty_network};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn replication_continues_after_the_end_of_a_followers_reply_stream_was_lost() {
    // The network loses the end-of-stream messages from the node `sender`; 0 means none.
    let (sender, lost) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let network = faulty_network({
        let (sender, lost) = (sender.clone(), lost.clone());
        move |sending| {
            let is_lost =
                sending.kind == "end" && sending.from == format!("node-{}", sender.load(Ordering::SeqCst));
            lost.fetch_add(u64::from(is_lost), Ordering::SeqCst);
            is_lost.then_some(Fault::Loss)
        }
    });
    let mut cluster = Cluster::start_on(network, 3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let client = cluster.client_at("writer", &[leader]);
    client.propose(1).await.unwrap();
    cluster.applied(1).await;

    // openraft usually sends the missing entries on one stream, ends it, and opens another stream for later entries. If this stream
    // breaks instead, or the leader changes, the story begins again.
    let mut last = 1;
    for _ in 0..20 {
        cluster.isolate(follower);
        for _ in 0..20 {
            last = client.propose(1).await.unwrap().index;
        }
        sender.store(follower, Ordering::SeqCst);
        cluster.rejoin(follower);
        until("the follower has the missing entries", || {
            (cluster.node(follower).status().last >= last).then_some(())
        })
        .await;
        let end_is_lost = until("an end is lost", || (lost.load(Ordering::SeqCst) > 0).then_some(()));
        let is_lost = tokio::time::timeout(Duration::from_secs(2), end_is_lost).await.is_ok();
        sender.store(0, Ordering::SeqCst);
        if is_lost {
            break;
        }
    }
    assert!(lost.load(Ordering::SeqCst) > 0, "the follower has never ended a stream");
    for _ in 0..10 {
        last = client.propose(1).await.unwrap().index;
    }
    cluster.applied(last).await;
    cluster.kill_all().await;
}
