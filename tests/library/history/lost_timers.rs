//! A replica whose snapshot has lost a timer parks at its wake, and can be repaired.

use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use lovebird::settings::Config;
use lovebird::status::Health;
use lovebird::{Context, FailedRecords, Read, StateMachine};
use lovebird_tests::in_memory::{Cluster, operator, until};

use super::audit::{options, wait_for_alarm};
use super::service::alarms;

/// Counts its rings. A command sets the timer, which the snapshot leaves out.
#[derive(Default)]
struct Bell {
    rings: u64,
    due: Option<SystemTime>,
}

const DELAY: Duration = Duration::from_secs(600);

impl StateMachine for Bell {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, context: &Context, (): ()) {
        self.due = Some(context.time() + DELAY);
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.due
    }

    fn wake(&mut self, _: &Context) {
        *self = Bell { rings: self.rings + 1, due: None };
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.rings
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.rings
    }

    fn restore(&mut self, _version: u32, rings: u64) {
        *self = Bell { rings, due: None };
    }
}

async fn start(config: Config) -> Cluster<Bell> {
    let cluster = Cluster::start_with(3, config, |_| Bell::default()).await;
    cluster.make_leader(1).await;
    cluster
}

/// Sets the timer, restarts these followers from snapshots that lack it, and lets it fire.
async fn ring_after_restarts_of(cluster: &mut Cluster<Bell>, followers: &[u64]) {
    let index = cluster.client_at("writer", &[1]).propose(()).await.unwrap().index;
    cluster.applied(index).await;
    for node in followers {
        operator(cluster, &[*node]).take_snapshot().await.unwrap();
        cluster.shut_down(*node).await;
        cluster.restart(*node).await;
        until("the node is ready", || (cluster.node(*node).health() == Health::Ready).then_some(())).await;
    }
    cluster.make_leader(1).await;
    cluster.advance_time(DELAY).await;
    until("the timer fires", || (cluster.node(1).status().applied > index).then_some(())).await;
}

async fn rings(cluster: &Cluster<Bell>, node: u64, read: Read) -> Option<u64> {
    let client = cluster.client_at("reader", &[node]).with_timeout(Duration::from_secs(10));
    client.query((), read).await.ok().map(|answered| answered.answer)
}

/// Also leaves the node the time for a repair of its own.
async fn assert_stays_parked(cluster: &Cluster<Bell>, node: u64) {
    wait_for_alarm(cluster, node, |text| text.contains("is a wake, but no timer is due here")).await;
    assert_eq!(rings(cluster, node, Read::Stale).await, None);
    assert_eq!(cluster.node(node).health(), Health::Stopped);
    assert!(cluster.node(node).stopped().now_or_never().is_none());
    let advice = alarms(cluster, node).await;
    assert!(
        advice.contains("`snapshot`") && advice.contains(&format!("`lovebird repair {node}`")),
        "{advice}"
    );
}

async fn repair(cluster: &Cluster<Bell>, node: u64) {
    cluster.operator().repair(&cluster.network.transport("operator"), node).await.unwrap();
    assert!(!alarms(cluster, node).await.contains("no timer"));
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_the_timer_stays_up_through_restarts_until_an_operator_repairs_it() {
    for failed_records in [None, Some(FailedRecords::skip())] {
        let mut cluster = start(Config { repairs: false, failed_records, ..options() }).await;
        ring_after_restarts_of(&mut cluster, &[3]).await;
        assert_stays_parked(&cluster, 3).await;
        cluster.shut_down(3).await;
        cluster.restart(3).await;
        assert_stays_parked(&cluster, 3).await;
        assert!(cluster.operator().resume(&cluster.network.transport("operator"), 3).await.is_err());

        repair(&cluster, 3).await;
        assert_eq!(rings(&cluster, 3, Read::Linearizable).await, Some(1));
        cluster.kill(3).await;
        cluster.restart(3).await;
        assert_eq!(rings(&cluster, 3, Read::Linearizable).await, Some(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_copies_the_state_of_a_majority_by_itself_but_not_twice_in_an_hour() {
    let mut cluster = start(options()).await;
    ring_after_restarts_of(&mut cluster, &[3]).await;
    until("node 3 has passed the wake", || (cluster.node(3).status().applied == 2).then_some(())).await;
    assert_eq!(rings(&cluster, 3, Read::Linearizable).await, Some(1));

    // The snapshot of a repair loses the next timer, too.
    cluster.client().propose(()).await.unwrap();
    cluster.applied(3).await;
    repair(&cluster, 3).await;
    cluster.advance_time(DELAY).await;
    assert_stays_parked(&cluster, 3).await;
    assert_eq!(rings(&cluster, 1, Read::Linearizable).await, Some(2));
}

#[tokio::test(start_paused = true)]
async fn no_node_copies_the_state_of_a_minority_by_itself() {
    let mut cluster = start(options()).await;
    ring_after_restarts_of(&mut cluster, &[2, 3]).await;
    assert_stays_parked(&cluster, 2).await;
    assert_stays_parked(&cluster, 3).await;
    // Both still store the log, so the leader can commit.
    cluster.client_at("writer", &[1]).propose(()).await.unwrap();

    repair(&cluster, 2).await;
    for node in [2, 3] {
        assert_eq!(rings(&cluster, node, Read::Linearizable).await, Some(1));
    }
}
