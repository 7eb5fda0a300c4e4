//! No wake-up is lost when something goes wrong, and no waiter hangs where none can come.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use lovebird::clients::Cause;
use lovebird::operations::{Change, Standing};
use lovebird::settings::{Audit, Config};
use lovebird::shards::Arrangement;
use lovebird::{Client, ProposeError, QueryError};
use lovebird_core::format::drain::{Order, Stage};
use lovebird_core::ports::transport::{
    Endpoint, QueryOpen, QueryReply, QueryRequest, Replies, TransportResult, calls,
};
use lovebird_tests::fake_node::{FakeHandler, FakeNode};
use lovebird_tests::in_memory::{ALL, Cluster, LONG, Sum, quick, steady, three_nodes, until};
use lovebird_tests::services::queues::{Action, JobsOf, Queues, ToQueue, push};
use tokio::time::timeout;

use super::{AFTER_A_FAULT, PROMPTLY, Waiting, begin_log, settle, wait_for_job, woken};

async fn cause_of_end(waiting: Waiting) -> Cause {
    match timeout(AFTER_A_FAULT, waiting).await.expect("the wait ends").unwrap() {
        Err(QueryError::Unavailable { cause, .. }) => cause,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_leaves_a_node_that_is_cut_off() {
    let cluster = three_nodes::<Queues>(steady()).await;
    let waiting = wait_for_job(&cluster.client_at("waiter", &ALL), "a").await;
    cluster.isolate(1);
    cluster.client_at("writer", &[2, 3]).propose(push("a", 1)).await.unwrap();
    assert_eq!(woken(AFTER_A_FAULT, waiting).await, [1]);
}

/// With these timers, the node notices its isolation just when one poll has ended and the next has not begun.
#[tokio::test(start_paused = true)]
async fn a_failure_between_two_polls_reaches_the_waiter() {
    let cluster = three_nodes::<Queues>(quick()).await;
    let client = cluster.client_at("waiter", &ALL);
    let waiting =
        tokio::spawn(async move { client.wait("a", JobsOf("a".into()), |jobs| !jobs.is_empty()).await });
    settle().await;
    cluster.isolate(1);
    cluster.client_at("writer", &[2, 3]).propose(push("a", 1)).await.unwrap();
    assert_eq!(woken(AFTER_A_FAULT, waiting).await.answer, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_leaves_a_node_that_dies_unless_it_belongs_to_that_node() {
    let mut cluster = three_nodes::<Queues>(steady()).await;
    let waiting = wait_for_job(&cluster.client_at("waiter", &ALL), "a").await;
    let own = wait_for_job(&cluster.node(1).client(), "a").await;
    cluster.kill(1).await;
    cluster.client_at("writer", &[2, 3]).propose(push("a", 1)).await.unwrap();
    assert_eq!(woken(PROMPTLY * 4, waiting).await, [1]);
    assert_eq!(cause_of_end(own).await, Cause::Closed);
}

#[tokio::test(start_paused = true)]
async fn a_lost_quorum_ends_a_wait_after_the_clients_timeout() {
    let mut cluster = three_nodes::<Queues>(steady()).await;
    let client = cluster.client_at("waiter", &ALL).with_timeout(Duration::from_secs(2));
    let waiting = wait_for_job(&client, "a").await;
    let patient = wait_for_job(&client.with_timeout(LONG), "a").await;
    cluster.kill(2).await;
    cluster.kill(3).await;
    assert_eq!(cause_of_end(waiting).await, Cause::Temporary);

    cluster.restart(2).await;
    client.with_timeout(LONG).propose(push("a", 1)).await.unwrap();
    assert_eq!(woken(AFTER_A_FAULT, patient).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn an_event_within_a_snapshot_wakes_its_waiter() {
    let cluster = three_nodes::<Queues>(Config { snapshot_records: 10, keep_records: 2, ..quick() }).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let waiting = wait_for_job(&cluster.node(follower).client().with_timeout(LONG), "a").await;
    cluster.isolate(follower);
    let writer = cluster.client_at("writer", &[leader]);
    writer.propose(push("a", 1)).await.unwrap();
    for job in 0..40 {
        writer.propose(push("other", job)).await.unwrap();
    }
    until("the event's record is purged", || (cluster.node(leader).status().first > 3).then_some(())).await;
    cluster.rejoin(follower);
    cluster.applied(42).await;
    assert_eq!(woken(PROMPTLY, waiting).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_skipped_command_shows_a_waiter_nothing_and_hides_nothing() {
    let cluster = three_nodes::<Queues>(quick()).await;
    let client = cluster.client().with_timeout(LONG);
    let waiting = wait_for_job(&client, "a").await;
    let failed = client.propose(ToQueue("a".into(), Action::Fail)).await;
    assert!(matches!(failed, Err(ProposeError::NotCommitted { cause: Cause::Skipped, .. })), "{failed:?}");
    client.propose(push("a", 1)).await.unwrap();
    assert_eq!(woken(PROMPTLY, waiting).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_follows_a_cluster_that_begins_again_at_lower_indexes() {
    let old = Cluster::start(1, Queues::default).await;
    let client = old.client().with_timeout(LONG);
    for job in 0..10 {
        client.propose(push("other", job)).await.unwrap();
    }
    let waiting = wait_for_job(&client, "a").await;

    // The address changes hands between two polls, so no call fails.
    let new = Cluster::start(1, Queues::default).await;
    begin_log(&new.client()).await;
    old.network.register(&old.address(1), new.node(1).endpoint());
    tokio::time::sleep(PROMPTLY * 6).await;
    new.client().propose(push("a", 1)).await.unwrap();
    assert_eq!(woken(PROMPTLY, waiting).await, [1]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_waiter_follows_its_shard_to_another_node() {
    let cluster =
        Cluster::new(3, Sum::for_node).with_replicas(3).with_groups("queues", 4, |_| Queues::default());
    let mut cluster = cluster.started().await;
    let shards = cluster.groups::<Queues>("queues").await;
    let mut waiting = Vec::new();
    for shard in 0..4 {
        waiting.push(wait_for_job(&shards.group(shard), "a").await);
    }
    cluster.join(4).await;
    let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Voter };
    cluster.operator().change(add, None, |_| {}).await.unwrap();
    let index = cluster.operator().arrange(Arrangement::Rebalance { at_once: 4 }).await.unwrap();
    let has_moved = || {
        let directory = cluster.node(1).groups_report().directory?;
        let has_shards = directory.placements.values().any(|at| at.replicas().any(|at| at.node == 4));
        (directory.index > index && directory.rebalance.is_none() && has_shards).then_some(())
    };
    until("the shards have moved", has_moved).await;
    for (shard, waiting) in (0..).zip(waiting) {
        shards.group(shard).propose(push("a", 1)).await.unwrap();
        assert_eq!(woken(AFTER_A_FAULT, waiting).await, [1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reshape_ends_the_waits_in_the_old_cluster() {
    let cluster = Cluster::start(1, Queues::default).await;
    let waiting = wait_for_job(&cluster.client().with_timeout(Duration::from_secs(2)), "a").await;
    let cluster_id = cluster.node(1).status().cluster.id;
    for (turn, stage) in (1..).zip([Stage::Draining, Stage::Frozen, Stage::Retired]) {
        cluster.operator().order_drain(Order { cluster: cluster_id, turn, sender: 1, stage }).await.unwrap();
    }
    let error = timeout(AFTER_A_FAULT, waiting).await.expect("the wait ends").unwrap().unwrap_err();
    assert!(error.to_string().contains("a reshape has replaced this cluster"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_repair_wakes_the_waiters_that_have_seen_a_wrong_state() {
    // Only the other nodes begin with a job.
    let make = |node| if node == 3 { Queues::default() } else { Queues::with_job("a", 1) };
    let cluster = Cluster::start_with(3, Config { audit: Audit::Warn, ..quick() }, make).await;
    cluster.client().propose(push("other", 1)).await.unwrap();
    let waiting = wait_for_job(&cluster.node(3).client(), "a").await;
    assert!(!waiting.is_finished());
    cluster.operator().repair(&cluster.network.transport("operator"), 3).await.unwrap();
    assert_eq!(woken(AFTER_A_FAULT, waiting).await, [1]);
}

/// Answers queries as a real node does, but knows no named call, as release 0.2.4 does not know this one.
struct OlderNode(Arc<dyn Endpoint>);

#[async_trait]
impl FakeHandler for OlderNode {
    async fn query(&self, queries: BoxStream<'static, QueryRequest>) -> TransportResult<Replies<QueryReply>> {
        self.0.query(QueryOpen::default(), queries).await
    }

    async fn call(&self, _: String, _: Bytes) -> TransportResult<Replies<Bytes>> {
        Err(calls::unknown_call())
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_node_is_passed_over_or_named() {
    let cluster = Cluster::start(1, Queues::default).await;
    cluster.network.register("older", Arc::new(FakeNode(OlderNode(cluster.node(1).endpoint()))));
    begin_log(&cluster.client()).await;
    let client_of = |nodes: &[&str]| {
        Client::<Queues>::over(
            &cluster.network.transport("waiter"),
            nodes.iter().map(|node| (*node).to_owned()),
        )
    };
    let only_older = client_of(&["older"]);
    let error = only_older.wait("a", JobsOf("a".into()), |jobs| !jobs.is_empty()).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("0.2.4"), "{error}");

    let waiting = wait_for_job(&client_of(&["older", &cluster.address(1)]), "a").await;
    settle().await;
    cluster.client().propose(push("a", 1)).await.unwrap();
    assert_eq!(woken(PROMPTLY, waiting).await, [1]);
}
