//! The time that a query of a past state sees, if the log no longer has the record of that state.

use std::time::{Duration, UNIX_EPOCH};

use lovebird::{Context, QueryError, Read};
use lovebird_tests::in_memory::{Cluster, restart_all, until};
use lovebird_tests::services::scripted::{COUNTING, Rules, TOO_NEW};

use super::service::keeping;

const WITH_TIME: u64 = 1;
const WITHOUT_TIME: u64 = 0;

/// A command replies with its time. A query says whether it wants the time.
const CLOCK: Rules = Rules {
    apply: |_, context, _| time_ns(context),
    query: |_, context, query| Vec::from_iter((query == WITH_TIME).then(|| time_ns(context))),
    ..COUNTING
};

fn time_ns(context: &Context) -> u64 {
    context.time().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64
}

#[tokio::test(start_paused = true)]
async fn the_last_purged_record_shows_its_own_time_or_none() {
    let mut cluster = Cluster::start_with(1, keeping(None), CLOCK.factory()).await;
    let time = cluster.client().propose(1).await.unwrap().reply;
    // Another client opens its session, which is an entry with a later time. Its command is refused.
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster.client_at("late", &[1]).propose(TOO_NEW).await.unwrap_err();
    assert!(cluster.client().query(WITH_TIME, Read::Stale).await.unwrap().answer[0] > time);
    cluster.operator().take_snapshot().await.unwrap();
    until("the record is purged", || (cluster.node(1).status().first > 1).then_some(())).await;
    assert_eq!(cluster.client().query(WITH_TIME, Read::AsOf(1)).await.unwrap().answer, [time]);

    restart_all(&mut cluster).await;
    let error = cluster.client().query(WITH_TIME, Read::AsOf(1)).await.unwrap_err();
    assert!(matches!(error, QueryError::NotKept { index: 1, first: 2, .. }), "{error:?}");
    assert_eq!(cluster.client().query(WITHOUT_TIME, Read::AsOf(1)).await.unwrap().answer, [0; 0]);
}
