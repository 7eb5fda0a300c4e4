//! Batches are split by key, and each item has its own outcome.

use lovebird::clients::Cause;
use lovebird::{Keyed, ProposeError, Read};
use lovebird_tests::services::counts::{Click, click};

use super::*;

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_batch_of_several_pieces_arrives_once_and_in_order_although_a_leader_dies() {
    let cluster = Cluster::new(3, Sum::for_node).with_topic::<Click>(NAME, 2, Retention::forever());
    let mut cluster = cluster.in_place().await;
    let (topic, leader) = (cluster.groups::<Topic<Click>>(NAME).await, cluster.group_leader(NAME, 0).await);
    let clicks = Vec::from_iter((0..24_000).map(|number| click(&format!("u{}", number % 50), number)));
    let (writer, batch) = (topic.clone(), clicks.clone());
    let writing = tokio::spawn(async move { writer.propose_all(&batch).await });
    while status(&cluster, leader).await.last == 0 {
        sleep(Duration::from_millis(1)).await;
    }
    assert!(!writing.is_finished());
    cluster.kill(leader).await;

    let mut logs = [0, 1].map(|number| topic.group(number).subscribe_from_oldest());
    let outcomes = writing.await.unwrap();
    assert_eq!(outcomes.len(), clicks.len());
    for (click, outcome) in clicks.into_iter().zip(outcomes) {
        let next = logs[topic.number_of(click.key()) as usize].next().await.unwrap();
        let Event::Record(record) = next else { panic!("no record") };
        assert_eq!((record.index, record.command), (outcome.unwrap().index, click));
    }
    for (number, log) in (0..).zip(logs) {
        assert_eq!(
            topic.group(number).query((), Read::Linearizable).await.unwrap().answer + 1,
            log.next_index()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_item_fails_alone() {
    let cluster = nodes(1, Retention::forever()).started().await;
    let topic = cluster.groups::<Lines>(NAME).await;
    assert!(topic.propose_all(&[]).await.is_empty());
    let of_another_type = cluster.groups::<Topic<Click>>(NAME).await.propose(click("a", 1)).await;
    let outcomes = topic.propose_all(&[line(1), "x".repeat(17 << 20), line(2)]).await;
    for refused in [&of_another_type, &outcomes[1]] {
        assert!(
            matches!(refused, Err(ProposeError::NotCommitted { cause: Cause::Refused, .. })),
            "{refused:?}"
        );
    }
    assert_eq!(read_up_to(&cluster, 2).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_large_batch_to_a_dead_cluster_fails_after_one_timeout() {
    let mut cluster = nodes(1, Retention::forever()).started().await;
    let topic = cluster.groups::<Lines>(NAME).await.with_timeout(Duration::from_millis(200));
    cluster.kill(1).await;
    let batch = vec![String::new(); 30_000];
    let outcomes = timeout(Duration::from_millis(399), topic.propose_all(&batch)).await.unwrap();
    assert_eq!(
        outcomes.iter().filter(|it| it.as_ref().is_err_and(ProposeError::is_retryable)).count(),
        batch.len()
    );
}

#[tokio::test(start_paused = true)]
async fn a_build_that_cannot_decode_old_items_still_runs_and_keeps_them() {
    let mut cluster = nodes(1, Retention::forever()).started().await;
    append(&cluster, 1..4).await;
    cluster.kill(1).await;
    cluster.define = Box::new(|_| Vec::new());
    // This name has no retention of its own.
    let mut cluster = cluster.with_groups(NAME, 1, |_| Topic::<Click>::default());
    cluster.restart(1).await;
    let clicks = cluster.groups::<Topic<Click>>(NAME).await;
    for number in 0..70 {
        clicks.propose(click("a", number)).await.unwrap();
    }
    pass(2).await;
    assert_eq!(read_up_to(&cluster, 3).await, 1);
}
