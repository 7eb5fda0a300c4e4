//! A service whose methods a test replaces one by one.

use std::cell::Cell;
use std::collections::HashMap;
use std::time::SystemTime;

use lovebird::check::Workload;
use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct State {
    /// The order of this map differs between replicas. So a test that compares their snapshots leaves it empty.
    pub map: HashMap<u64, u64>,
    pub list: Vec<u64>,
    pub timer: Option<SystemTime>,
    #[serde(skip)]
    pub unsaved: Cell<u64>,
}

/// The methods of a [`Scripted`] service. A test takes those that it does not replace from [`COUNTING`].
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub apply: fn(&mut State, &Context, u64) -> u64,
    pub next_wake: fn(&State) -> Option<SystemTime>,
    pub wake: fn(&mut State, &Context),
    pub query: fn(&State, &Context, u64) -> Vec<u64>,
    pub snapshot: fn(&State) -> State,
    pub restore: fn(&mut State, State),
}

/// Counts how often each number has come.
pub const COUNTING: Rules = Rules {
    apply: |state, _, number| *state.map.entry(number).and_modify(|count| *count += 1).or_insert(1),
    next_wake: |state| state.timer,
    wake: |state, _| state.timer = None,
    query: |state, _, _| vec![state.map.len() as u64],
    snapshot: State::clone,
    restore: |state, snapshot| *state = snapshot,
};

/// The leader refuses this command, because it needs version 3.
pub const TOO_NEW: u64 = u64::MAX;

#[derive(Debug)]
pub struct Scripted<const VERSION: u32 = 1> {
    pub state: State,
    rules: Rules,
}

impl Rules {
    pub fn service<const VERSION: u32>(self) -> Scripted<VERSION> {
        Scripted { state: State::default(), rules: self }
    }

    /// A factory for `Cluster`.
    pub fn factory(self) -> impl Fn(u64) -> Scripted {
        move |_| self.service()
    }

    pub fn workload(self) -> Workload<Scripted> {
        self.release()
    }

    pub fn release<const VERSION: u32>(self) -> Workload<Scripted<VERSION>> {
        Workload::of(move || self.service()).commands(|rng| rng.below(10)).queries(|_| 0)
    }
}

impl<const VERSION: u32> StateMachine for Scripted<VERSION> {
    type Command = u64;
    type Reply = u64;
    type Query = u64;
    type Answer = Vec<u64>;
    type Snapshot = State;

    const VERSION: u32 = VERSION;

    fn version_needed(number: &u64) -> u32 {
        if *number == TOO_NEW { 3 } else { 1 }
    }

    fn apply(&mut self, context: &Context, number: u64) -> u64 {
        (self.rules.apply)(&mut self.state, context, number)
    }

    fn next_wake(&self) -> Option<SystemTime> {
        (self.rules.next_wake)(&self.state)
    }

    fn wake(&mut self, context: &Context) {
        (self.rules.wake)(&mut self.state, context);
    }

    fn query(&self, context: &Context, number: u64) -> Vec<u64> {
        (self.rules.query)(&self.state, context, number)
    }

    fn snapshot(&self, _: u32) -> State {
        (self.rules.snapshot)(&self.state)
    }

    fn restore(&mut self, _: u32, snapshot: State) {
        (self.rules.restore)(&mut self.state, snapshot);
    }
}
