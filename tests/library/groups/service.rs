//! A service with keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lovebird::shards::Group;
use lovebird::{Context, Keyed, StateMachine};
use serde::{Deserialize, Serialize};

/// Counts for each key. `hook` sees each command before it is applied.
pub struct Counts {
    number: u32,
    state: State,
    hook: Arc<dyn Fn(&Count) + Send + Sync>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct State {
    counts: BTreeMap<String, u64>,
    timer: Option<(SystemTime, String)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Count {
    Now(String),
    /// Counts the key after this time.
    Later(String, Duration),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Counted {
    pub count: u64,
    pub group: u32,
    pub random: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Get(pub String);

pub fn count(key: impl ToString) -> Count {
    Count::Now(key.to_string())
}

impl Keyed for Count {
    fn key(&self) -> &[u8] {
        let (Count::Now(key) | Count::Later(key, _)) = self;
        key.as_bytes()
    }
}

impl Keyed for Get {
    fn key(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl Counts {
    pub fn new(group: &Group) -> Self {
        Counts::hooked(group, Arc::new(|_| {}))
    }

    pub fn hooked(group: &Group, hook: Arc<dyn Fn(&Count) + Send + Sync>) -> Self {
        Counts { number: group.number, state: State::default(), hook }
    }

    fn add(&mut self, key: String) -> u64 {
        let count = self.state.counts.entry(key).or_default();
        *count += 1;
        *count
    }
}

impl StateMachine for Counts {
    type Command = Count;
    type Reply = Counted;
    type Query = Get;
    type Answer = u64;
    type Snapshot = State;

    fn apply(&mut self, context: &Context, command: Count) -> Counted {
        (self.hook)(&command);
        let count = match command {
            Count::Now(key) => self.add(key),
            Count::Later(key, delay) => {
                self.state.timer = Some((context.time() + delay, key));
                0
            }
        };
        Counted { count, group: self.number, random: context.random().next_u64() }
    }

    fn query(&self, _: &Context, Get(key): Get) -> u64 {
        self.state.counts.get(&key).copied().unwrap_or(0)
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.state.timer.as_ref().map(|(time, _)| *time)
    }

    fn wake(&mut self, _: &Context) {
        let (_, key) = self.state.timer.take().unwrap();
        self.add(key);
    }

    fn snapshot(&self, _: u32) -> State {
        self.state.clone()
    }

    fn restore(&mut self, _: u32, state: State) {
        self.state = state;
    }
}
