//! A state whose methods `read`, `write` and `apply` use the same lock. In this test, the lock protects a global table of names, and the
//! state refers to names in this table.

use std::collections::BTreeMap;
use std::sync::Mutex;

use lovebird::{Context, Options, StateMachine};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use lovebird_tests::in_memory::{Cluster, quick, until};

#[derive(Default)]
struct Table {
    numbers: BTreeMap<String, usize>,
    texts: Vec<String>,
}

static TABLE: Mutex<Option<Table>> = Mutex::new(None);

/// A name, stored as the position of its text in the global table.
#[derive(Clone, Copy)]
struct Name(usize);

impl Name {
    fn of(text: String) -> Name {
        let mut table = TABLE.lock().unwrap();
        let table = table.get_or_insert_default();
        let next = table.texts.len();
        let number = *table.numbers.entry(text.clone()).or_insert(next);
        if number == next {
            table.texts.push(text);
        }
        Name(number)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        TABLE.lock().unwrap().as_ref().unwrap().texts[self.0].serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Name::of)
    }
}

struct Names(Vec<Name>);

impl StateMachine for Names {
    type Command = String;
    type Reply = usize;
    type Query = ();
    type Answer = usize;
    type Snapshot = Vec<Name>;

    fn apply(&mut self, _: &Context, name: String) -> usize {
        self.0.push(Name::of(name));
        self.0.len()
    }

    fn query(&self, _: &Context, (): ()) -> usize {
        self.0.len()
    }

    fn snapshot(&self, _version: u32) -> Vec<Name> {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, names: Vec<Name>) {
        self.0 = names;
    }
}

/// The state has 50 MB. This is far more than all the buffers between the state and the disk can hold.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn snapshot_of_a_large_state_with_a_lock_is_written_and_the_node_goes_on() {
    let options = Options { snapshot_records: 100, ..quick() };
    let make = |_| Names((0..50_000).map(|n| Name::of(format!("{n:05}{}", "0".repeat(995)))).collect());
    let mut cluster = Cluster::start_with(1, options, make).await;
    let client = cluster.client_at("client", &[1]);
    for n in 0..120 {
        client.propose(format!("name {n}")).await.unwrap();
    }
    until("a snapshot is written", || (cluster.node(1).status().snapshot > 0).then_some(())).await;
    client.propose("the last".to_owned()).await.unwrap();
    cluster.kill_all().await;
}
