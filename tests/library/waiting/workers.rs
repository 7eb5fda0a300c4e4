//! Workers that wait until a command is worth proposing.

use std::time::Duration;

use lovebird::{Client, ProposeError};
use lovebird_tests::in_memory::{ALL, Cluster, quick, three_nodes};
use lovebird_tests::services::queues::{Action, JobsOf, Queues, ToQueue, push};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{PROMPTLY, begin_log, settle};

fn jobs() -> JobsOf {
    JobsOf("jobs".into())
}

fn claim(job: u64) -> ToQueue {
    ToQueue("jobs".into(), Action::Claim(job))
}

/// Takes the first job that is a multiple of `factor`.
async fn take(client: Client<Queues>, factor: u64) -> Result<u64, ProposeError> {
    let choose = |jobs: &Vec<u64>| jobs.iter().find(|job| job.is_multiple_of(factor)).map(|job| claim(*job));
    Ok(client.propose_when("jobs", jobs(), choose, Option::is_some).await?.reply.unwrap())
}

async fn next_taken(workers: &mut JoinSet<Result<u64, ProposeError>>) -> u64 {
    timeout(PROMPTLY, workers.join_next()).await.expect("a worker takes the job").unwrap().unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_thousand_workers_take_each_job_once_with_few_commands() {
    let cluster = three_nodes::<Queues>(quick()).await;
    let client = cluster.client();
    begin_log(&client).await;
    let mut workers: JoinSet<_> = (0..1000).map(|n| take(cluster.node(ALL[n % 3]).client(), 1)).collect();
    settle().await;

    let pushed = client.propose(push("jobs", 0)).await.unwrap().index;
    assert_eq!(next_taken(&mut workers).await, 0);
    settle().await;
    let commands = cluster.node(1).status().applied - pushed;
    assert!((1..=3).contains(&commands), "{commands} commands");

    for outcome in client.propose_all(&Vec::from_iter((1..=50).map(|job| push("jobs", job)))).await.unwrap() {
        outcome.unwrap();
    }
    let mut taken = Vec::new();
    for _ in 0..50 {
        taken.push(next_taken(&mut workers).await);
    }
    taken.sort_unstable();
    assert_eq!(taken, Vec::from_iter(1..=50));
    settle().await;
    assert!(workers.try_join_next().is_none(), "the others wait on");
    assert!(cluster.node(1).status().applied - pushed <= 50 + 3 * 51);
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_loses_a_race_tries_the_next_job_and_then_waits_on() {
    let cluster = three_nodes::<Queues>(quick()).await;
    let (client, rival) = (cluster.client_at("worker", &ALL), cluster.client_at("rival", &ALL));
    for job in [1, 2] {
        rival.propose(push("jobs", job)).await.unwrap();
    }
    let mut waiter = client.waiter("jobs", jobs()).await.unwrap();
    let first = |jobs: &Vec<u64>| jobs.first().copied();
    for expected in [1, 2] {
        let (job, _turn) = timeout(PROMPTLY, waiter.turn(first)).await.unwrap().unwrap();
        rival.propose(claim(job)).await.unwrap();
        assert_eq!((job, client.propose(claim(job)).await.unwrap().reply), (expected, None));
    }
    assert!(timeout(PROMPTLY, waiter.turn(first)).await.is_err());
    rival.propose(push("jobs", 3)).await.unwrap();
    assert_eq!(timeout(PROMPTLY, waiter.turn(first)).await.unwrap().unwrap().0, 3);
}

#[tokio::test(start_paused = true)]
async fn a_command_that_always_loses_is_not_repeated_until_something_changes() {
    let cluster = Cluster::start(1, Queues::default).await;
    let client = cluster.client();
    begin_log(&client).await;
    let hopeless = client.propose_when("jobs", jobs(), |_| Some(claim(7)), Option::is_some);
    assert!(timeout(Duration::from_secs(5), hopeless).await.is_err());
    // The second try follows the start of the client's polls.
    assert!((1..=2).contains(&(cluster.node(1).status().applied - 1)));
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_leaves_or_wants_another_job_holds_nobody_up() {
    let cluster = three_nodes::<Queues>(quick()).await;
    let client = cluster.client();
    let mut workers = JoinSet::new();
    workers.spawn(take(client.clone(), 1000));
    client.propose(push("jobs", 1)).await.unwrap();
    let mut leaving = client.waiter("jobs", jobs()).await.unwrap();
    let turn = leaving.turn(|jobs| jobs.first().copied()).await.unwrap();
    let queued = workers.spawn(take(client.clone(), 1));
    settle().await;
    workers.spawn(take(client.clone(), 1));
    settle().await;
    assert!(workers.try_join_next().is_none(), "only one has the turn");

    queued.abort();
    assert!(workers.join_next().await.unwrap().unwrap_err().is_cancelled());
    drop((turn, leaving));
    assert_eq!(next_taken(&mut workers).await, 1);
}
