//! The tests that the guide shows. `.ci/links` checks that its pages quote them exactly.

#![allow(clippy::unwrap_used)]

use lovebird::clients::Key;
use lovebird::{OnceKey, ProposeError};

use lovebird::testing::Cluster;

use super::*;

fn add() -> Command {
    Command::Add { task: "call the bank".to_owned() }
}

#[test]
fn a_task_that_is_not_finished_goes_to_another_worker() {
    let start = SystemTime::now();
    let at = |index, seconds| Context::for_test(index, start + Duration::from_secs(seconds));
    let taken = Reply::Taken { id: 1, task: "call the bank".to_owned() };
    let mut tasks = Tasks::default();
    tasks.apply(&at(1, 0), add());
    assert_eq!(tasks.apply(&at(2, 0), Command::Take), taken);
    assert_eq!(tasks.apply(&at(3, 59), Command::Take), Reply::NothingToDo);
    tasks.wake(&at(4, 60));
    assert_eq!(tasks.apply(&at(5, 60), Command::Take), taken);
}

#[tokio::test]
async fn a_taken_task_stays_taken_if_the_leader_fails() {
    let mut cluster = Cluster::start(3, Tasks::default).await;
    let client = cluster.client();
    client.propose(add()).await.unwrap();
    client.propose(Command::Take).await.unwrap();

    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    assert_eq!(client.propose(Command::Take).await.unwrap().reply, Reply::NothingToDo);

    // The lease has met an election, so it lasts for a second minute.
    cluster.advance_time(Duration::from_secs(121)).await;
    let taken = client.propose(Command::Take).await.unwrap().reply;
    assert!(matches!(taken, Reply::Taken { id: 1, .. }));
    cluster.restart(leader).await;
    cluster.assert_equal_states().await;
}

#[tokio::test]
async fn reads_on_another_node_see_a_write() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::start(3, Tasks::default).await;
    let (alice, bob) = (cluster.node(1).client(), cluster.node(2).client());
    let added = alice.propose(add()).await?;
    // Node 2 waits until it has applied Alice's command. It does not contact the leader.
    let tasks = bob.query((), Read::AtLeast(added.index)).await?;
    assert!(tasks.answer.contains_key(&added.index));
    println!("at index {}: {:?}", tasks.index, tasks.answer);

    // A linearizable read needs no index, because the node asks the leader how far the log is committed.
    let added = alice.propose(add()).await?;
    assert!(bob.query((), Read::Linearizable).await?.answer.contains_key(&added.index));
    Ok(())
}

#[tokio::test]
async fn a_monotonic_client_sees_its_own_write() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::start(3, Tasks::default).await;
    let client = cluster.client().monotonic();
    let added = client.propose(add()).await?;
    let tasks = client.query((), Read::Stale).await?;
    assert!(tasks.index >= added.index);
    assert_eq!(client.seen(), tasks.index);
    Ok(())
}

#[tokio::test]
async fn an_attempt_outlasts_its_leader() -> Result<(), ProposeError> {
    let mut cluster = Cluster::start(3, Tasks::default).await;
    let client = cluster.client();
    let leader = cluster.leader().await;
    cluster.kill(leader).await;

    let mut attempt = client.attempt(add())?;
    let committed = loop {
        match attempt.outcome().await {
            Err(ProposeError::Unknown { .. }) => {}
            Err(error) if error.is_retryable() => {}
            outcome => break outcome?,
        }
    };
    assert_eq!(committed.reply, Reply::Added { id: 1 });
    Ok(())
}

#[tokio::test]
async fn a_key_gives_the_same_reply_through_any_node() -> Result<(), ProposeError> {
    let cluster = Cluster::start(3, Tasks::default).await;
    let key = OnceKey::fresh();
    let first = cluster.node(1).client().propose_once(&key, add()).await?;
    let again = cluster.node(2).client().propose_once(&key, add()).await?;
    assert_eq!(first, again);
    Ok(())
}

#[tokio::test]
async fn a_numbered_key_gives_the_same_reply_through_any_node() -> Result<(), ProposeError> {
    let cluster = Cluster::start(3, Tasks::default).await;
    let key = Key { name: "importer-7".to_owned(), number: 1 };
    let first = cluster.node(1).client().propose_as(&key, add()).await?;
    let again = cluster.node(2).client().propose_as(&key, add()).await?;
    assert_eq!(first, again);
    Ok(())
}

#[test]
fn two_workers_never_have_the_same_task() {
    workload::workload().check();
}

#[tokio::test]
async fn a_waiting_worker_gets_the_task_of_one_that_has_died() -> Result<(), ProposeError> {
    let cluster = Cluster::start(3, Tasks::default).await;
    let client = cluster.client();
    client.propose(add()).await?;
    client.propose(Command::Take).await?;

    let choose = |free: &BTreeMap<u64, String>| (!free.is_empty()).then_some(Command::Take);
    let waiting = client.propose_when("free", (), choose, |reply| *reply != Reply::NothingToDo);
    let (taken, ()) = tokio::join!(waiting, cluster.advance_time(2 * TIMEOUT + Duration::from_secs(1)));
    assert!(matches!(taken?.reply, Reply::Taken { id: 1, .. }));
    Ok(())
}
