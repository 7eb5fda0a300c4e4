//! Invariants meet the replicas that have restored a snapshot. In these tests, `unsaved` stands for an index that no
//! reply shows.

use std::cell::Cell;
use std::sync::{Arc, Mutex};

use lovebird::Context;
use lovebird::check::Step;
use lovebird_tests::services::scripted::{COUNTING, Rules, Scripted, State};

use super::{fails, passes};

/// Each command builds the index anew. So it is missing only between a restore and the next record.
const INDEXING: Rules = Rules {
    apply: |state, context, number| {
        let count = (COUNTING.apply)(state, context, number);
        state.unsaved.set(total(state));
        count
    },
    ..COUNTING
};

const REBUILDING: Rules = Rules {
    restore: |state, snapshot| *state = State { unsaved: Cell::new(total(&snapshot)), ..snapshot },
    ..INDEXING
};

fn total(state: &State) -> u64 {
    state.map.values().sum()
}

fn assert_index(service: &Scripted) {
    assert_eq!(service.state.unsaved.get(), total(&service.state), "the index is wrong");
}

fn has_index(step: &Step<'_, Scripted>) {
    assert_index(step.state());
}

#[test]
fn an_index_that_restore_does_not_rebuild_is_found_before_a_command_mends_it() {
    let words = ["The snapshot forgets something", "only on the restored replica", "the index is wrong"];
    assert_eq!(fails(INDEXING.workload().invariant(has_index), &words).commands(), 1);
    passes(REBUILDING.workload().invariant(has_index));
}

#[test]
fn an_index_that_restore_does_not_clear_is_found() {
    let restore = |state: &mut State, snapshot: State| {
        *state.unsaved.get_mut() += total(&snapshot);
        state.map = snapshot.map;
    };
    let workload = Rules { restore, ..INDEXING }.workload().invariant(has_index);
    fails(workload, &["`restore` keeps a part of the old state", "the index is wrong"]);
}

#[test]
fn a_restored_replica_meets_the_invariants_after_later_records() {
    // The flaw shows only after the third command that follows a restore.
    let rules = Rules {
        restore: |state, _| state.unsaved.set(1),
        apply: |state, _, _| {
            state.unsaved.update(|number| number * 2 % 16);
            0
        },
        ..COUNTING
    };
    let workload = rules.workload().invariant(|step| assert_ne!(step.state().state.unsaved.get(), 8));
    assert_eq!(fails(workload, &["only on the restored replica"]).commands(), 3);
}

#[test]
fn an_invariant_over_all_groups_meets_restored_replicas() {
    let workload = |rules: Rules| {
        rules.workload().when_idle(|groups| groups.iter().for_each(|group| assert_index(group.state())))
    };
    fails(workload(INDEXING), &["only on restored replicas", "the index is wrong"]);
    passes(workload(REBUILDING));
}

#[test]
fn each_clone_of_an_invariant_sees_each_record_once_and_under_its_own_version() {
    let rules = Rules { query: |_, context, _| vec![context.version().into()], ..COUNTING };
    let mut seen = 0;
    passes(rules.release::<2>().previous(rules.workload()).invariant(move |step| {
        seen += 1;
        assert_eq!(total(&step.state().state), seen);
        assert_eq!(step.query(0), [u64::from(step.version())]);
    }));
}

#[test]
fn an_invariant_is_not_blamed_for_a_change_between_two_records() {
    let rules = Rules {
        query: |state, _, _| vec![state.unsaved.replace(1)],
        apply: |state, _, _| state.unsaved.take().min(state.map.insert(0, 1).unwrap_or(0)),
        ..COUNTING
    };
    let workload = rules.workload().invariant(|step| assert_eq!(step.state().state.unsaved.get(), 0));
    fails(workload, &["A query changes the state"]);
}

#[test]
fn an_invariant_may_share_its_model_and_count_its_calls() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shared = seen.clone();
    let summary = passes(COUNTING.workload().invariant(move |step| {
        let mut seen = shared.lock().unwrap();
        assert!(step.index() == 1 || seen.last() == Some(&(step.index() - 1)));
        seen.push(step.index());
    }));
    assert_eq!(seen.lock().unwrap().len() as u64, summary.commands);
}

#[test]
fn a_flaw_that_each_restore_mends_is_still_found() {
    let apply = |state: &mut State, _: &Context, _| {
        state.unsaved.update(|age| age + 1);
        0
    };
    let workload = Rules { apply, ..COUNTING }
        .workload()
        .invariant(|step| assert!(step.state().state.unsaved.get() < 60));
    fails(workload, &["An invariant fails after record 60"]);
}
