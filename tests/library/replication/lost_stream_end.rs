//! The network loses only the message that ends a stream. A cut link would lose all later messages, too.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use lovebird_tests::in_memory::{Cluster, Sum, quick, until};
use lovebird_transport::{Conditions, Fate, MemoryNetwork, Sending};

/// While `losing` is true, the network loses the end-of-stream messages from the node at the address `of`.
#[derive(Default)]
struct Ends {
    of: Mutex<String>,
    losing: AtomicBool,
    lost: AtomicU64,
}

impl Conditions for Ends {
    fn fate(&self, sending: &Sending<'_>) -> Fate {
        if sending.kind == "end"
            && self.losing.load(Ordering::SeqCst)
            && sending.from == *self.of.lock().unwrap()
        {
            self.lost.fetch_add(1, Ordering::SeqCst);
            return Fate::Lost;
        }
        Fate::Arrives { at: Duration::ZERO, again: None }
    }

    fn until(&self, _: Duration) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_continues_after_the_end_of_a_followers_reply_stream_was_lost() {
    let ends = Arc::new(Ends::default());
    let network = MemoryNetwork::under(ends.clone());
    let mut cluster = Cluster::start_on(network, 3, quick(), |_| Sum::default()).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let client = cluster.client_at("writer", &[leader]);
    client.propose(1).await.unwrap();
    cluster.applied(1).await;

    // openraft sends the missing entries on one stream, ends it, and opens another stream for later entries.
    *ends.of.lock().unwrap() = cluster.address(follower);
    cluster.isolate(follower);
    for _ in 2..=20 {
        client.propose(1).await.unwrap();
    }
    ends.losing.store(true, Ordering::SeqCst);
    cluster.rejoin(follower);
    until("the follower has the missing entries", || {
        (cluster.node(follower).status().last >= 20).then_some(())
    })
    .await;
    let seen = ends.lost.load(Ordering::SeqCst);
    until("end messages were lost", || (ends.lost.load(Ordering::SeqCst) > seen + 2).then_some(())).await;
    ends.losing.store(false, Ordering::SeqCst);
    for _ in 21..=30 {
        client.propose(1).await.unwrap();
    }
    cluster.applied(30).await;
    cluster.kill_all().await;
}
