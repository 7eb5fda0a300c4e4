//! Proposes many commands in one call. In some tests the leader dies during the call, and in other tests the commands are too large.

use std::time::Duration;

use lovebird::{ProposeError, Read};
use lovebird_tests::in_memory::{ALL, Cluster, Sizes, Sum, quick, steady, until};

#[tokio::test(start_paused = true)]
async fn commands_proposed_together_in_a_session_survive_their_leader_once_and_in_order() {
    let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    cluster.leader().await;
    let client = cluster.client_at("client", &ALL).with_timeout(Duration::from_secs(30));
    assert_eq!(client.propose_all(&[]).await.unwrap(), []);
    // Opens the session.
    client.propose(0).await.unwrap();
    let leader = cluster.leader().await;
    // The leader appends the commands, but cannot commit them.
    for other in cluster.others(leader) {
        cluster.cut(leader, other);
    }
    let numbers: Vec<u64> = (1..700).collect();
    let last = cluster.node(leader).status().last;
    let proposing = tokio::spawn(async move { client.propose_all(&numbers).await });
    until("the leader appends", || (cluster.node(leader).status().last > last).then_some(())).await;
    cluster.kill(leader).await;
    let outcomes = proposing.await.unwrap().unwrap();
    for (place, outcome) in outcomes.into_iter().enumerate() {
        let committed = outcome.unwrap();
        // Each reply is the sum directly after its command. If the sum is right, exactly the earlier commands were applied before this
        // command.
        let number = place as u64 + 1;
        assert_eq!((committed.index, committed.reply), (number + 1, number * (number + 1) / 2));
    }
    let survivor = cluster.node(cluster.others(leader)[0]).client().with_timeout(Duration::from_secs(30));
    assert_eq!(survivor.query((), Read::Linearizable).await.unwrap().answer, 699 * 700 / 2);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nothing_is_sent_if_commands_proposed_together_are_too_large() {
    let mut cluster = Cluster::start_with(1, quick(), Sizes::for_node).await;
    cluster.leader().await;
    let client = cluster.client_at("client", &[1]).without_session();
    let one_too_long = [Sizes::command(1), Sizes::command((16 << 20) + 1)];
    let too_many = vec![Sizes::command(1 << 20); 33];
    for proposals in [&one_too_long[..], &too_many] {
        let error = client.propose_all(proposals).await.unwrap_err();
        assert!(matches!(error, ProposeError::NotCommitted { .. }), "{error}");
    }
    assert_eq!(client.query(String::new(), Read::Linearizable).await.unwrap().answer.0, 0);
    let just_small_enough = vec![Sizes::command(1 << 20); 31];
    let outcomes = client.propose_all(&just_small_enough).await.unwrap();
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    cluster.kill_all().await;
}
