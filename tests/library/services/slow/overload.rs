//! More slow calls than a group can serve. Time is virtual, so the shares and the latencies do not depend on the machine.

use std::time::Duration;

use futures_util::future::join_all;

use lovebird::settings::Config;
use lovebird::{Client, Committed, Context, OnceKey, Primary, ProposeError, Read, Service};
use lovebird_core::ports::transport::Health;
use lovebird_tests::in_memory::{ALL, Cluster, HookedSum, ServiceCall, rest};
use lovebird_tests::network::{Fault, faulty_network};
use lovebird_tests::services::scripted::{COUNTING, Rules, State};
use tokio::time::{Instant, sleep, sleep_until};

const COST: Duration = Duration::from_millis(10);
const STORM: Duration = Duration::from_secs(12);
const TIMEOUT: Duration = Duration::from_secs(5);

/// The part of a storm after the timeouts of its first calls.
const STEADY: std::ops::Range<Duration> = Duration::from_secs(7)..STORM;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Session,
    ThroughFollower,
    OwnClients,
    ManyClients,
    Keys,
    WithoutSession,
}

struct Call<T> {
    began: Duration,
    ended: Duration,
    result: T,
}

/// Each command adds 1, and takes `COST` in the call `slow`.
fn costly(slow: ServiceCall) -> impl Fn(u64) -> HookedSum + Send + Sync + 'static {
    HookedSum::factory(move |_, call| {
        if call == slow {
            rest(COST);
        }
    })
}

async fn state_machine() -> Cluster<HookedSum> {
    Cluster::start_with(3, Config::default(), costly(ServiceCall::Apply(1))).await
}

/// Begins calls at `factor` times the rate of one in each `COST`, and waits for all of them.
async fn storm<F: Future<Output: Send> + Send + 'static>(
    factor: u32,
    call: impl Fn(usize) -> F,
) -> Vec<Call<F::Output>> {
    let start = Instant::now();
    let mut calls = Vec::new();
    while start.elapsed() < STORM {
        let began = start.elapsed();
        let future = call(calls.len());
        calls.push(tokio::spawn(async move {
            let result = future.await;
            Call { began, ended: start.elapsed(), result }
        }));
        sleep_until(start + COST * calls.len() as u32 / factor).await;
    }
    join_all(calls).await.into_iter().map(Result::unwrap).collect()
}

fn percent_served<T, E>(calls: &[Call<Result<T, E>>]) -> u128 {
    let served = calls.iter().filter(|call| call.result.is_ok() && STEADY.contains(&call.ended)).count();
    (COST * served as u32).as_millis() * 100 / (STEADY.end - STEADY.start).as_millis()
}

