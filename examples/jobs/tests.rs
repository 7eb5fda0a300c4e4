//! The tests that the guide shows. `.ci/links` checks that its pages quote them exactly.

#![allow(clippy::unwrap_used)]

use lovebird::testing::Cluster;
use lovebird::{Key, ProposeError};

use super::*;

fn add() -> Command {
    Command::Add { task: "call the bank".to_owned() }
}

#[test]
fn a_job_that_is_not_finished_goes_to_another_worker() {
    let start = SystemTime::now();
    let at = |index, seconds| Context::for_test(index, start + Duration::from_secs(seconds));
    let taken = Reply::Taken { id: 1, task: "call the bank".to_owned() };
    let mut jobs = Jobs::default();
    jobs.apply(&at(1, 0), add());
    assert_eq!(jobs.apply(&at(2, 0), Command::Take), taken);
    assert_eq!(jobs.apply(&at(3, 59), Command::Take), Reply::NothingToDo);
    assert_eq!(jobs.apply(&at(4, 60), Command::Take), taken);
}

#[tokio::test]
async fn a_taken_job_stays_taken_if_the_leader_fails() {
    let mut cluster = Cluster::start(3, Jobs::default).await;
    let client = cluster.client();
    client.propose(add()).await.unwrap();
    client.propose(Command::Take).await.unwrap();

    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    assert_eq!(client.propose(Command::Take).await.unwrap().reply, Reply::NothingToDo);

    cluster.advance_time(Duration::from_secs(60)).await;
    let taken = client.propose(Command::Take).await.unwrap().reply;
    assert!(matches!(taken, Reply::Taken { id: 1, .. }));
    cluster.restart(leader).await;
    cluster.assert_equal_states().await;
}

#[tokio::test]
async fn reads_on_another_node_see_a_write() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::start(3, Jobs::default).await;
    let (alice, bob) = (cluster.node(1).client(), cluster.node(2).client());
    let added = alice.propose(add()).await?;
    // Node 2 waits until it has Alice's job, and asks nobody.
    let jobs = bob.query((), Read::AtLeast(added.index)).await?;
    assert!(jobs.answer.contains_key(&added.index));

    let added = alice.propose(add()).await?;
    assert!(bob.query((), Read::Linearizable).await?.answer.contains_key(&added.index));

    let client = cluster.client().monotonic();
    let added = client.propose(add()).await?;
    let jobs = client.query((), Read::Stale).await?;
    assert!(jobs.index >= added.index);
    assert_eq!(client.seen(), jobs.index);
    Ok(())
}

#[tokio::test]
async fn an_attempt_outlasts_its_leader() -> Result<(), ProposeError> {
    let mut cluster = Cluster::start(3, Jobs::default).await;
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
    let cluster = Cluster::start(3, Jobs::default).await;
    let key = Key { name: "invoice-4711".to_owned(), number: 1 };
    let first = cluster.node(1).client().propose_as(&key, add()).await?;
    let again = cluster.node(2).client().propose_as(&key, add()).await?;
    assert_eq!(first, again);
    Ok(())
}
