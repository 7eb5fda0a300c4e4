use std::time::{Duration, SystemTime};

use lovebird::clients::Key;
use lovebird::feeds::events;
use lovebird::services::NoService;
use lovebird::{Context, Data, OnceKey, Primary, ProposeError, Read, Service};
use lovebird_tests::in_memory::{Cluster, restart_all};
use serde_json::{Value, from_value, json};
use uuid::Uuid;

use super::seats::*;

const SHOW: Uuid = Uuid::max();

pub(crate) fn metadata() -> Value {
    json!({ "z": [null, -1, 0.1, u64::MAX, { "é": {} }], "a": true })
}

pub(crate) fn create<C: Data>(metadata: Value) -> C {
    from_value(json!({ "type": "create", "show": SHOW, "price": "12.50", "metadata": metadata })).unwrap()
}

pub(crate) fn hold<More>(seat: u32) -> Command<More> {
    Command::Hold { show: SHOW, seats: [seat].into(), hold_ms: 3_600_000 }
}

pub(crate) const QUERY: Query = Query::Show { show: SHOW };

async fn work_everywhere<S: Service<Proposal = Command<First>, Query = Query> + Default>() {
    let mut cluster = Cluster::new(3, |_| NoService::default())
        .with_groups("seats", 2, |_| S::default())
        .with_groups("copies", 1, |_| S::default())
        .with_feed(|_| {
            events::<S, Event>("seats").link::<S, _>("link", "copies", |event| [create(json!(event))])
        })
        .started()
        .await;
    let client = cluster.groups::<S>("seats").await.for_key(SHOW.as_bytes());
    client.attempt(create(metadata())).unwrap().outcome().await.unwrap();
    let held = client.without_session().propose_all(&[hold(7)]).await.unwrap().remove(0).unwrap();
    assert_eq!(json!(held.reply)["total"], "12.50");
    cluster.advance_time(Duration::from_hours(2)).await;

    let expired = Event::Expired { show: SHOW, seat: 7 };
    let mut outputs = client.outputs::<Event>(2);
    assert_eq!(json!(outputs.next().await.unwrap().command), json!(hold::<First>(7)));
    assert_eq!(json!(outputs.next().await.unwrap().events), json!([expired]));
    let past = client.query(QUERY, Read::AsOf(2)).await.unwrap().answer;
    assert_eq!(json!(past)["held"]["7"], json!(held.reply)["until"]);
    cluster.feeds_delivered().await;

    // This takes snapshots, from which the nodes then start.
    cluster.assert_equal_states().await;
    restart_all(&mut cluster).await;
    for (name, expected) in [("seats", metadata()), ("copies", json!(expired))] {
        let show = cluster.groups::<S>(name).await.query(QUERY, Read::Linearizable).await.unwrap().answer;
        assert_eq!(json!(show), json!({ "price": "12.50", "metadata": expected, "held": {} }));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn everyday_types_work_in_logs_events_links_replays_and_snapshots() {
    work_everywhere::<Seats<First>>().await;
    work_everywhere::<Primary<Seats<First>>>().await;
}

#[test]
fn a_unit_test_can_take_tagged_events() {
    let (context, event) =
        (Context::for_test(1, SystemTime::UNIX_EPOCH), Event::Expired { show: SHOW, seat: 1 });
    context.emit(&event);
    assert_eq!(context.take_events::<Event>().unwrap(), [event]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_lazy_client_outlasts_a_late_start_and_takes_keys() {
    let mut cluster =
        Cluster::new(3, |_| NoService::default()).with_groups("seats", 2, |_| Seats::<First>::default());
    cluster.restart(1).await;
    let seats = cluster.node(1).lazy_groups::<Seats<First>>("seats").with_timeout(Duration::from_secs(20));
    assert!(seats.propose(hold(1)).await.err().unwrap().is_retryable());
    tokio::time::sleep(Duration::from_secs(40)).await;
    cluster.restart(2).await;
    cluster.restart(3).await;

    let once = |request| OnceKey::plain("k").for_request(request);
    for _ in 0..2 {
        assert_eq!(
            seats.propose_as(&Key { name: "a".to_owned(), number: 1 }, hold(1)).await.unwrap().index,
            1
        );
        assert_eq!(seats.propose_once(&once("first"), hold(2)).await.unwrap().index, 2);
        let other = seats.propose_once(&once("second"), hold(3)).await.err();
        assert!(matches!(other, Some(ProposeError::KeyReused)), "{other:?}");
    }
    // A program may begin to bind its keys while they are in use.
    let unbound = |text| OnceKey::plain(text).unbound();
    for (key, index) in
        [(unbound("k"), 2), (unbound("old"), 3), (OnceKey::plain("old").for_request("any"), 3)]
    {
        assert_eq!(seats.propose_once(&key, hold(4)).await.unwrap().index, index);
    }
    assert_eq!(seats.query(QUERY, Read::Linearizable).await.unwrap().index, 3);
}
