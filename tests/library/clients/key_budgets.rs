//! An operator raises the budgets for idempotency keys.

use std::time::Duration;

use lovebird::operations::{Change, KeyBudgets, OperatorError};
use lovebird::{OnceKey, Primary, Service};
use lovebird_tests::in_memory::{ALL, Cluster, HookedSum, Sum, operator, restart_all, steady, three_nodes};

fn wish() -> KeyBudgets {
    KeyBudgets::default().with_keys(10_000_000)
}

async fn budgets_last<S: Service<Proposal = u64, Reply = u64>>(mut cluster: Cluster<S>) {
    let key = OnceKey::plain("before the raise");
    let first = cluster.client().propose_once(&key, 10).await.unwrap();
    let follower = operator(&cluster, &cluster.others(cluster.leader().await)[..1]);
    let raised = follower.raise_key_budgets(wish()).await.unwrap();
    assert_eq!(raised, wish().with_reply_bytes(320_000_000));
    let lower = KeyBudgets::default().with_keys(5).with_name_bytes(1 << 30);
    let raised = raised.with_name_bytes(1 << 30);
    assert_eq!(follower.raise_key_budgets(lower).await, Ok(raised));

    // One node starts again from a snapshot, and the others from their logs.
    follower.key_usage().await.unwrap();
    follower.take_snapshot().await.unwrap();
    restart_all(&mut cluster).await;
    for id in ALL {
        cluster.make_leader(id).await;
        let usage = operator(&cluster, &[id]).key_usage().await.unwrap();
        assert_eq!((usage.budgets, usage.keys), (raised, 1));
        assert_eq!(cluster.client().propose_once(&key, 10).await.unwrap(), first);
    }
}

#[tokio::test(start_paused = true)]
async fn raised_budgets_reach_all_replicas_and_never_fall() {
    budgets_last(three_nodes::<Sum>(steady()).await).await;
    budgets_last(Cluster::start_with(3, steady(), |_| Primary(HookedSum::default())).await).await;
}

#[tokio::test(start_paused = true)]
async fn budgets_cannot_rise_under_an_old_version() {
    let cluster = three_nodes::<Sum>(lovebird::settings::Config { library_version: 2, ..steady() }).await;
    cluster.client().propose(1).await.unwrap();
    let leader = cluster.leader().await;
    let operator = operator(&cluster, &[leader]).with_timeout(Duration::from_secs(1));
    assert_eq!(operator.raise_key_budgets(KeyBudgets::default()).await, Ok(KeyBudgets::default()));
    let absurd = operator.raise_key_budgets(wish().with_keys(u64::MAX)).await;
    assert!(matches!(absurd, Err(OperatorError::Refused(_))), "{absurd:?}");

    operator.change(Change::Hold { version: 1 }, None, drop).await.unwrap();
    let held = operator.raise_key_budgets(wish()).await.unwrap_err();
    assert!(!held.is_retryable() && held.to_string().contains("hold"), "{held}");
    operator.change(Change::Release, None, drop).await.unwrap();

    let error = operator.raise_key_budgets(wish()).await.unwrap_err().to_string();
    assert!(error.contains("need version 6") && error.contains("lovebird versions"), "{error}");
}
