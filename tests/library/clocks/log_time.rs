//! Log time and random numbers are the same on every replica and in every replay. Log time never goes back, even if the leader changes.

use std::time::{Duration, SystemTime};

use super::service::{Command, Leases, Reply};
use lovebird::Read;
use lovebird::subscriptions::Event;
use lovebird_tests::in_memory::{ALL, Cluster, quick, restart_all};

fn acquire(duration: Duration) -> Command {
    Command::Acquire { lease: "printer".to_owned(), duration }
}

#[tokio::test(start_paused = true)]
async fn a_lease_outlives_its_leader_and_ends_by_log_time() {
    let mut cluster = Cluster::start_with(3, quick(), |_| Leases::default()).await;
    let client = cluster.client_at("client", &ALL);
    let duration = Duration::from_secs(10);
    let Reply::Granted { token } = client.propose(acquire(duration)).await.unwrap().reply else {
        panic!("the first request must get the lease");
    };
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    assert_eq!(client.propose(acquire(duration)).await.unwrap().reply, Reply::Refused);
    // After a renewal under the new leader, the lease must end by itself, without a grace or a further command.
    client.propose(Command::Renew { lease: "printer".to_owned(), token }).await.unwrap();
    assert!(matches!(client.subscribe(4).next().await, Ok(Event::Wake { index: 4, .. })));
    assert_eq!(client.query("printer".to_owned(), Read::AtLeast(4)).await.unwrap().answer, None);
    let reply = client.propose(acquire(Duration::MAX)).await.unwrap().reply;
    cluster.restart(leader).await;
    cluster.applied(5).await;
    let held = cluster.node(leader).client().query("printer".to_owned(), Read::Stale).await.unwrap().answer;
    assert_eq!(held.filter(|next| *next > token).map(|token| Reply::Granted { token }), Some(reply));
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn every_replica_and_every_replay_draws_the_same_random_numbers() {
    let mut cluster = Cluster::start_with(3, quick(), |_| Leases::default()).await;
    let client = cluster.client_at("client", &ALL);
    let mut drawn = Vec::new();
    for round in 0..12 {
        for holder in ["alice", "bob", "carol"] {
            client.propose(Command::Enter { holder: holder.to_owned() }).await.unwrap();
        }
        let Reply::Drawn(Some(winner)) = client.propose(Command::Draw).await.unwrap().reply else {
            panic!("the draw must have a winner");
        };
        // The state keeps each winner. No lease ends during the test, so all records are commands.
        let lease = format!("prize {round} for {winner}");
        client.propose(Command::Acquire { lease, duration: Duration::MAX }).await.unwrap();
        drawn.push(winner);
        let leader = cluster.leader().await;
        if round % 4 == 3 {
            cluster.kill(leader).await;
            cluster.leader_among(&cluster.others(leader)).await;
            cluster.restart(leader).await;
        }
    }
    assert!(
        ["alice", "bob", "carol"].iter().all(|holder| drawn.iter().any(|winner| winner == holder)),
        "{drawn:?}"
    );
    cluster.applied(60).await;
    // Restarts all nodes, so that they replay everything from their logs.
    restart_all(&mut cluster).await;
    cluster.applied(60).await;
    let mut states = Vec::new();
    for id in ALL {
        let mut subscription = cluster.client_at("reader", &[id]).subscribe(1);
        let mut before = SystemTime::UNIX_EPOCH;
        for index in 1..=60 {
            let Event::Record(record) = subscription.next().await.unwrap() else {
                panic!("expected a record, got a state")
            };
            assert_eq!(record.index, index);
            assert!(record.time >= before, "log time went back before record {index}");
            before = record.time;
        }
        let mut now = cluster.client_at("reader", &[id]).subscribe_with_state();
        let Event::State { index: 60, snapshot, .. } = now.next().await.unwrap() else {
            panic!("expected a state")
        };
        states.push(snapshot);
    }
    assert_eq!(states[0], states[1]);
    assert_eq!(states[0], states[2]);
    cluster.kill_all().await;
}

#[test]
fn an_endless_lease_does_not_make_the_example_panic() {
    let command = Command::Acquire { lease: "a".into(), duration: Duration::MAX };
    let context = lovebird::Context::for_test(1, std::time::SystemTime::now());
    let reply = lovebird::StateMachine::apply(&mut Leases::default(), &context, command);
    assert!(matches!(reply, Reply::Granted { .. }));
}
