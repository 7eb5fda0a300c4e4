//! Work on one node.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird_tests::in_memory::{Cluster, until};

use lovebird_tests::services::shop::Shop;

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_work_moves_with_a_larger_token_and_is_cancelled_where_it_was() {
    // Each future keeps a clone of its entry.
    let turns = Arc::new(Mutex::new(Vec::<Arc<(u64, u64)>>::new()));
    let started = turns.clone();
    let cluster = Cluster::new(3, Shop::for_node).with_work_on_one_node(move |id, token| {
        let turn = Arc::new((id, token));
        started.lock().unwrap().push(turn.clone());
        let is_first = started.lock().unwrap().len() == 1;
        async move {
            assert!(!is_first, "the first attempt panics");
            std::future::pending::<()>().await;
            drop(turn);
        }
    });
    let mut cluster = cluster.started().await;
    let running = || {
        Vec::from_iter(
            turns.lock().unwrap().iter().filter(|turn| Arc::strong_count(turn) > 1).map(|turn| **turn),
        )
    };
    let only_after = |token| {
        until("one node works", move || {
            Some(running()).filter(|all| all.len() == 1 && all[0].1 > token).map(|all| all[0])
        })
    };

    let (first, token) = only_after(0).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(running(), [(first, token)]);
    assert_eq!(turns.lock().unwrap().len(), 2);
    cluster.isolate(first);
    let (second, token) = only_after(token).await;
    assert_ne!(second, first);
    cluster.heal_all();
    cluster.shut_down(second).await;
    assert_ne!(only_after(token).await.0, second);
}
