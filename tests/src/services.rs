//! Services and functions for tests whose nodes run in the test's own process. They work with simulated and with real networks.

use std::time::Duration;

use lovebird::{Context, StateMachine};

/// Timeout for everything in these tests. Nothing should take this long.
pub const LONG: Duration = Duration::from_secs(60);

/// A state machine that adds numbers.
#[derive(Default)]
pub struct Sum(u64);

impl StateMachine for Sum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.0 += add;
        self.0
    }

    fn query(&self, _: &Context, _: ()) -> u64 {
        self.0
    }

    fn snapshot(&self) -> u64 {
        self.0
    }

    fn restore(&mut self, snapshot: u64) {
        self.0 = snapshot;
    }
}

/// A list of all applied numbers. The list shows the order of the numbers, and whether a number was applied more than once.
#[derive(Default)]
pub struct List(Vec<u64>);

impl StateMachine for List {
    type Command = u64;
    type Reply = usize;
    type Query = ();
    type Answer = Vec<u64>;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, _: &Context, number: u64) -> usize {
        self.0.push(number);
        self.0.len()
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u64> {
        self.0.clone()
    }

    fn snapshot(&self) -> Vec<u64> {
        self.0.clone()
    }

    fn restore(&mut self, list: Vec<u64>) {
        self.0 = list;
    }
}

/// A state machine that adds numbers. It calls a function of the test before each command or query.
pub struct HookedSum {
    sum: u64,
    before_apply: Box<dyn Fn(u64) + Send>,
    before_query: Box<dyn Fn() + Send>,
}

impl HookedSum {
    /// Calls `hook` with each number before it is added.
    pub fn on_apply(hook: impl Fn(u64) + Send + 'static) -> Self {
        HookedSum { sum: 0, before_apply: Box::new(hook), before_query: Box::new(|| ()) }
    }

    /// Calls `hook` before each query is answered.
    pub fn on_query(hook: impl Fn() + Send + 'static) -> Self {
        HookedSum { sum: 0, before_apply: Box::new(|_| ()), before_query: Box::new(hook) }
    }
}

impl StateMachine for HookedSum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        (self.before_apply)(add);
        self.sum += add;
        self.sum
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        (self.before_query)();
        self.sum
    }

    fn snapshot(&self) -> u64 {
        self.sum
    }

    fn restore(&mut self, sum: u64) {
        self.sum = sum;
    }
}

/// Waits until `condition` returns a value, and returns this value.
pub async fn until<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let waiting = async {
        loop {
            if let Some(found) = condition() {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(LONG, waiting).await.unwrap_or_else(|_| panic!("waited in vain until {what}"))
}
