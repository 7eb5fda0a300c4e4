use std::collections::BTreeMap;
use std::time::SystemTime;

use chrono::{DateTime, Utc};
use lovebird::{Context, Data, Snapshot, StateMachine};
use lovebird_tests::in_memory::Cluster;
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use super::seats::{Event, First, Reply, Show};

#[derive(Serialize, Deserialize)]
enum Deep<T> {
    Again(Vec<Deep<T>>),
    Pair(u8, String),
    OtherPair(Uuid, BTreeMap<DateTime<Utc>, (Uuid, Option<T>)>),
    Named { time: SystemTime, address: std::net::SocketAddr, result: Result<(), [u8; 32]> },
}

#[test]
fn the_search_names_an_unfit_type_wherever_it_is() {
    fn found<T: Data>() -> &'static str {
        Deep::<T>::unfit_part().unwrap_or("nothing")
    }
    let all = [
        found::<Value>(),
        found::<Decimal>(),
        found::<Event>(),
        found::<Reply>(),
        found::<Show<First>>(),
        found::<Uuid>(),
    ];
    for (found, expected) in
        all.into_iter().zip(["::Value", "::Decimal", "::Event", "::Reply", "::Show", "nothing"])
    {
        assert!(found.contains(expected), "{all:#?}");
    }
}

/// A service with bincode, whose state gets a decimal with the first command.
#[derive(Default)]
struct Prices(Vec<Decimal>);

impl StateMachine for Prices {
    type Command = Option<Value>;
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = Vec<Decimal>;

    fn apply(&mut self, _: &Context, _: Option<Value>) {
        self.0.push(Decimal::ONE);
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _version: u32) -> Vec<Decimal> {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, prices: Vec<Decimal>) {
        self.0 = prices;
    }
}

#[tokio::test(start_paused = true)]
async fn an_unfit_command_is_named_and_is_not_the_fault_of_the_caller() {
    let cluster = Cluster::start(1, Prices::default).await;
    let error = cluster.client().propose(Some(json!(1))).await.unwrap_err();
    assert!(
        ["serde_json::value::Value", "Encoding::SelfDescribing"]
            .iter()
            .all(|part| error.to_string().contains(part)),
        "{error}"
    );
    assert_eq!(error.http_status(), 500);
}

#[tokio::test(start_paused = true)]
#[should_panic = "Decimal`, which needs a self-describing format: add `const ENCODING"]
async fn an_unfit_state_fails_the_first_comparison() {
    let cluster = Cluster::start(1, Prices::default).await;
    cluster.client().propose(None).await.unwrap();
    cluster.assert_equal_states().await;
}
