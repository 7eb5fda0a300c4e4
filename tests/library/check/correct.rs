//! Services that look suspicious, but are correct.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use lovebird::check::Workload;
use lovebird::{Context, Snapshot, StateMachine};
use lovebird_tests::services::scripted::{COUNTING, Rules, State};

use super::passes;

#[test]
fn a_snapshot_may_collect_a_hash_map_into_a_list() {
    let rules = Rules {
        snapshot: |state| State { list: state.map.keys().copied().collect(), ..state.clone() },
        ..COUNTING
    };
    passes(rules.workload());
}

/// Writes a `HashMap` in its own format, with a checksum that depends on the order.
#[derive(Clone, Default)]
struct Bytewise(HashMap<u8, u8>);

impl Snapshot for Bytewise {
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        let bytes: Vec<u8> = self.0.iter().flat_map(|(key, value)| [*key, *value]).collect();
        out.write_all(&bytes)?;
        out.write_all(&[bytes.iter().fold(0_u8, |sum, byte| sum.wrapping_mul(31) ^ byte)])
    }

    fn read(_: u32, input: &mut dyn io::Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        Ok(Bytewise(bytes.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])).collect()))
    }
}

impl StateMachine for Bytewise {
    type Command = (u8, u8);
    type Reply = HashMap<u8, u8>;
    type Query = ();
    type Answer = ();
    type Snapshot = Self;

    fn apply(&mut self, context: &Context, (key, value): (u8, u8)) -> HashMap<u8, u8> {
        self.0.insert(key, value);
        context.emit(&self.0);
        self.0.clone()
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _: u32) -> Self {
        self.clone()
    }

    fn restore(&mut self, _: u32, snapshot: Self) {
        *self = snapshot;
    }
}

#[test]
fn replies_events_and_snapshots_may_have_the_order_of_a_hash_map() {
    passes(Workload::of(Bytewise::default).commands(|rng| (rng.below(6) as u8, rng.any() as u8)));
}

#[test]
fn an_answer_need_not_be_deterministic() {
    passes(Rules { query: |state, _, _| state.map.keys().copied().take(1).collect(), ..COUNTING }.workload());
    passes(
        Rules { query: |_, _, _| vec![UNIX_EPOCH.elapsed().unwrap().as_micros() as u64 / 50], ..COUNTING }
            .workload(),
    );
}

#[test]
fn a_field_outside_the_snapshot_may_differ_if_nothing_depends_on_it() {
    let apply = |state: &mut State, context: &Context, number| {
        state.unsaved.update(|calls| calls + 1);
        (COUNTING.apply)(state, context, number)
    };
    passes(Rules { apply, ..COUNTING }.workload().debug_states());
}

#[test]
fn a_timer_may_repeat_each_millisecond_and_catch_up_one_wake_at_a_time() {
    const PERIOD: Duration = Duration::from_millis(1);
    let apply = |state: &mut State, context: &Context, _| {
        state.timer.get_or_insert(context.time() + PERIOD);
        0
    };
    let rules =
        Rules { apply, wake: |state, _| state.timer = state.timer.map(|due| due + PERIOD), ..COUNTING };
    assert!(passes(rules.workload()).wakes > 1_000);
}

#[test]
fn a_wake_may_handle_one_of_many_timers_or_wait_for_the_next_instant() {
    let apply = |state: &mut State, context: &Context, number| {
        state.timer.get_or_insert(context.time() + Duration::from_millis(50));
        state.list.push(number);
        0
    };
    let wake = |state: &mut State, context: &Context| {
        if state.timer < Some(context.time()) && state.list.pop().is_none() {
            state.timer = None;
        }
    };
    assert!(passes(Rules { apply, wake, ..COUNTING }.workload()).wakes > 1_000);
}

#[test]
fn a_rule_may_change_with_its_version() {
    let apply = |state: &mut State, context: &Context, number: u64| {
        (COUNTING.apply)(state, context, if context.version() >= 2 { number.min(8) } else { number })
    };
    passes(Rules { apply, ..COUNTING }.release::<2>().previous(COUNTING.workload()));
}

#[test]
fn an_invariant_begins_each_run_with_its_own_model() {
    let mut model = HashMap::new();
    passes(COUNTING.workload().invariant(move |step| {
        let count = model.entry(step.command().unwrap()).or_insert(0);
        *count += 1;
        assert_eq!(step.reply(), Some(*count));
        assert_eq!(step.state().state.map, model);
    }));
}
