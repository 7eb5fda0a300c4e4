//! A service whose methods a test replaces one by one.

use std::cell::Cell;
use std::collections::HashMap;
use std::time::SystemTime;

use lovebird::check::Workload;
use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct State {
    pub map: HashMap<u64, u64>,
    pub list: Vec<u64>,
    pub timer: Option<SystemTime>,
    #[serde(skip)]
    pub unsaved: Cell<u64>,
}

#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub apply: fn(&mut State, &Context, u64) -> u64,
    pub wake: fn(&mut State, &Context),
    pub query: fn(&State) -> Vec<u64>,
    pub snapshot: fn(&State) -> State,
    pub restore: fn(&mut State, State),
}

/// Counts how often each number has come.
pub const COUNTING: Rules = Rules {
    apply: |state, _, number| *state.map.entry(number).and_modify(|count| *count += 1).or_insert(1),
    wake: |state, _| state.timer = None,
    query: |state| vec![state.map.len() as u64],
    snapshot: State::clone,
    restore: |state, snapshot| *state = snapshot,
};

#[derive(Debug)]
pub struct Rig<const VERSION: u32 = 1> {
    pub state: State,
    rules: Rules,
}

impl Rules {
    pub fn rig<const VERSION: u32>(self) -> Rig<VERSION> {
        Rig { state: State::default(), rules: self }
    }

    pub fn workload(self) -> Workload<Rig> {
        self.release()
    }

    pub fn release<const VERSION: u32>(self) -> Workload<Rig<VERSION>> {
        Workload::of(move || self.rig()).commands(|rng| rng.below(10)).queries(|_| ())
    }
}

impl<const VERSION: u32> StateMachine for Rig<VERSION> {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = Vec<u64>;
    type Snapshot = State;

    const VERSION: u32 = VERSION;

    fn apply(&mut self, context: &Context, number: u64) -> u64 {
        (self.rules.apply)(&mut self.state, context, number)
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.state.timer
    }

    fn wake(&mut self, context: &Context) {
        (self.rules.wake)(&mut self.state, context);
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u64> {
        (self.rules.query)(&self.state)
    }

    fn snapshot(&self, _: u32) -> State {
        (self.rules.snapshot)(&self.state)
    }

    fn restore(&mut self, _: u32, snapshot: State) {
        (self.rules.restore)(&mut self.state, snapshot);
    }
}
