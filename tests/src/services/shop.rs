//! The service and the sink that the tests of feeds share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::in_memory::{Cluster, LONG};
use lovebird::feeds::{
    Batch, Cursor, DeadLetter, Feed, FeedOperator, GroupProgress, Sink, SinkError, Source, SourceId, events,
};
use lovebird::subscriptions::Event;
use lovebird::topics::{Retention, Topic};
use lovebird::{Context, GroupClient, Keyed, Operator, PrimaryBackup, Read, Service, StateMachine};
use serde::{Deserialize, Serialize};

/// Keeps the numbers that it has sold, and emits each of them.
#[derive(Clone, Default)]
pub struct Shop(Vec<u64>);

impl Shop {
    /// A factory for `Cluster`, like [`Sum::for_node`](crate::in_memory::Sum::for_node).
    pub fn for_node(_node: u64) -> Shop {
        Shop::default()
    }

    /// The same for further groups.
    pub fn for_group(_group: &lovebird::shards::Group) -> Shop {
        Shop::default()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sell {
    pub key: String,
    pub numbers: Vec<u64>,
    pub padding: String,
}

pub fn sell(numbers: impl IntoIterator<Item = u64>) -> Sell {
    let numbers = Vec::from_iter(numbers);
    Sell { key: format!("{:?}", numbers.first()), numbers, padding: String::new() }
}

impl Keyed for Sell {
    fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }
}

impl StateMachine for Shop {
    type Command = Sell;
    type Reply = ();
    type Query = ();
    type Answer = Vec<u64>;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, context: &Context, command: Sell) {
        command.numbers.iter().for_each(|number| context.emit(number));
        self.0.extend(command.numbers);
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u64> {
        self.0.clone()
    }

    fn snapshot(&self, _: u32) -> Vec<u64> {
        self.0.clone()
    }

    fn restore(&mut self, _: u32, numbers: Vec<u64>) {
        self.0 = numbers;
    }

    /// Each number must have been sold alone.
    fn retain_keys(&mut self, keys: &lovebird::reshape::OwnedKeys) -> lovebird::store::Result<()> {
        self.0.retain(|number| keys.contains(sell([*number]).key));
        Ok(())
    }
}

impl PrimaryBackup for Shop {
    type Request = Sell;

    fn execute(&self, _: &Context, request: Sell) -> Sell {
        request
    }
}

/// The shop in either model.
pub trait AnyShop:
    Service<Proposal = Sell, Command = Sell, Query = (), Answer = Vec<u64>, Snapshot = Vec<u64>> + Default
{
}

impl AnyShop for Shop {}
impl AnyShop for lovebird::Primary<Shop> {}

pub fn sales(name: &str) -> Source<Shop, u64> {
    events(name)
}

/// The numbers of each group.
pub type Numbers = BTreeMap<u32, Vec<u64>>;

pub async fn numbers_in<S: AnyShop>(groups: &GroupClient<S>) -> Numbers {
    let mut numbers = Numbers::new();
    for group in 0..groups.count() {
        numbers.insert(group, groups.group(group).query((), Read::Linearizable).await.unwrap().answer);
    }
    numbers.retain(|_, numbers| !numbers.is_empty());
    numbers
}

/// Checks that the target of a link has each number once, and in the order of its source group.
pub fn assert_linked(source: &Numbers, target: &Numbers) {
    let sorted = |numbers: &Numbers| {
        let mut all: Vec<u64> = numbers.values().flatten().copied().collect();
        all.sort_unstable();
        all
    };
    assert_eq!(sorted(source), sorted(target));
    let places: BTreeMap<u64, (u32, usize)> = source
        .iter()
        .flat_map(|(group, numbers)| numbers.iter().enumerate().map(|(at, number)| (*number, (*group, at))))
        .collect();
    for numbers in target.values() {
        let mut last = BTreeMap::new();
        for (group, at) in numbers.iter().map(|number| places[number]) {
            assert!(last.insert(group, at) < Some(at), "group {group} arrives out of order");
        }
    }
}

/// What is left of deliveries at least once, without the repeats.
pub fn first_deliveries(mut numbers: Numbers) -> Numbers {
    for numbers in numbers.values_mut() {
        let mut seen = std::collections::BTreeSet::new();
        numbers.retain(|number| seen.insert(*number));
    }
    numbers
}

type Hook = Box<dyn FnMut(&[u64]) -> Result<(), SinkError> + Send>;

/// A sink that keeps everything. Its hooks can fail before and after the commit.
#[derive(Default)]
pub struct Ledger(Mutex<Stored>);

#[derive(Default)]
pub struct Stored {
    pub cursors: BTreeMap<SourceId, Cursor>,
    pub numbers: Numbers,
    pub calls: u64,
    pub before: Option<Hook>,
    pub after: Option<Hook>,
}

impl Ledger {
    pub fn new() -> Arc<Ledger> {
        Arc::default()
    }

