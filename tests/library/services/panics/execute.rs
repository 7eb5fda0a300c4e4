//! Requests on which a primary panics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use lovebird::{Context, Primary, PrimaryBackup, ProposeError, Read, StateMachine};

use lovebird_tests::in_memory::{Cluster, quick};

const ALL: [u64; 3] = [1, 2, 3];

/// The request on which `execute` panics.
const EXECUTE: u64 = 13;
/// For this request, `execute` returns a command on which `apply` panics.
const APPLY: u64 = 26;

/// Adds numbers and counts its panics.
#[derive(Clone, Default)]
struct PanickingSum {
    sum: u64,
    panics: Arc<AtomicU64>,
}

impl PanickingSum {
    fn panic_on(&self, unlucky: u64, number: u64) {
        if number == unlucky {
            self.panics.fetch_add(1, Ordering::SeqCst);
            panic!("out of luck with {number}");
        }
    }
}

impl StateMachine for PanickingSum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.panic_on(APPLY, add);
        self.sum += add;
        self.sum
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.sum
    }

    fn snapshot(&self) -> u64 {
        self.sum
    }

    fn restore(&mut self, sum: u64) {
        self.sum = sum;
    }
}

impl PrimaryBackup for PanickingSum {
    type Request = u64;

    fn execute(&self, _: &Context, add: u64) -> u64 {
        self.panic_on(EXECUTE, add);
        add
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_request_that_makes_the_primary_panic_is_refused() {
    let panics = Arc::new(AtomicU64::new(0));
    let counter = panics.clone();
    let make = move |_| Primary(PanickingSum { sum: 0, panics: counter.clone() });
    let mut cluster = Cluster::start_with(3, quick(), make).await;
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
    cluster.kill_all().await;
    for id in ALL {
        cluster.restart(id).await;
    }
    let client = cluster.client_at("afterwards", &ALL);
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 12);
    assert_eq!(client.propose(1).await.unwrap().reply, 13);
    assert_eq!(panics.load(Ordering::SeqCst), 4, "the log must not contain these requests");
    cluster.kill_all().await;
}
