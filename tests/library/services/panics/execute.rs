//! Requests on which a primary panics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use lovebird::{Primary, ProposeError, Read};

use lovebird_tests::in_memory::{ALL, Cluster, HookedSum, ServiceCall, restart_all, steady};

/// The request on which `execute` panics.
const EXECUTE: u64 = 13;
/// For this request, `execute` returns a command on which `apply` panics.
const APPLY: u64 = 26;

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn only_the_request_that_makes_the_primary_panic_is_refused() {
    let panics = Arc::new(AtomicU64::new(0));
    let counter = panics.clone();
    let make = HookedSum::factory(move |_, call| {
        if matches!(call, ServiceCall::Execute(EXECUTE) | ServiceCall::Apply(APPLY)) {
            counter.fetch_add(1, Ordering::SeqCst);
            // `panic!` may print a backtrace, which can take so long that the client sends the request again.
            std::panic::resume_unwind(Box::new(format!("the test fails {call:?}")));
        }
    });
    let mut cluster = Cluster::start_with(3, steady(), move |node| Primary(make(node))).await;
    cluster.leader().await;
    for client in
        [cluster.client_at("with a session", &ALL), cluster.client_at("without", &ALL).without_session()]
    {
        // The first request opens the connection. Then the other requests share one message.
        client.propose(1).await.unwrap();
        let outcomes = join_all([1, 1, EXECUTE, 1, APPLY, 1, 1].map(|add| client.propose(add))).await;
        for (place, outcome) in outcomes.into_iter().enumerate() {
            match place {
                2 | 4 => assert!(matches!(outcome, Err(ProposeError::NotCommitted { .. })), "{outcome:?}"),
                _ => assert!(outcome.is_ok(), "{outcome:?}"),
            }
        }
    }
    assert_eq!(panics.load(Ordering::SeqCst), 4, "each such request must panic only once, on one node");
    cluster.applied(12).await;
    restart_all(&mut cluster).await;
    let client = cluster.client_at("afterwards", &ALL);
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 12);
    assert_eq!(client.propose(1).await.unwrap().reply, 13);
    assert_eq!(panics.load(Ordering::SeqCst), 4, "the log must not contain these requests");
    cluster.kill_all().await;
}
