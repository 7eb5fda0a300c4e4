//! Messages may be lost between a client and the log. Each command must still take effect exactly once, and every retry must get the first
//! reply.

use std::time::Duration;

use bytes::BytesMut;
use futures_util::{StreamExt, stream};
use lovebird::clients::{ClientOptions, KEYS_KEPT, Key};
use lovebird::settings::Config;
use lovebird::subscriptions::SubscribeError;
use lovebird::{ProposeError, Read};
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::transport::refusal::Refusal;
use lovebird_core::ports::transport::{Outcome, ProposalKind, ProposeOpen, ProposeRequest};
use lovebird_tests::in_memory::{ALL, Cluster, LONG, List, quick, restart_all, steady, three_nodes, until};

/// Reads the list at node `id`, with a linearizable read.
async fn list(cluster: &Cluster<List>, id: u64) -> Vec<u64> {
    let client = cluster.node(id).client().with_timeout(Duration::from_secs(30));
    client.query((), Read::Linearizable).await.unwrap().answer
}

fn key(name: &str, number: u64) -> Key {
    Key { name: name.to_owned(), number }
}

#[tokio::test(start_paused = true)]
async fn a_command_counts_once_if_the_leader_dies_between_append_and_replication() {
    let mut cluster = three_nodes::<List>(steady()).await;
    let client = cluster.client_at("client", &ALL);
    client.propose(1).await.unwrap();
    let leader = cluster.leader().await;
    for other in cluster.others(leader) {
        cluster.cut(leader, other);
    }
    let last = cluster.node(leader).status().last;
    let proposing = tokio::spawn(async move { client.propose(2).await });
    // The leader is cut off, so only its own log gets the command.
    until("the leader appends", || (cluster.node(leader).status().last > last).then_some(())).await;
    cluster.kill(leader).await;
    cluster.rejoin(leader);
    let committed = proposing.await.unwrap().unwrap();
    assert_eq!((committed.index, committed.reply), (2, 2));
    cluster.restart(leader).await;
    cluster.applied(2).await;
    for id in ALL {
        assert_eq!(list(&cluster, id).await, [1, 2], "on node {id}");
    }
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_gets_the_first_reply_if_the_leader_dies_between_replication_and_reply() {
    let mut cluster = three_nodes::<List>(quick()).await;
    let client = cluster.client_at("client", &ALL);
    client.propose(1).await.unwrap();
    let leader = cluster.leader().await;
    // From here on, replies to the client are lost.
    for id in ALL {
        cluster.network.cut(&cluster.address(id), "client");
    }
    let proposing = tokio::spawn(async move { client.propose(2).await });
    cluster.applied(2).await;
    cluster.kill(leader).await;
    cluster.leader_among(&cluster.others(leader)).await;
    for id in ALL {
        cluster.network.heal(&cluster.address(id), "client");
    }
    let committed = proposing.await.unwrap().unwrap();
    assert_eq!((committed.index, committed.reply), (2, 2));
    cluster.restart(leader).await;
    cluster.applied(2).await;
    // The log has no duplicate.
    for id in ALL {
        assert_eq!(cluster.records(id).len(), 2, "on node {id}");
    }
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn many_commands_in_flight_take_effect_once_and_in_order_though_all_nodes_restart() {
    let mut cluster = three_nodes::<List>(quick()).await;
    let client = cluster.client_at("client", &ALL);
    let mut pending = Vec::new();
    for round in 0..3 {
        let mut attempts = Vec::new();
        for number in 0..300_u64 {
            let client = client.clone();
            let (sent, at_client) = tokio::sync::oneshot::channel();
            attempts.push(tokio::spawn(async move {
                let mut attempt = client.attempt(round * 300 + number).unwrap();
                let outcome = attempt.outcome();
                tokio::pin!(outcome);
                // The first poll queues the command. So the commands are queued in the order of the callers.
                let first = futures_util::poll!(&mut outcome);
                sent.send(()).unwrap();
                match first {
                    std::task::Poll::Ready(outcome) => outcome,
                    std::task::Poll::Pending => outcome.await,
                }
            }));
            at_client.await.unwrap();
        }
        pending.extend(attempts);
        restart_all(&mut cluster).await;
    }
    let mut indexes = Vec::new();
    for attempt in pending {
        let committed = attempt.await.unwrap().unwrap();
        assert_eq!(committed.index, committed.reply as u64);
        indexes.push(committed.index);
    }
    assert!(indexes.is_sorted(), "a session's commands must be applied in the order in which they were sent");
    let expected: Vec<u64> = (0..900).collect();
    for id in ALL {
        assert_eq!(list(&cluster, id).await, expected, "on node {id}");
    }
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_command_that_no_leader_received_is_reported_as_not_committed() {
    let mut cluster = three_nodes::<List>(quick()).await;
    let leader = cluster.leader().await;
    let survivor = cluster.others(leader)[0];
    for id in cluster.others(survivor) {
        cluster.kill(id).await;
    }
    let client = cluster.node(survivor).client().with_timeout(Duration::from_millis(300));
    let error = client.propose(7).await.unwrap_err();
    assert!(matches!(error, ProposeError::NotCommitted { .. }), "{error}");
    for id in cluster.others(survivor) {
        cluster.restart(id).await;
    }
    client.with_timeout(Duration::from_secs(30)).propose(8).await.unwrap();
    assert_eq!(list(&cluster, survivor).await, [8]);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_same_attempt_can_find_out_an_unknown_outcome() {
    let mut cluster = three_nodes::<List>(quick()).await;
    let client = cluster.client_at("client", &ALL);
    client.propose(1).await.unwrap();
    for id in ALL {
        cluster.network.cut(&cluster.address(id), "client");
    }
    let with_short_timeout = client.with_timeout(Duration::from_millis(200));
    let mut attempt = with_short_timeout.attempt(2).unwrap();
    let error = attempt.outcome().await.unwrap_err();
    assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
    for id in ALL {
        cluster.network.heal(&cluster.address(id), "client");
    }
    let committed = loop {
        match attempt.outcome().await {
            Err(ProposeError::Unknown { .. }) => {}
            outcome => break outcome.unwrap(),
        }
    };
    assert_eq!((committed.index, committed.reply), (2, 2));
    assert_eq!(list(&cluster, 1).await, [1, 2]);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_same_key_gives_the_same_answer_at_any_node_even_after_a_snapshot_and_a_restart() {
    let options = Config { snapshot_records: 10, keep_records: 1, ..quick() };
    let mut cluster = three_nodes::<List>(options).await;
    let first = cluster.client_at("one", &[1]).propose_as(&key("alice", 1), 10).await.unwrap();
    let again = cluster.client_at("other", &[2]).propose_as(&key("alice", 1), 10).await.unwrap();
    assert_eq!(first, again);
    // A request with another number is a new command. A client may use its numbers in any order.
    let third = cluster.client_at("one", &[1]).propose_as(&key("alice", 3), 30).await.unwrap();
    let second = cluster.client_at("other", &[2]).propose_as(&key("alice", 2), 20).await.unwrap();
    assert_eq!((third.index, second.index), (2, 3));
    // Node 3 is down while the log is purged. It catches up with a snapshot.
    cluster.kill(3).await;
    let client = cluster.client_at("another", &[1, 2]);
    for number in 0..40 {
        client.propose(number).await.unwrap();
    }
    until("the log is purged", || {
        [1, 2].iter().all(|id| cluster.node(*id).status().first > 20).then_some(())
    })
    .await;
    cluster.restart(3).await;
    cluster.applied(43).await;
    restart_all(&mut cluster).await;
    for id in ALL {
        let again = cluster.client_at("third", &[id]).propose_as(&key("alice", 1), 10).await.unwrap();
        assert_eq!(first, again, "through node {id}");
    }
    // The replies must also be the same when node 3 leads, although it has only the snapshot.
    cluster.kill(1).await;
    cluster.kill(2).await;
    cluster.restart(1).await;
    cluster.leader().await;
    let again = cluster.client_at("fourth", &[3]).propose_as(&key("alice", 2), 20).await.unwrap();
    assert_eq!(second, again);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_key_with_a_very_old_number_is_refused_and_not_executed_again() {
    let mut cluster = three_nodes::<List>(quick()).await;
    let client = cluster.client_at("client", &ALL);
    client.propose_as(&key("alice", 1), 1).await.unwrap();
    let ahead = u64::from(KEYS_KEPT) + 2;
    client.propose_as(&key("alice", ahead), 2).await.unwrap();
    let error = client.propose_as(&key("alice", 1), 1).await.unwrap_err();
    assert_eq!(error, ProposeError::KeyTooOld);
    // Number 2 is now the oldest number that the cluster accepts.
    client.propose_as(&key("alice", 2), 3).await.unwrap();
    assert_eq!(list(&cluster, 1).await, [1, 2, 3]);
    for wrong in [key("", 1), key("alice", 0), key(&"a".repeat(300), 1)] {
        let error = client.propose_as(&wrong, 1).await.unwrap_err();
        assert!(matches!(error, ProposeError::NotCommitted { .. }), "{error}");
    }
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_command_with_an_expired_name_fails_and_is_never_executed_twice() {
    let mut cluster = three_nodes::<List>(steady()).await;
    let options = ClientOptions::default()
        .with_key_expiry(Duration::from_secs(1))
        .with_timeout(Duration::from_secs(30));
    let client = cluster.client_with("client", &ALL, options);
    client.propose_as(&key("alice", 1), 1).await.unwrap();
    // Commands of other clients move log time forward.
    let other = cluster.client_at("other", &ALL);
    cluster.advance_time(Duration::from_secs(2)).await;
    other.propose(2).await.unwrap();
    for from in ["client", "another"] {
        let client = cluster.client_with(from, &ALL, options);
        let error = client.propose_as(&key("alice", 1), 1).await.unwrap_err();
        assert!(matches!(error, ProposeError::KeyTooOld), "{error}");
    }
    let error = client.propose_as(&key("alice", 1), 1).await.unwrap_err();
    assert!(matches!(error, ProposeError::KeyTooOld), "{error}");
    restart_all(&mut cluster).await;
    let error = client.propose_as(&key("alice", 1), 1).await.unwrap_err();
    assert!(matches!(error, ProposeError::KeyTooOld), "{error}");
    assert_eq!(list(&cluster, 2).await, [1, 2]);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_whose_session_expired_while_it_was_idle_does_not_notice() {
    let mut cluster = three_nodes::<List>(steady()).await;
    let options = ClientOptions::default()
        .with_session_expiry(Duration::from_secs(1))
        .with_timeout(Duration::from_secs(30));
    let client = cluster.client_with("client", &ALL, options);
    client.propose(1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.client_at("other", &ALL).propose(2).await.unwrap();
    assert_eq!(client.propose(3).await.unwrap().index, 3);
    assert_eq!(list(&cluster, 1).await, [1, 2, 3]);
    cluster.kill_all().await;
}

/// Sends one message with exactly these records to a node, and returns the outcome.
async fn send(cluster: &Cluster<List>, id: u64, records: &[(Number, u8)]) -> Outcome {
    let mut batch = BytesMut::new();
    for (number, payload) in records {
        push_record(&mut batch, *number, &[*payload]);
    }
    let count = records.len() as u32;
    let kind = ProposalKind::Commands;
    let request = ProposeRequest {
        id: 1,
        is_divisible: false,
        kind,
        timeout_ms: 10_000,
        codec: 1,
        count,
        batch: batch.freeze(),
    };
    let requests = stream::iter([request]).chain(stream::pending()).boxed();
    let mut replies = cluster.node(id).endpoint().propose(ProposeOpen::default(), requests).await.unwrap();
    replies.next().await.unwrap().unwrap().outcome
}

#[tokio::test(start_paused = true)]
async fn a_message_with_new_repeated_and_early_commands_gets_one_outcome_for_each() {
    let mut cluster = three_nodes::<List>(steady()).await;
    let leader = cluster.leader().await;
    let client = cluster.client_at("client", &ALL);
    client.propose(0).await.unwrap();
    // The client's session has used sequence number 1.
    let session = cluster.records(leader)[0].number.session;
    let own = |sequence, window| Number { session, sequence, window };
    let outcome =
        send(&cluster, leader, &[(own(2, 1), 2), (own(1, 0), 0), (own(3, 2), 3), (own(7, 6), 7)]).await;
    let Outcome::Parts(parts) = outcome else { panic!("{outcome:?}") };
    let [new, old, next, early] = &parts[..] else { panic!("{parts:?}") };
    assert!(matches!(new.outcome, Outcome::Committed { first_index: 2, .. }), "{new:?}");
    assert!(matches!(old.outcome, Outcome::Committed { first_index: 1, .. }), "{old:?}");
    assert!(matches!(next.outcome, Outcome::Committed { first_index: 3, .. }), "{next:?}");
    assert!(matches!(early.outcome, Outcome::NotCommitted(Refusal { retry: true, .. })), "{early:?}");
    // With window 0, the client says that it no longer waits for any earlier reply. So the client will never use an earlier number again.
    let outcome = send(&cluster, leader, &[(own(7, 0), 7)]).await;
    assert!(matches!(outcome, Outcome::Committed { first_index: 4, .. }), "{outcome:?}");
    let outcome = send(&cluster, leader, &[(own(4, 0), 4)]).await;
    assert!(matches!(outcome, Outcome::ReplyGone { .. }), "{outcome:?}");
    // For an unknown session, the node gives the same answer as for an expired session. The node also refuses a window that is as large as
    // the sequence number, because no client sends such a record.
    let outcome = send(&cluster, leader, &[(Number { session: 99, sequence: 1, window: 0 }, 9)]).await;
    assert_eq!(outcome, Outcome::Expired);
    let outcome = send(&cluster, leader, &[(own(8, 8), 9)]).await;
    assert!(matches!(outcome, Outcome::NotCommitted(Refusal { retry: false, .. })), "{outcome:?}");
    assert_eq!(list(&cluster, leader).await, [0, 2, 3, 7]);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_command_without_a_session_is_sent_once_and_its_outcome_may_be_unknown() {
    let mut cluster = three_nodes::<List>(steady()).await;
    let client = cluster.client_at("client", &ALL).without_session();
    assert_eq!(client.propose(1).await.unwrap().index, 1);
    for id in ALL {
        cluster.network.cut(&cluster.address(id), "client");
    }
    let error = client.with_timeout(Duration::from_secs(2)).propose(2).await.unwrap_err();
    assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
    for id in ALL {
        cluster.network.heal(&cluster.address(id), "client");
    }
    cluster.applied(2).await;
    let other = cluster.client_at("other client", &ALL).without_session();
    assert_eq!(other.propose(3).await.unwrap().reply, 3);
    assert_eq!(list(&cluster, 1).await, [1, 2, 3]);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_leader_that_still_believes_it_leads_gives_no_final_answer() {
    let mut cluster = three_nodes::<List>(steady()).await;
    cluster.client().without_session().propose(0).await.unwrap();
    let old = cluster.leader().await;
    cluster.isolate(old);
    cluster.leader_among(&cluster.others(old)).await;
    // Opens a session that the old leader does not know.
    let client = cluster.client_at("client", &cluster.others(old));
    client.propose(1).await.unwrap();
    assert_eq!(
        cluster.node(old).status().role,
        lovebird::status::Role::Leader,
        "the old leader must still believe that it leads"
    );
    let of_session = Number { session: 1, sequence: 2, window: 0 };
    let verdict = tokio::time::timeout(Duration::from_secs(1), send(&cluster, old, &[(of_session, 2)])).await;
    let harmless = |outcome: &Outcome| {
        matches!(outcome, Outcome::Unknown { .. } | Outcome::NotCommitted(Refusal { retry: true, .. }))
    };
    assert!(verdict.as_ref().is_err() || verdict.as_ref().is_ok_and(harmless), "{verdict:?}");
    cluster.rejoin(old);
    // The old leader can reach the other nodes again. Now a client that uses only the old leader must get its command committed.
    let through_old = cluster.client_at("other client", &[old]);
    // The old leader may have forwarded the earlier command of session 1 to the new leader. In that case, the list has one more number, and
    // the reply is 4 instead of 3.
    assert!((3..=4).contains(&through_old.propose(2).await.unwrap().reply));
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_command_with_a_key_is_never_reported_as_not_committed_without_a_leader() {
    let mut cluster = three_nodes::<List>(quick()).await;
    let client = cluster.client_at("client", &[1]);
    client.propose_as(&key("alice", 1), 1).await.unwrap();
    for id in [2, 3] {
        cluster.kill(id).await;
    }
    // The client already has a session, but the cluster has no leader. An earlier attempt with this key may still be in flight, so the
    // outcome is unknown.
    let error =
        client.with_timeout(Duration::from_millis(300)).propose_as(&key("alice", 2), 2).await.unwrap_err();
    assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
    for id in [2, 3] {
        cluster.restart(id).await;
    }
    assert_eq!(client.propose_as(&key("alice", 2), 2).await.unwrap().reply, 2);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_unanswered_command_without_a_session_does_not_block_a_session() {
    let mut cluster = three_nodes::<List>(steady()).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let client = cluster.client_at("client", &[leader, others[0], others[1]]);
    client.propose(1).await.unwrap();
    // The leader is cut off. It appends a command that has no session. Then it waits for a majority, but no majority answers.
    cluster.isolate(leader);
    let last = cluster.node(leader).status().last;
    let stuck = tokio::spawn({
        let plain = client.without_session();
        async move { plain.propose(7).await }
    });
    until("the command is appended", || (cluster.node(leader).status().last > last).then_some(())).await;
    cluster.leader_among(&others).await;
    let committed = tokio::time::timeout(Duration::from_secs(30), client.propose(2)).await.unwrap().unwrap();
    assert_eq!(committed.reply, 2);
    cluster.rejoin(leader);
    let error = stuck.await.unwrap().unwrap_err();
    assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
    assert_eq!(list(&cluster, leader).await, [1, 2]);
    cluster.kill_all().await;
}

/// A client sends request 2, and then request 1. The old leader accepts request 1, but loses its leadership before it can commit this
/// request. So the client sends request 1 again.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn command_that_was_lost_with_its_leader_is_executed_after_a_retry() {
    let mut cluster = three_nodes::<List>(quick()).await;
    let old = cluster.leader().await;
    let client = cluster.node(old).client().with_timeout(LONG);
    client.propose_as(&key("alice", 2), 2).await.unwrap();
    cluster.isolate(old);
    let lost = client.with_timeout(Duration::from_millis(100)).propose_as(&key("alice", 1), 1).await;
    assert!(matches!(lost, Err(ProposeError::Unknown { .. })), "{lost:?}");
    let again = tokio::spawn(async move {
        let client = client.with_timeout(Duration::from_secs(20));
        client.propose_as(&key("alice", 1), 1).await
    });
    let others = cluster.others(old);
    let new = cluster.leader_among(&others).await;
    cluster.client_at("elsewhere", &others).propose(3).await.unwrap();
    cluster.rejoin(old);
    let mut outcome = again.await.unwrap();
    while matches!(outcome, Err(ProposeError::Unknown { .. })) {
        outcome = cluster.node(old).client().propose_as(&key("alice", 1), 1).await;
    }
    assert_eq!(outcome.unwrap().reply, 3);
    assert_eq!(list(&cluster, new).await, [2, 3, 1]);
    cluster.kill_all().await;
}

/// All disks are replaced, and a new cluster is formed. Clients and subscribers of the old cluster still exist.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn clients_of_an_old_cluster_get_right_outcomes_from_a_new_cluster_with_empty_disks() {
    let mut cluster = three_nodes::<List>(quick()).await;
    let former = cluster.client_at("former", &ALL);
    let mut subscription = former.subscribe(1);
    for number in 0..10 {
        former.propose(number).await.unwrap();
        subscription.next().await.unwrap();
    }
    cluster.kill_all().await;
    ALL.iter().for_each(|id| cluster.lose_disk(*id));
    for id in ALL {
        cluster.restart(id).await;
    }
    let other = cluster.client_at("other", &ALL);
    for number in 0..11 {
        other.propose(number).await.unwrap();
    }
    former.propose(1000).await.unwrap();
    other.propose(2000).await.unwrap();
    assert!(list(&cluster, 1).await.ends_with(&[10, 1000, 2000]));
    let next = subscription.next().await.map(drop);
    assert_eq!(next, Err(SubscribeError::OtherCluster { next: 11 }));
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_key_that_never_ran_is_not_reported_as_applied() {
    let cluster = Cluster::start(1, List::default).await;
    let client = cluster.client();
    client.propose_as(&key("web", 2_000), 2_000).await.unwrap();
    assert_eq!(client.propose_as(&key("web", 5), 5).await, Err(ProposeError::KeyTooOld));
    assert_eq!(list(&cluster, 1).await, [2_000]);
}
