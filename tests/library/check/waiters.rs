//! A change without its event is found, and so is an event of another type.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::check::{Waiter, Workload};
use lovebird::{Context, Event, Events, StateMachine};
use lovebird_tests::services::scripted::{COUNTING, Rules, Scripted, State};
use serde::{Deserialize, Serialize};

use super::{fails, passes};

#[derive(Serialize, Deserialize)]
enum Change {
    Counted(u64),
}

impl Event for Change {
    fn keys(&self) -> Vec<String> {
        let Change::Counted(number) = self;
        vec![format!("number/{number}")]
    }
}

/// A scripted service whose events have keys.
struct Awaited(Scripted);

impl StateMachine for Awaited {
    const EVENTS: Events = Events::of::<Change>();

    type Command = u64;
    type Reply = u64;
    type Query = u64;
    type Answer = Vec<u64>;
    type Snapshot = State;

    fn apply(&mut self, context: &Context, number: u64) -> u64 {
        self.0.apply(context, number)
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.0.next_wake()
    }

    fn wake(&mut self, context: &Context) {
        self.0.wake(context);
    }

    fn query(&self, context: &Context, number: u64) -> Vec<u64> {
        self.0.query(context, number)
    }

    fn snapshot(&self, version: u32) -> State {
        self.0.snapshot(version)
    }

    fn restore(&mut self, version: u32, state: State) {
        self.0.restore(version, state);
    }
}

/// Counts each number, and emits that.
const EMITTING: Rules = Rules {
    apply: |state, context, number| {
        context.emit(&Change::Counted(number));
        (COUNTING.apply)(state, context, number)
    },
    query: |state, _, number| vec![state.map.get(&number).copied().unwrap_or(0)],
    ..COUNTING
};

fn waiter(number: u64) -> Waiter<Awaited> {
    Waiter::new(format!("number/{number}"), number)
}

fn workload(rules: Rules) -> Workload<Awaited> {
    Workload::of(move || Awaited(rules.service()))
        .commands(|rng| rng.below(5))
        .waiters(|rng| waiter(rng.below(5)))
}

#[test]
fn a_forgotten_event_is_reported_with_its_command_its_query_and_its_key() {
    passes(workload(EMITTING));
    let apply = |state: &mut State, context: &Context, number| match number {
        3 => (COUNTING.apply)(state, context, number),
        _ => (EMITTING.apply)(state, context, number),
    };
    let words = [r#"without an event of the key "number/3""#, "query: 3", "record 1: 3", "emits no event"];
    assert_eq!(fails(workload(Rules { apply, ..EMITTING }), &words).commands(), 1);
}

#[test]
fn an_event_with_the_wrong_key_is_reported_with_both_keys() {
    let apply = |state: &mut State, context: &Context, number| {
        context.emit(&Change::Counted(number % 4));
        (COUNTING.apply)(state, context, number)
    };
    fails(
        workload(Rules { apply, ..EMITTING }),
        &[r#"of the key "number/4""#, r#"have the keys ["number/0"]"#],
    );
}

#[test]
fn a_condition_needs_an_event_only_when_it_becomes_true() {
    let apply = |state: &mut State, context: &Context, number| {
        let count = (COUNTING.apply)(state, context, number);
        if count == 2 {
            context.emit(&Change::Counted(number));
        }
        count
    };
    let until = |count| {
        workload(Rules { apply, ..EMITTING })
            .waiters(move |rng| waiter(rng.below(5)).until(move |it| it[0] == count))
    };
    passes(until(2));
    assert_eq!(fails(until(3), &["without an event"]).commands(), 3);
    fails(workload(Rules { apply, ..EMITTING }), &["`Waiter::until`"]);
}

/// A lease of an hour, whose query reads the log time. Its timer fires a little later.
const LEASE: Rules = Rules {
    apply: |state, context, _| {
        state.timer = Some(context.time() + Duration::from_secs(3600));
        0
    },
    query: |state, context, _| vec![state.timer.is_some_and(|end| context.time() < end).into()],
    next_wake: |state| {
        state.timer.map(|end| end + Duration::from_millis(if state.list.is_empty() { 0 } else { 500 }))
    },
    // The first wake only puts the event off, so it is a record at which the answer has changed already.
    wake: |state, context| {
        if state.list.pop().is_none() {
            return state.list.push(0);
        }
        state.timer = None;
        context.emit(&Change::Counted(0));
    },
    ..COUNTING
};

#[test]
fn an_answer_that_changes_with_the_log_time_needs_a_timer() {
    let until_free = |rules| workload(rules).waiters(|_| waiter(0).until(|is_held| is_held[0] == 0));
    // A renewal between the two wakes would leave the change without its event.
    let apply = |state: &mut State, context: &Context, number| match state.timer {
        None => (LEASE.apply)(state, context, number),
        Some(_) => 0,
    };
    assert!(passes(until_free(Rules { apply, ..LEASE })).wakes > 0);
    fails(until_free(Rules { apply, next_wake: |_| None, ..LEASE }), &["emit it from a timer"]);
}

#[test]
fn an_answer_that_reads_the_clock_or_lists_a_hash_map_raises_no_alarm() {
    let clock = |_: &State, _: &Context, _| vec![UNIX_EPOCH.elapsed().unwrap().as_millis() as u64];
    let shuffled = |_: &State, _: &Context, _| Vec::from_iter(std::collections::HashSet::from([1, 2, 3, 4]));
    for query in [clock, shuffled] {
        passes(workload(Rules { query, ..EMITTING }));
    }
}

#[test]
fn an_event_of_another_type_is_found_even_if_bincode_can_read_it() {
    #[derive(Serialize)]
    enum Other {
        Dropped(u64),
    }
    let text = |_: &mut State, context: &Context, _| {
        context.emit(&"counted");
        0
    };
    let look_alike = |_: &mut State, context: &Context, _| {
        context.emit(&Other::Dropped(1));
        0
    };
    let without_waiters =
        |apply| Workload::of(move || Awaited(Rules { apply, ..COUNTING }.service())).commands(|_| 0);
    fails(without_waiters(text), &["does not fit the type in `EVENTS`", r#"event: "counted""#]);
    fails(without_waiters(look_alike), &["event: Dropped(1)", "read as Counted(1)"]);
}

#[test]
fn waiters_need_events_with_keys() {
    fails(COUNTING.workload().waiters(|_| Waiter::new("any", 0)), &["nobody can wait on", "Events::of"]);
}
