//! A build whose variants have changed their places or their types meets the data of an earlier one.

use std::marker::PhantomData;
use std::path::Path;

use lovebird::{Context, Data, NodeBuilder, Read, StartError, StateMachine};
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{LONG, Sum};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Old {
    Add(i64),
    Subtract(i64),
}

#[derive(Serialize, Deserialize)]
enum Swapped {
    Subtract(i64),
    Add(i64),
}

trait Change: Data {
    fn amount(self) -> i64;
}

impl Change for Old {
    fn amount(self) -> i64 {
        match self {
            Old::Add(number) => number,
            Old::Subtract(number) => -number,
        }
    }
}

impl Change for Swapped {
    fn amount(self) -> i64 {
        match self {
            Swapped::Add(number) => number,
            Swapped::Subtract(number) => -number,
        }
    }
}

impl Change for u32 {
    fn amount(self) -> i64 {
        self.into()
    }
}

impl Change for i32 {
    fn amount(self) -> i64 {
        self.into()
    }
}

impl Change for i64 {
    fn amount(self) -> i64 {
        self
    }
}

struct Counter<C>(i64, PhantomData<fn(C)>);

impl<C: Change> StateMachine for Counter<C> {
    type Command = C;
    type Reply = ();
    type Query = ();
    type Answer = i64;
    type Snapshot = i64;

    fn apply(&mut self, _: &Context, command: C) {
        self.0 += command.amount();
    }

    fn query(&self, _: &Context, (): ()) -> i64 {
        self.0
    }

    fn snapshot(&self, _: u32) -> i64 {
        self.0
    }

    fn restore(&mut self, _: u32, sum: i64) {
        self.0 = sum;
    }
}

fn placed<S: lovebird::Service>(builder: NodeBuilder<S>, data: &Path) -> NodeBuilder<S> {
    let address = free_address();
    builder.cluster("types").id(1).member(1, &address).listen(address).data_dir(data)
}

fn counter<C: Change>(data: &Path) -> NodeBuilder<Counter<C>> {
    placed(NodeBuilder::new(|| Counter(0, PhantomData)), data)
}

async fn sum_after<C: Change>(builder: NodeBuilder<Counter<C>>, commands: Vec<C>) -> Result<i64, StartError> {
    let node = builder.start().await?;
    let client = node.client().with_timeout(LONG);
    client.propose_all(&commands).await.unwrap();
    let sum = client.query((), Read::Linearizable).await.unwrap().answer;
    node.shutdown().await;
    Ok(sum)
}

#[tokio::test]
async fn swapped_variants_are_refused_and_the_old_build_starts_again() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let refusal = async || sum_after(counter::<Swapped>(data), vec![]).await.unwrap_err();
    let old = async |commands| sum_after(counter::<Old>(data), commands).await.unwrap();
    assert_eq!(old(vec![Old::Add(5)]).await, 5);

    let text = refusal().await.to_string();
    assert!(
        text.contains("in the commands, `Subtract` has moved from position 2 to 1, and `Add` has moved"),
        "{text}"
    );
    // A program that takes the risk only warns. The node goes on remembering the old order.
    assert_eq!(sum_after(counter::<Swapped>(data).risk_misreading_data(), vec![]).await.unwrap(), -5);
    assert_eq!(refusal().await.to_string(), text);
    assert_eq!(old(vec![]).await, 5);

    // A damaged record costs one check.
    let record = text.rsplit_once("delete ").unwrap().1;
    std::fs::write(record, "damaged").unwrap();
    assert_eq!(old(vec![]).await, 5);
    assert_eq!(refusal().await.to_string(), text);

    std::fs::remove_file(record).unwrap();
    assert_eq!(sum_after(counter::<Swapped>(data), vec![]).await.unwrap(), -5);
}

#[tokio::test]
async fn the_types_of_shards_are_checked_too() {
    let folder = tempfile::tempdir().unwrap();
    let first = || placed(NodeBuilder::new(Sum::default), folder.path());
    let old = first().groups("counters", 2, |_| Counter::<Old>(0, PhantomData));
    old.start().await.unwrap().shutdown().await;
    let swapped = first().groups("counters", 2, |_| Counter::<Swapped>(0, PhantomData));
    let text = swapped.start().await.unwrap_err().to_string();
    assert!(text.contains("in the commands of `counters`, `Subtract` has moved"), "{text}");
}

#[tokio::test]
async fn a_type_that_would_misread_stored_commands_is_refused_and_a_wider_one_starts() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    assert_eq!(sum_after(counter::<i32>(data), vec![5]).await.unwrap(), 5);
    let text = sum_after(counter::<u32>(data), vec![]).await.unwrap_err().to_string();
    assert!(text.contains("in the commands, the value has changed from i32 to u32"), "{text}");
    assert_eq!(sum_after(counter::<i64>(data), vec![]).await.unwrap(), 5);
    assert_eq!(sum_after(counter::<i32>(data), vec![]).await.unwrap(), 5);
}