    pub fn stored(&self) -> std::sync::MutexGuard<'_, Stored> {
        self.0.lock().unwrap()
    }

    pub fn numbers(&self) -> Numbers {
        self.stored().numbers.clone()
    }

    /// The numbers of group 0.
    pub fn first(&self) -> Vec<u64> {
        self.numbers().remove(&0).unwrap_or_default()
    }

    pub fn refuse(&self, is_bad: impl Fn(u64) -> bool + Send + 'static) {
        let hook = move |numbers: &[u64]| {
            if numbers.iter().any(|number| is_bad(*number)) { Err("no such customer".into()) } else { Ok(()) }
        };
        self.stored().before = Some(Box::new(hook));
    }

    /// A feed that delivers here at least once.
    pub fn at_least_once<S: Service>(self: &Arc<Self>, name: &str, source: Source<S, u64>) -> Feed {
        let ledger = self.clone();
        source.at_least_once(name, move |id, number| {
            let mut stored = ledger.stored();
            let result = stored.before.as_mut().map_or(Ok(()), |hook| hook(&[number]));
            std::future::ready(result.map(|()| stored.numbers.entry(id.group()).or_default().push(number)))
        })
    }
}

impl Sink<u64> for Ledger {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        let mut stored = self.stored();
        stored.calls += 1;
        Ok(stored.cursors.get(source).copied())
    }

    async fn deliver(&self, batch: Batch<u64>) -> Result<(), SinkError> {
        let (mut stored, numbers) =
            (self.stored(), Vec::from_iter(batch.items.iter().map(|(_, number)| *number)));
        stored.calls += 1;
        stored.before.as_mut().map_or(Ok(()), |hook| hook(&numbers))?;
        batch.follows(stored.cursors.get(&batch.source).copied())?;
        stored.numbers.entry(batch.source.group()).or_default().extend(&numbers);
        stored.cursors.insert(batch.source, batch.cursor);
        stored.after.as_mut().map_or(Ok(()), |hook| hook(&numbers))
    }
}

/// Waits until a feed's status in one group meets a condition.
pub async fn until_feed(
    operator: &Operator,
    feed: &str,
    group: u32,
    condition: impl Fn(&GroupProgress) -> bool,
) -> GroupProgress {
    let mut last = None;
    let waiting = async {
        loop {
            let feeds = FeedOperator::new(operator).status().await.unwrap();
            last = feeds
                .into_iter()
                .filter(|status| status.name == feed)
                .flat_map(|status| status.groups)
                .find(|at| at.group == group);
            if let Some(progress) = last.clone().filter(&condition) {
                return progress;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LONG, waiting)
        .await
        .unwrap_or_else(|_| panic!("timed out, waiting for {feed}: {last:?}"))
}

/// One node with these feeds, and with the topic `refused` for their dead letters.
pub fn shop_with(feeds: &[Feed]) -> Cluster<Shop> {
    let cluster = Cluster::new(1, |_| Shop::default()).with_topic::<DeadLetter<u64>>(
        "refused",
        1,
        Retention::forever(),
    );
    feeds.iter().cloned().fold(cluster, |cluster, feed| cluster.with_feed(move |_| feed.clone()))
}

/// The dead letters in the topic `refused`.
pub async fn letters(cluster: &Cluster<Shop>) -> Vec<DeadLetter<u64>> {
    let topic = cluster.groups::<Topic<DeadLetter<u64>>>("refused").await.group(0);
    let mut subscription = topic.subscribe(1);
    let mut letters = Vec::new();
    for _ in 0..topic.query((), Read::Linearizable).await.unwrap().answer {
        let Event::Record(record) = subscription.next().await.unwrap() else {
            panic!("a topic has no state")
        };
        letters.push(record.command);
    }
    letters
}