async fn check_storm<S>(cluster: Cluster<S>, way: Way, factor: u32)
where
    S: Service<Proposal = u64, Reply = u64, Query = (), Answer = u64>,
{
    let case = format!("{way:?} at {factor} times the capacity");
    let leader = cluster.leader().await;
    let term = cluster.node(leader).status().term;
    let client_at = |name: &str, node| cluster.client_at(name, &[node]);
    let clients: Vec<Client<S>> = match way {
        Way::Session | Way::Keys => vec![client_at("storm", leader)],
        Way::ThroughFollower => vec![client_at("storm", leader % 3 + 1)],
        Way::OwnClients => ALL.map(|node| cluster.node(node).client()).into(),
        Way::ManyClients => (0..40).map(|nth| client_at(&format!("storm {nth}"), nth % 3 + 1)).collect(),
        Way::WithoutSession => vec![client_at("storm", leader).without_session()],
    };
    let writes = storm(factor, |nth| {
        let client = clients[nth % clients.len()].with_timeout(TIMEOUT);
        async move {
            match way {
                Way::Keys => client.propose_once(&OnceKey::plain(nth.to_string()), 1).await,
                _ => client.propose(1).await,
            }
        }
    });
    let reader = client_at("reader", leader);
    let watch = async {
        for _ in 0..STORM.as_secs() {
            sleep(Duration::from_secs(1)).await;
            assert_eq!(cluster.node(leader).health(), Health::Ready, "{case}");
        }
        let asked = Instant::now();
        reader.query((), Read::Linearizable).await.unwrap();
        assert!(asked.elapsed() < Duration::from_secs(1), "{case}: a query took {:?}", asked.elapsed());
    };
    let afterwards = async {
        sleep(STORM + Duration::from_secs(2)).await;
        let asked = Instant::now();
        clients[0].propose(0).await.unwrap();
        asked.elapsed()
    };
    let (calls, (), afterwards) = tokio::join!(writes, watch, afterwards);

    let count = |is_counted: fn(&Result<Committed<u64>, ProposeError>) -> bool| {
        calls.iter().filter(|call| is_counted(&call.result)).count() as u64
    };
    let acknowledged = count(Result::is_ok);
    let unknown = count(|result| matches!(result, Err(ProposeError::Unknown { .. })));
    let applied = reader.query((), Read::Linearizable).await.unwrap().answer;
    let refused = calls.iter().filter(|call| call.result.is_err() && STEADY.contains(&call.began));
    let (at_once, late): (Vec<_>, Vec<_>) = refused.partition(|call| call.ended - call.began < COST);
    let percent = percent_served(&calls);
    println!(
        "{case}: {percent} % served, {acknowledged} of {applied} acknowledged, {} refused at once and {} later, then {afterwards:?}",
        at_once.len(),
        late.len()
    );
    assert!((acknowledged..=acknowledged + unknown).contains(&applied), "{case}: a refused command has run");
    assert!(percent >= 75, "{case}");
    assert!(acknowledged * 10 >= applied * 9, "{case}: the work was for callers who had left");
    assert!(at_once.len() >= late.len() * 4, "{case}");
    assert!(afterwards < COST * 50, "{case}");
    assert_eq!(cluster.node(leader).status().term, term, "{case}");
    if matches!(way, Way::Session | Way::ThroughFollower) {
        assert!(calls.iter().flat_map(|call| &call.result).map(|done| done.index).is_sorted(), "{case}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_group_serves_its_capacity_and_refuses_the_rest_whichever_way_it_comes() {
    use Way::*;
    for way in [Session, ThroughFollower, OwnClients, ManyClients, Keys, WithoutSession] {
        for factor in [2, 10] {
            check_storm(state_machine().await, way, factor).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_primary_serves_its_capacity_and_refuses_the_rest() {
    for (way, factor) in [(Way::Session, 10), (Way::OwnClients, 2)] {
        let make = costly(ServiceCall::Execute(1));
        let cluster = Cluster::start_with(3, Config::default(), move |node| Primary(make(node))).await;
        check_storm(cluster, way, factor).await;
    }
}

#[tokio::test(start_paused = true)]
async fn callers_who_can_all_be_served_in_time_are_never_refused() {
    let cluster = state_machine().await;
    let client = cluster.client_at("callers", &ALL).with_timeout(TIMEOUT);
    let caller = async |_| {
        for _ in 0..3 {
            client.propose(1).await.unwrap();
        }
    };
    join_all((0..300).map(caller)).await;
    let outcomes = client.with_timeout(TIMEOUT * 4).propose_all(&[1; 1000]).await.unwrap();
    assert!(outcomes.into_iter().map(|outcome| outcome.unwrap().reply).eq(901..=1900));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn distance_costs_little_capacity_and_a_burst_leaves_no_lasting_overload() {
    let mut cluster = Cluster::new(3, costly(ServiceCall::Apply(1))).with_config(Config::default());
    cluster.network = faulty_network(|_| Some(Fault::Delay(Duration::from_millis(40))));
    let cluster = cluster.started().await;
    let client = cluster.client_at("callers", &[cluster.leader().await]).with_timeout(TIMEOUT);
    client.propose(1).await.unwrap();
    let write = |nth: usize, is_offered: fn(usize) -> bool| {
        let client = client.clone();
        async move { client.propose(u64::from(is_offered(nth))).await }
    };

    let burst = client.propose_all(&[1; 150]);
    let (burst, calls) = tokio::join!(burst, storm(1, |nth| write(nth, |nth| nth % 10 < 6)));
    assert!(burst.unwrap().iter().all(Result::is_ok));
    for Call { began, ended, result } in &calls {
        assert!(result.is_ok(), "from {began:?} to {ended:?}: {result:?}");
    }
    let last = calls.last().unwrap();
    assert!(last.ended - last.began < Duration::from_millis(500));

    let percent = percent_served(&storm(10, |nth| write(nth, |_| true)).await);
    println!("at a distance: {percent} % served");
    assert!(percent >= 70, "{percent} % are served");
}

#[tokio::test(start_paused = true)]
async fn a_busy_group_does_no_work_for_callers_who_have_left() {
    let cluster = state_machine().await;
    let client = cluster.client_at("callers", &ALL).with_timeout(TIMEOUT * 4);
    client.propose(1).await.unwrap();
    tokio::time::timeout(Duration::from_secs(1), client.propose_all(&[1; 1000])).await.unwrap_err();
    // The commands of one second have run, and those that the leader had already taken.
    let applied = client.propose(0).await.unwrap().reply;
    assert!((80..250).contains(&applied), "{applied} commands have run");
}

#[tokio::test(start_paused = true)]
async fn a_leader_stays_ready_while_it_applies_a_long_batch() {
    let cluster = state_machine().await;
    let leader = cluster.leader().await;
    let client = cluster.client_at("callers", &ALL).without_session().with_timeout(TIMEOUT * 4);
    client.propose(1).await.unwrap();
    let watch = async {
        sleep(Duration::from_secs(4)).await;
        ALL.map(|node| cluster.node(node).health() == Health::Ready)
    };
    let (outcomes, ready) = tokio::join!(client.propose_all(&[1; 500]), watch);
    assert!(outcomes.unwrap().iter().all(Result::is_ok));
    assert_eq!(ready, ALL.map(|node| node == leader));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_replica_answers_its_capacity_of_queries() {
    fn query(_: &State, _: &Context, _: u64) -> Vec<u64> {
        rest(COST);
        Vec::new()
    }
    for factor in [2, 10] {
        let cluster = Cluster::start_with(1, Config::default(), Rules { query, ..COUNTING }.factory()).await;
        let client = cluster.node(1).client().with_timeout(TIMEOUT);
        let queries = storm(factor, |_| {
            let client = client.clone();
            async move { client.query(0, Read::Linearizable).await }
        });
        let afterwards = async {
            sleep(STORM + Duration::from_secs(2)).await;
            let asked = Instant::now();
            client.query(0, Read::Linearizable).await.unwrap();
            asked.elapsed()
        };
        let (calls, afterwards) = tokio::join!(queries, afterwards);
        let percent = percent_served(&calls);
        assert!(
            percent >= 90 && afterwards < COST * 10,
            "at {factor} times: {percent} %, then {afterwards:?}"
        );
    }
}
