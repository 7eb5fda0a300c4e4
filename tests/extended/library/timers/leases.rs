//! Leases through elections and outages.

use std::time::Duration;

use lovebird::{Context, Read};
use lovebird_tests::in_memory::{ALL, Cluster, quick};
use lovebird_tests::services::scripted::{COUNTING, Rules, State};
use tokio::time::sleep;

use super::desk::{Command, Desk, Form, HOUR};

in_all_forms!(a_dead_holder_loses_its_lease_among_elections, a_holder_can_renew_after_an_outage);

const LEASE: Duration = Duration::from_secs(2);

async fn a_dead_holder_loses_its_lease_among_elections<S: Form>(desk: Desk<S>) {
    let dead = desk.send(Command::Lease(1, LEASE)).await.unwrap();
    let alive = desk.send(Command::Lease(2, LEASE)).await.unwrap();
    assert_eq!(desk.send(Command::Lease(1, LEASE)).await, None);
    let mut is_held = Vec::new();
    for _ in 0..8 {
        let next = desk.cluster.others(desk.cluster.leader().await)[0];
        desk.cluster.make_leader(next).await;
        sleep(Duration::from_millis(800)).await;
        assert_eq!(desk.send(Command::Renew(2, alive)).await, Some(0));
        is_held.push(desk.ask(1).await.token == Some(dead));
    }
    // The lease and its one grace take four seconds.
    assert!(is_held[2] && !is_held[5..].contains(&true), "{is_held:?}");
    assert_eq!(desk.send(Command::Renew(1, dead)).await, None);
    assert!(desk.send(Command::Lease(1, LEASE)).await.unwrap() > alive);
    assert_eq!(desk.send(Command::Renew(1, dead)).await, None);

    desk.cluster.advance_time(HOUR * 24).await;
    assert_eq!(desk.fired().await, [1, 2, 1]);
}

async fn a_holder_can_renew_after_an_outage<S: Form>(mut desk: Desk<S>) {
    let token = desk.send(Command::Lease(1, LEASE)).await.unwrap();
    // Each renewal earns another grace.
    for _ in 0..2 {
        desk.cluster.kill_all().await;
        sleep(LEASE * 10).await;
        for id in ALL {
            desk.cluster.restart(id).await;
        }
        assert_eq!(desk.send(Command::Lease(1, LEASE)).await, None);
        assert_eq!(desk.send(Command::Renew(1, token)).await, Some(0));
    }
    desk.cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
async fn advance_time_looks_like_no_outage_to_a_lease_of_the_service_itself() {
    let apply = |state: &mut State, context: &Context, _| {
        state.timer = Some(context.time() + Duration::from_secs(30));
        0
    };
    let wake = |state: &mut State, context: &Context| {
        let is_late = state.timer.is_some_and(|due| context.time() > due + Duration::from_secs(1));
        state.timer = is_late.then(|| context.time() + Duration::from_secs(5));
    };
    let rules = Rules { apply, wake, query: |state, _, _| vec![state.timer.is_some().into()], ..COUNTING };
    let cluster = Cluster::start_with(3, quick(), rules.factory()).await;
    cluster.client().propose(1).await.unwrap();
    cluster.advance_time(HOUR * 24).await;
    assert_eq!(cluster.client().query(0, Read::Linearizable).await.unwrap().answer, [0]);
}

#[tokio::test(start_paused = true)]
async fn advance_time_ends_more_leases_than_it_has_steps() {
    let desk = Desk::of(super::desk::start::<super::desk::InMemory>(quick()).await);
    let leases = Vec::from_iter((100..400).map(|key| Command::Lease(key, Duration::from_secs(key.into()))));
    desk.client.propose_all(&leases).await.unwrap();
    desk.cluster.advance_time(HOUR).await;
    assert_eq!(desk.fired().await.len(), leases.len());
}
