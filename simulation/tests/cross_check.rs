//! Checks the results that clients got in complete runs, with two checkers. The simulator's checker knows the order of the commands in the
//! log. The search for a linearizable order does not know this order, but must give the same verdict.
#![cfg(madsim)]

use std::collections::BTreeMap;

use lovebird_simulation::check::Retention;
use lovebird_simulation::linearizable::{Model, Operation, STEPS_MAX, Verdict, check};
use lovebird_simulation::plan::Plan;
use lovebird_simulation::run::Scenario;
use lovebird_simulation::trace::{Event, EventKind, Stage};
use lovebird_simulation::workload::Register;

/// One of the registers of the workload.
struct Registers;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Input {
    Write(u64, u64),
    CompareAndSet(u64, u64, u64),
    Read(u64),
}

impl Input {
    /// Parses the detail of an event: a command, or the number of the register that a query reads.
    fn parse(text: &str) -> Input {
        let numbers: Vec<u64> =
            text.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect();
        match (text.split('(').next().unwrap(), numbers[..].as_ref()) {
            ("Write", [register, value]) => Input::Write(*register, *value),
            ("CompareAndSet", [register, expected, value]) => {
                Input::CompareAndSet(*register, *expected, *value)
            }
            (_, [register]) => Input::Read(*register),
            other => panic!("{other:?} is no operation on a register"),
        }
    }
}

impl Model for Registers {
    type State = u64;
    type Input = Input;
    /// The register's value before the operation.
    type Output = u64;
    type Part = u64;

    fn part(&self, input: &Input) -> u64 {
        let (Input::Write(register, _) | Input::CompareAndSet(register, ..) | Input::Read(register)) = input;
        *register
    }

    fn initial(&self, _register: &u64) -> u64 {
        0
    }

    fn step(&self, held: &u64, input: &Input, output: Option<&u64>) -> Option<u64> {
        if output.is_some_and(|output| output != held) {
            return None;
        }
        Some(match input {
            Input::Write(_, value) => *value,
            Input::CompareAndSet(_, expected, value) if held == expected => *value,
            Input::CompareAndSet(..) | Input::Read(_) => *held,
        })
    }

    fn is_read_only(&self, input: &Input, _output: Option<&u64>) -> bool {
        matches!(input, Input::Read(_))
    }
}

/// The operations of all clients. Leaves out reads that may return an old state, and operations that certainly failed.
fn history(events: &[Event]) -> Vec<Operation<Input, u64>> {
    let mut operations = BTreeMap::new();
    let mut failed = BTreeMap::new();
    for Event { at_nanos, kind, detail } in events {
        let EventKind::Operation { client, number, kind, stage } = kind else { continue };
        match stage {
            Stage::Start if kind.starts_with("propose") || kind.ends_with("linearizable") => {
                let input = Input::parse(detail);
                let operation = Operation { client: *client, called: *at_nanos, input, returned: None };
                operations.insert(*number, operation);
            }
            Stage::Succeeded(_) => {
                if let Some(operation) = operations.get_mut(number) {
                    operation.returned.get_or_insert((*at_nanos, detail.parse().unwrap()));
                }
            }
            // This attempt failed, but a retry of the same operation may still get another result.
            Stage::Failed => drop(failed.entry(*number).or_insert(true)),
            Stage::Unknown => drop(failed.insert(*number, false)),
            Stage::Start => {}
        }
    }
    let is_gone = |number: &u64| failed.get(number).copied().unwrap_or(false);
    operations
        .into_iter()
        .filter(|(number, operation)| operation.returned.is_some() || !is_gone(number))
        .map(|(_, operation)| operation)
        .collect()
}

fn events(seed: u64) -> Vec<Event> {
    let scenario = Scenario::replicated::<Register>("register");
    let outcome = scenario.plan(Plan::of(seed, scenario.name())).keep(Retention::Events).run();
    assert!(outcome.broken().is_none(), "{outcome}");
    outcome.events
}

#[test]
fn search_accepts_the_history_of_a_run() {
    let mut all = 0;
    for seed in 1..=8 {
        let history = history(&events(seed));
        let answered = history.iter().filter(|operation| operation.returned.is_some()).count();
        all += answered;
        match check(&Registers, &history, STEPS_MAX) {
            Verdict::Linearizable(_) => {}
            Verdict::Not(why) => panic!("seed {seed}: {}", why.message(&history)),
            Verdict::GaveUp(why) => panic!("seed {seed} is too hard: {}", why.message(&history)),
        }
    }
    assert!(all > 1600, "only {all} operations were answered");
}

#[test]
fn search_rejects_a_changed_answer() {
    let mut history = history(&events(1));
    let reads = history.iter().filter(|operation| matches!(operation.input, Input::Read(_))).count();
    let mut middle = history
        .iter_mut()
        .filter(|operation| matches!(operation.input, Input::Read(_)) && operation.returned.is_some());
    // No register ever holds this value.
    middle.nth(reads / 2).unwrap().returned.as_mut().unwrap().1 = 77;
    assert!(matches!(check(&Registers, &history, STEPS_MAX), Verdict::Not(_)));
}
