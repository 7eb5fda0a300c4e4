//! Compare-and-set, ranges over groups, and refusals.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird::clients::Cause;
use lovebird::tables::{Outcome, Query};
use lovebird::{ProposeError, Read};
use lovebird_tests::in_memory::restart_all;

use super::*;

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, ProposeError>, text: &str) {
    let is_refused = matches!(&result, Err(ProposeError::NotCommitted { reason, cause: Cause::Refused }) if reason.contains(text));
    assert!(is_refused, "{result:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn racing_clients_lose_no_update_while_the_leader_dies() {
    let mut cluster = purging::<InMemory>(3).started().await;
    let append = |table: Texts| async move {
        for _ in 0..10 {
            while {
                let old = table.get(&0).await.unwrap();
                let new = old.clone().unwrap_or_default() + "x";
                tokio::time::sleep(Duration::from_millis(10)).await;
                table.compare_and_set(&0, old.as_ref(), Some(&new)).await.unwrap().is_none()
            } {}
        }
    };
    let tasks = [(); 3].map(|()| tokio::spawn(append(cluster.client().into())));
    until("some have written", || (cluster.node(1).status().applied > 10).then_some(())).await;
    cluster.kill(cluster.leader().await).await;
    try_join_all(tasks).await.unwrap();
    assert_eq!(Texts::from(cluster.client()).get(&0).await.unwrap(), Some("x".repeat(30)));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn hashed_collections_floats_and_json_pass_comparisons_and_the_audit() {
    type Value = (HashMap<u32, f64>, HashSet<u32>, serde_json::Value);
    let value = |float, members| -> Value {
        (
            (0..30).map(|key| (key, float)).collect(),
            (0..members).collect(),
            serde_json::json!({"a": [null, -1]}),
        )
    };
    let options = Config { audit_states_every: Some(2), snapshot_records: 4, ..quick() };
    let mut cluster = Cluster::start_with(3, options, |_| Table::<(String, i8), Value>::default()).await;
    let (table, key) = (TableClient::from(cluster.client()), ("a".to_owned(), 0));
    for (expected, new, succeeds) in [
        (Some(value(0.5, 0)), None, false),
        (None, Some(value(f64::NAN, 0)), true),
        (None, None, false),
        (Some(value(0.5, 0)), None, false),
        (Some(value(f64::NAN, 0)), Some(value(0.5, 30)), true),
        (Some(value(0.5, 29)), None, false),
        (Some(value(0.5, 30)), Some(value(1.5, 30)), true),
    ] {
        assert_eq!(
            table.compare_and_set(&key, expected.as_ref(), new.as_ref()).await.unwrap().is_some(),
            succeeds
        );
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(cluster.nodes.values().all(|node| node.divergences().is_empty()));
    restart_all(&mut cluster).await;
    assert_eq!(table.get(&key).await.unwrap(), Some(value(1.5, 30)));
    cluster.assert_equal_states().await;

    for (first, second) in [("", 0), ("a", -1), ("a\0", 1), ("ab", 2)] {
        table.put(&(first.to_owned(), second), &value(0.0, 0)).await.unwrap();
    }
    let rows = table.prefix("a").page_rows(1).all().await.unwrap();
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.key.1)), [-1, 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_range_spans_all_groups_but_a_step_does_not() {
    let cluster = purging::<InMemory>(1).with_groups("t", 18, |_| InMemory::default()).started().await;
    let groups = cluster.groups::<InMemory>("t").await;
    let table = Texts::from(groups.clone());
    for key in 0..100 {
        table.put(&key, &key.to_string()).await.unwrap();
    }
    let mut pages = table.range(5..=95).page_rows(3);
    for keys in Vec::from_iter(5..=95).chunks(3) {
        // A dropped call loses no row.
        let page = match futures_util::FutureExt::now_or_never(pages.next()) {
            Some(page) => page,
            None => pages.next().await,
        };
        assert_eq!(Vec::from_iter(page.unwrap().unwrap().iter().map(|row| row.key)), keys);
    }
    assert_eq!(pages.next().await.unwrap(), None);
    assert!(!groups.query(Query::range(.., 9), Read::Linearizable).await.unwrap_err().is_retryable());

    let (near, far): (Vec<u32>, _) = (1..1000).partition(|key| table.group_of(key) == table.group_of(&0));
    let step = Step::new().delete(&0);
    assert_refused(table.apply(step.clone().delete(&far[0])).await, "different groups");
    assert_refused(groups.propose(step.clone().if_absent(&far[0])).await, "different groups");
    assert_refused(groups.propose_all(&[step.clone().delete(&far[0])]).await.remove(0), "different groups");
    assert_eq!(rows_of(&table).await.len(), 100);
    assert_eq!(table.apply(step.delete(&near[0])).await.unwrap().reply, Outcome::Done);
}

#[tokio::test(start_paused = true)]
async fn steps_beyond_a_limit_or_of_other_types_never_enter_the_log() {
    let cluster = purging::<InMemory>(1).started().await;
    let table = Texts::from(cluster.client());
    assert_refused(table.put(&0, &"x".repeat(4 << 20)).await, "4194304 bytes");
    assert_refused(
        table.apply((0..10_001).fold(Step::new(), |step, key| step.delete(&key))).await,
        "10000 changes",
    );
    let names = TableClient::from(cluster.client().retyped::<Table<String, String>>());
    assert_refused(names.delete(&"x".repeat(5000)).await, "bytes in a key");
    assert_refused(names.delete("x").await, "expected u32");
    assert_refused(
        TableClient::from(cluster.client().retyped::<Table<u32, u32>>()).put(&0, &0).await,
        "expected a string",
    );

    assert_eq!(table.put(&0, &"x".repeat((4 << 20) - 6)).await.unwrap(), 1);
    table.put(&1, &String::new()).await.unwrap();
    assert_eq!(table.range(..).next().await.unwrap().unwrap().len(), 1, "a page is bounded in bytes");
}
