//! A program reads the state of its own node by reference.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lovebird::clients::{Cause, Positioned};
use lovebird::{Node, Primary, QueryError, Read};
use lovebird_tests::in_memory::{ALL, Cluster, HookedSum, List, Sum, steady, three_nodes};

async fn sum(node: &Node<Sum>, read: Read) -> Result<(u64, u64), QueryError> {
    let Positioned { answer, position, .. } = node.read(read, |sum, _| sum.0).await?;
    Ok((answer, position.index()))
}

fn cause(error: QueryError) -> Cause {
    match error {
        QueryError::Unavailable { cause, .. } => cause,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn each_node_reads_with_each_freshness() {
    let cluster = three_nodes::<Sum>(steady()).await;
    let client = cluster.client();
    for id in ALL {
        for read in [|_| Read::Linearizable, |_| Read::Lease, Read::AtLeast, Read::AsOf] {
            let last = client.propose(10).await.unwrap();
            assert_eq!(sum(cluster.node(id), read(last.index)).await.unwrap(), (last.reply, last.index));
        }
        assert_eq!(sum(cluster.node(id), Read::AsOf(2)).await.unwrap(), (20, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_gives_only_stale_reads() {
    let mut cluster = three_nodes::<Sum>(steady()).await;
    let old = cluster.leader().await;
    let node = cluster.node(old).clone();
    node.client().propose(1).await.unwrap();
    cluster.isolate(old);
    let others = cluster.client_at("others", &cluster.others(old));
    others.with_timeout(lovebird_tests::in_memory::LONG).propose(1).await.unwrap();

    for read in [Read::Lease, Read::Linearizable, Read::AtLeast(2), Read::AsOf(2)] {
        assert_eq!(cause(sum(&node, read).await.unwrap_err()), Cause::Temporary);
    }
    assert_eq!(sum(&node, Read::Stale).await.unwrap(), (1, 1));
    cluster.shut_down(old).await;
    assert_eq!(cause(sum(&node, Read::Stale).await.unwrap_err()), Cause::Closed);

    // A caller that retries at once leaves the thread to other tasks.
    let other_task = tokio::spawn(async {});
    for _ in 0..1000 {
        sum(&node, Read::Stale).await.unwrap_err();
    }
    assert!(other_task.is_finished());
}

#[tokio::test(start_paused = true)]
async fn a_read_calls_no_method_of_a_primary_and_its_panic_harms_nothing() {
    let calls = Arc::new(AtomicU64::new(0));
    let counted = calls.clone();
    let make = HookedSum::factory(move |_, _| _ = counted.fetch_add(1, Ordering::SeqCst));
    let cluster = Cluster::start_with(1, steady(), move |id| Primary(make(id))).await;
    cluster.client().propose(3).await.unwrap();

    calls.store(0, Ordering::SeqCst);
    assert_eq!(cluster.node(1).read(Read::Lease, |_, context| context.index()).await.unwrap().answer, 1);
    assert_eq!(calls.load(Ordering::SeqCst), 0);
    for read in [Read::Lease, Read::AsOf(1)] {
        let error = cluster.node(1).read::<()>(read, |_, _| panic!("a planted panic")).await.unwrap_err();
        assert!(matches!(error, QueryError::Panicked { index: 1 }), "{error:?}");
    }
    assert_eq!(cluster.client().propose(4).await.unwrap().reply, 7);
}

#[tokio::test(start_paused = true)]
async fn a_shard_is_read_on_the_nodes_that_hold_it() {
    let cluster = Cluster::new(3, Sum::for_node)
        .with_groups("sums", 2, Sum::for_group)
        .with_replicas(1)
        .started()
        .await;
    let shard = cluster.groups::<Sum>("sums").await.group(1);
    shard.propose(5).await.unwrap();
    let holder = cluster.group_leader("sums", 1).await;
    let read = async |id| {
        cluster.node(id).shard::<Sum>("sums", 1).await.unwrap().read(Read::Lease, |sum, _| sum.0).await
    };

    let listed = read(holder).await.unwrap();
    assert_eq!(listed, shard.query_with_position((), Read::Linearizable).await.unwrap());
    shard.propose(6).await.unwrap();
    assert_eq!(shard.outputs_after::<u64>(listed.position).next().await.unwrap().reply, Some(11));

    assert_eq!(cause(read(cluster.others(holder)[0]).await.unwrap_err()), Cause::Refused);
    let mistyped = cluster.node(holder).shard::<List>("sums", 1).await.unwrap();
    assert!(matches!(mistyped.read(Read::Stale, |_, _| ()).await, Err(QueryError::Codec { .. })));
}
