//! Exactly-once, timers, versions, events, queries and the audit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lovebird::settings::{Audit, Config};
use lovebird::status::Stopped;
use lovebird::{Client, OnceKey, QueryError, Read};
use lovebird_core::ports::transport::{HistoryReply, Question};
use lovebird_tests::in_memory::{Cluster, LONG, operator, restart_all, stop_reason, until};
use tokio::time::sleep;

use super::till::*;

async fn outputs(client: &Client<Service>, first: u64, count: usize) -> Vec<(Option<u64>, Vec<u64>)> {
    let (mut subscription, mut found) = (client.outputs::<u64>(first), Vec::new());
    while found.len() < count {
        found.push(subscription.next().await.map(|output| (output.reply, output.events)).unwrap());
    }
    found
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_restart_continues_from_the_store_with_its_replies_events_and_timers() {
    let till = Till::default();
    let mut cluster = tills(3, &till).started().await;
    let (client, key) = (cluster.client(), OnceKey::plain("sale"));
    sell(&client, 0..25).await;
    let first = client.propose_once(&key, Command::Sell(25)).await.unwrap();
    client.propose(Command::SellInAMinute(26)).await.unwrap();
    cluster.advance_time(Duration::from_secs(61)).await;
    client.propose(Command::SellInAMinute(27)).await.unwrap();
    sleep(Duration::from_secs(2)).await;

    till.calls.store(0, Ordering::SeqCst);
    restart_all(&mut cluster).await;
    let again = client.propose_once(&key, Command::Sell(25)).await.unwrap();
    assert_eq!((again.index, again.reply), (first.index, 26));
    assert_eq!(outputs(&client, 26, 3).await, [(Some(26), vec![25]), (Some(0), vec![]), (None, vec![26])]);
    assert_eq!(till.calls.load(Ordering::SeqCst), 0);
    cluster.advance_time(Duration::from_secs(61)).await;
    assert_eq!(sales(&client).await, Vec::from_iter(0..28));
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn power_failures_lose_nothing_and_repeat_nothing() {
    let mut cluster = tills(1, &Till::default()).started().await;
    for round in 0..12 {
        sell(&cluster.client(), round * 7..round * 7 + 7).await;
        restart_all(&mut cluster).await;
    }
    assert_eq!(sales(&cluster.client()).await, Vec::from_iter(0..84));
    // No run was long enough for a snapshot on its own.
    until_purged(&cluster, 50).await;
}

#[tokio::test(start_paused = true)]
async fn a_command_that_rolls_the_transaction_back_undoes_only_itself() {
    let cluster = tills(3, &Till::default()).started().await;
    let commands = [Command::Sell(0), Command::Sell(1), Command::Ruin, Command::Sell(2), Command::Ruin];
    cluster.client().propose_all(&commands).await.unwrap();
    assert_eq!(sales(&cluster.client()).await, [0, 1, 2]);
    assert_eq!(
        outputs(&cluster.client(), 2, 3).await,
        [(Some(2), vec![1]), (Some(0), vec![]), (Some(3), vec![2])]
    );
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_version_migrates_once_when_all_nodes_support_it() {
    let build = Arc::new(AtomicU32::new(1));
    let newest = build.clone();
    let make = move |_| Service { newest: newest.load(Ordering::SeqCst), ..service(&Till::default()) };
    let mut cluster = Cluster::new(3, make).started().await;
    let client = cluster.client();
    let versions = async || client.query(Query::Versions, Read::Linearizable).await.unwrap().answer;
    build.store(3, Ordering::SeqCst);
    for id in 1..=3 {
        sell(&client, id - 1..id).await;
        assert_eq!(versions().await, [1]);
        cluster.kill(id).await;
        cluster.restart(id).await;
    }
    until("the version is in force", || (cluster.node(1).status().versions.service == 3).then_some(())).await;
    assert_eq!(versions().await, [1, 2, 3]);
    sleep(Duration::from_secs(2)).await;
    restart_all(&mut cluster).await;
    assert_eq!(versions().await, [1, 2, 3]);
    cluster.assert_equal_states().await;
}

#[tokio::test]
async fn stuck_queries_delay_neither_writes_nor_other_queries_and_keep_their_view() {
    let till = Till::default();
    let cluster = tills(1, &till).started().await;
    let client = cluster.client().with_timeout(LONG);
    sell(&client, 0..2).await;
    let closed = till.gate.close();
    let stuck = || client.query(Query::SalesAfterGate, Read::Linearizable);
    let (first, second, ()) = tokio::join!(stuck(), stuck(), async {
        until("both queries run", || (till.gate.waiting() >= 2).then_some(())).await;
        sell(&client, 2..4).await;
        assert_eq!(sales(&client).await, [0, 1, 2, 3]);
        drop(closed);
    });
    for answered in [first.unwrap(), second.unwrap()] {
        assert_eq!((answered.index, answered.answer), (2, vec![0, 1]));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn what_cannot_work_is_refused_and_leaves_the_store_alone() {
    let mut cluster = tills(1, &Till::default());
    cluster.config.failed_records = None;
    let cluster = cluster.started().await;
    let client = cluster.client();
    sell(&client, 0..3).await;
    let past = client.query(Query::Sales, Read::AsOf(1)).await.unwrap_err().to_string();
    assert!(past.contains("a state on disk has no past states"), "{past}");
    let state = client.subscribe_with_state().next().await.err().unwrap().to_string();
    assert!(state.contains("a state on disk cannot be sent to a subscriber"), "{state}");
    assert!(matches!(client.query(Query::Fail, Read::Linearizable).await, Err(QueryError::Panicked { .. })));
    assert_eq!(sales(&client).await, [0, 1, 2]);

    client.propose(Command::Fail).await.unwrap_err();
    let expected = Stopped::StateMachine { index: 4, panic: "it returned an error: out of paper".to_owned() };
    assert_eq!(stop_reason(cluster.node(1)).await, expected);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_audit_finds_a_wrong_row_and_a_repair_replaces_the_store() {
    let (faulty, sound) = (Till::default(), Till::default());
    let error = faulty.error.clone();
    let options = Config { audit: Audit::Stop, audit_states_every: Some(5), ..purging() };
    let mut cluster = Cluster::new(3, move |id| service(if id == 3 { &faulty } else { &sound }))
        .with_config(options)
        .started()
        .await;
    let client = cluster.client();
    sell(&client, 0..27).await;
    sleep(Duration::from_secs(2)).await;
    cluster.kill(3).await;
    cluster.restart(3).await;
    sell(&client, 27..32).await;
    sleep(Duration::from_secs(2)).await;
    assert!(cluster.nodes.values().all(|node| node.divergences().is_empty()));

    error.store(1, Ordering::SeqCst);
    sell(&client, 32..35).await;
    until("node 3 stops serving", || {
        cluster.node(3).divergences().into_iter().find(|(_, found)| found.has_stopped)
    })
    .await;
    error.store(0, Ordering::SeqCst);
    // What `lovebird audit` asks.
    let ask = async |id, question| operator(&cluster, &[id]).history(question, &|_| {}).await;
    let digest = Question::Digest { after: 30, last: 35 };
    assert_eq!(ask(1, digest.clone()).await.unwrap(), ask(3, digest).await.unwrap());
    let Ok(HistoryReply::Record(record)) = ask(3, Question::Record { index: 33 }).await else {
        panic!("no record")
    };
    assert_eq!(
        (record.command.unwrap(), record.reply.unwrap(), record.events.len()),
        ("Sell(32)".to_owned(), "33".to_owned(), 1)
    );
    let state = |index| Question::State { index: Some(index) };
    assert!(
        ask(1, state(35)).await.unwrap() != ask(3, state(35)).await.unwrap()
            && ask(1, state(34)).await.is_err()
    );
    let (operator, transport) = (cluster.operator(), cluster.network.transport("operator"));
    tokio::join!(operator.repair(&transport, 3), sell(&client, 35..60)).0.unwrap();
    cluster.assert_equal_states().await;
    restart_all(&mut cluster).await;
    assert_eq!(sales(&cluster.node(3).client()).await, Vec::from_iter(0..60));
}

#[tokio::test(start_paused = true)]
async fn a_program_reads_a_view_and_watches_from_there() {
    let cluster = tills(1, &Till::default()).started().await;
    let client = cluster.client();
    sell(&client, 0..3).await;
    let node = cluster.node(1).clone().retyped::<lovebird::OnDisk<Till>>();
    let ask = |read, sql: &'static str| {
        node.read(read, |view, _| view.query_row(sql, [], |row| row.get::<_, u32>(0)).unwrap())
    };

    let error = ask(Read::Lease, "DELETE FROM sales RETURNING id").await.unwrap_err();
    assert!(matches!(error, QueryError::Panicked { index: 3 }), "{error:?}");
    assert!(!ask(Read::AsOf(2), "SELECT 1").await.unwrap_err().is_retryable());
    let listed = ask(Read::Linearizable, "SELECT count(*) FROM sales").await.unwrap();
    assert_eq!(listed.answer, 3);
    sell(&client, 3..5).await;
    assert_eq!(client.outputs_after::<u64>(listed.position).next().await.unwrap().events, [3]);
}
