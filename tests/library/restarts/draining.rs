//! A node that shuts down gives each accepted command its outcome, and turns new ones away.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use lovebird::clients::{Cause, Key};
use lovebird::{Client, OnceKey, ProposeError, Read};
use lovebird_tests::in_memory::{Cluster, Gate, HookedSum, ServiceCall, Sum, steady};
use tokio::time::{Instant, sleep};

const SLOW: u64 = 1000;

type Call = LocalBoxFuture<'static, Result<(), ProposeError>>;

/// Each way to propose, and whether it has a key. All add `number`.
fn calls(client: &Client<HookedSum>, number: u64) -> Vec<(&'static str, bool, Call)> {
    let [a, b, c, d, e, f, g] = [(); 7].map(|()| client.clone());
    let first = |all: Vec<Result<_, ProposeError>>| all.into_iter().next().unwrap().map(drop);
    let key = Key { name: format!("name {number}"), number: 1 };
    let once = OnceKey::plain(format!("key {number}"));
    vec![
        ("propose", false, async move { a.propose(number).await.map(drop) }.boxed_local()),
        ("attempt", false, async move { b.attempt(number)?.outcome().await.map(drop) }.boxed_local()),
        ("propose_all", false, async move { first(c.propose_all(&[number]).await?) }.boxed_local()),
        (
            "without_session",
            false,
            async move { d.without_session().propose(number).await.map(drop) }.boxed_local(),
        ),
        (
            "a plain batch",
            false,
            async move { first(e.without_session().propose_all(&[number]).await?) }.boxed_local(),
        ),
        ("propose_as", true, async move { f.propose_as(&key, number).await.map(drop) }.boxed_local()),
        ("propose_once", true, async move { g.propose_once(&once, number).await.map(drop) }.boxed_local()),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Caller {
    OfTheNode,
    OfAShard,
    /// It prefers the node that stops. Only that node can tell it the outcome of a command without a session.
    Remote,
}

#[tokio::test(start_paused = true)]
async fn each_accepted_command_gets_its_outcome_and_each_new_one_is_turned_away() {
    for caller in [Caller::OfTheNode, Caller::OfAShard, Caller::Remote] {
        for stops_the_leader in [false, true] {
            let gate = Gate::default();
            let blocked = || HookedSum::blocked_in(ServiceCall::Apply(SLOW), &gate);
            let of_shard = blocked();
            let cluster = Cluster::new(3, blocked()).with_groups("sums", 1, move |_| of_shard(0));
            let cluster = cluster.with_config(steady()).started().await;
            let shard = cluster.groups::<HookedSum>("sums").await.group(0);
            let (leader, observer) = match caller {
                Caller::OfAShard => (cluster.group_leader("sums", 0).await, shard),
                _ => (cluster.leader().await, cluster.client()),
            };
            let id = if stops_the_leader { leader } else { cluster.others(leader)[0] };
            let node = cluster.node(id);
            let client = match caller {
                Caller::OfTheNode => node.client(),
                Caller::OfAShard => node.groups("sums").await.unwrap().group(0),
                Caller::Remote => cluster.client_at("remote", &[id, cluster.others(id)[1]]),
            };
            let client = client.with_timeout(Duration::from_secs(20));
            let (names, slow): (Vec<_>, Vec<_>) =
                calls(&client, SLOW).into_iter().map(|it| (it.0, it.2)).unzip();

            let closed = gate.close();
            let stop = async {
                sleep(Duration::from_millis(200)).await;
                node.shutdown().await;
            };
            let meanwhile = async {
                // A handover to a busy node takes its time.
                sleep(Duration::from_secs(5)).await;
                for (name, has_key, call) in
                    calls(&client, 1).into_iter().filter(|_| caller != Caller::Remote)
                {
                    match call.await {
                        Err(ProposeError::NotCommitted { cause: Cause::Closed, .. }) if !has_key => {}
                        Err(ProposeError::Unknown { cause: Cause::Closed, .. }) if has_key => {}
                        late => panic!("{caller:?}, {stops_the_leader}, {name}: {late:?}"),
                    }
                }
                drop(closed);
            };
            let (outcomes, (), ()) = tokio::join!(join_all(slow), stop, meanwhile);

            let committed = outcomes.len() as u64;
            for (name, outcome) in names.into_iter().zip(outcomes) {
                assert_eq!(outcome, Ok(()), "{caller:?}, {stops_the_leader}, {name}");
            }
            assert_eq!(observer.query((), Read::Linearizable).await.unwrap().answer, committed * SLOW);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_remote_client_passes_its_new_commands_on_to_another_node() {
    let gate = Gate::default();
    let cluster = Cluster::new(3, HookedSum::blocked_in(ServiceCall::Apply(SLOW), &gate));
    let cluster = cluster.with_config(steady()).started().await;
    let leader = cluster.leader().await;
    let id = cluster.others(leader)[0];
    let remote = cluster.client_at("remote", &[id, leader]).without_session();
    remote.propose(0).await.unwrap();
    let own = cluster.node(id).client();

    let closed = gate.close();
    let stop = async {
        sleep(Duration::from_millis(100)).await;
        cluster.node(id).shutdown().await;
    };
    let late = async {
        sleep(Duration::from_millis(200)).await;
        remote.propose(1).await
    };
    let open = async {
        sleep(Duration::from_secs(2)).await;
        drop(closed);
    };
    let (slow, late, (), ()) = tokio::join!(own.propose(SLOW), late, stop, open);
    assert_eq!([slow.unwrap().reply, late.unwrap().reply], [SLOW, SLOW + 1]);
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_a_node_does_not_wait_for_its_callers() {
    let cluster = Cluster::start(3, Sum::default).await;
    let id = cluster.others(cluster.leader().await)[0];
    let client = cluster.node(id).client().with_timeout(Duration::from_secs(60));
    client.propose(1).await.unwrap();
    cluster.isolate(id);
    let began = Instant::now();
    let (outcome, ()) = tokio::join!(client.propose(1), cluster.node(id).shutdown());
    outcome.unwrap_err();
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_command_that_never_ends_holds_up_no_stop() {
    let gate = Gate::default();
    let cluster = Cluster::new(3, HookedSum::blocked_in(ServiceCall::Apply(SLOW), &gate));
    let cluster = cluster.with_config(steady()).started().await;
    let node = cluster.node(cluster.leader().await);
    let client = node.client().with_timeout(Duration::from_secs(600));
    let _closed = gate.close();
    let began = Instant::now();
    let stop = async {
        sleep(Duration::from_millis(100)).await;
        node.shutdown().await;
    };
    let (outcome, ()) = tokio::join!(client.propose(SLOW), stop);
    assert!(matches!(outcome, Err(ProposeError::Unknown { cause: Cause::Closed, .. })), "{outcome:?}");
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}
