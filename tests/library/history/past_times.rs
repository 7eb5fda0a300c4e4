//! The time that a query of a past state sees, if the log no longer has the record of that state.

use std::time::{Duration, SystemTime};

use lovebird::{Context, QueryError, Read, StateMachine};
use lovebird_tests::in_memory::{Cluster, restart_all, until};

use super::service::keeping;

/// A command is the version that it needs, and replies with its time. A query says whether it wants the time.
struct Clock;

impl StateMachine for Clock {
    type Command = u32;
    type Reply = SystemTime;
    type Query = bool;
    type Answer = Option<SystemTime>;
    type Snapshot = ();

    fn version_needed(version: &u32) -> u32 {
        *version
    }

    fn apply(&mut self, context: &Context, _: u32) -> SystemTime {
        context.time()
    }

    fn query(&self, context: &Context, wants_time: bool) -> Option<SystemTime> {
        wants_time.then(|| context.time())
    }

    fn snapshot(&self, _: u32) {}

    fn restore(&mut self, _: u32, (): ()) {}
}

#[tokio::test(start_paused = true)]
async fn the_last_purged_record_shows_its_own_time_or_none() {
    let mut cluster = Cluster::start_with(1, keeping(None), |_| Clock).await;
    let time = cluster.client().propose(1).await.unwrap().reply;
    // Another client opens its session, which is an entry with a later time. Its command is refused.
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster.client_at("late", &[1]).propose(2).await.unwrap_err();
    assert!(cluster.client().query(true, Read::Stale).await.unwrap().answer > Some(time));
    cluster.operator().take_snapshot().await.unwrap();
    until("the record is purged", || (cluster.node(1).status().first > 1).then_some(())).await;
    assert_eq!(cluster.client().query(true, Read::AsOf(1)).await.unwrap().answer, Some(time));

    restart_all(&mut cluster).await;
    let error = cluster.client().query(true, Read::AsOf(1)).await.unwrap_err();
    assert!(matches!(error, QueryError::NotKept { index: 1, first: 2, .. }), "{error:?}");
    assert_eq!(cluster.client().query(false, Read::AsOf(1)).await.unwrap().answer, None);
}
