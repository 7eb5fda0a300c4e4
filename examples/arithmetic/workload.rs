//! The plain check in both models. The invariant repeats each calculation with wider numbers.

use std::collections::BTreeMap;

use lovebird::Primary;
use lovebird::check::{Rng, Workload};

use crate::service::Operator::{Add, Divide, Multiply, Set, Subtract};
use crate::service::{Arithmetic, Command};

#[test]
fn each_result_is_exact_or_refused() {
    let mut values = BTreeMap::<String, i64>::new();
    Workload::of(Arithmetic::default)
        .commands(command)
        .queries(name)
        .invariant(move |step| {
            let command = step.command().expect("the service has no timers");
            let value = values.entry(command.name.clone()).or_default();
            let expected = exact((*value).into(), &command).and_then(|new| i64::try_from(new).ok());
            assert_eq!(step.reply().and_then(Result::ok), expected);
            *value = expected.unwrap_or(*value);
            assert_eq!(step.query(command.name), *value);
        })
        .check();
}

#[test]
fn the_primary_logs_only_results_and_refusals() {
    Workload::of(Primary::<Arithmetic>::default)
        .commands(command)
        .queries(name)
        .invariant(|step| {
            let (command, reply) = step.command().zip(step.reply()).expect("the service has no timers");
            assert_eq!(command.operator == Set, reply.is_ok());
        })
        .check();
}

fn name(rng: &mut Rng) -> String {
    rng.one_of(&["x", "y", "z"]).to_string()
}

fn command(rng: &mut Rng) -> Command {
    Command {
        name: name(rng),
        operator: *rng.one_of(&[Add, Subtract, Multiply, Divide, Set]),
        operand: *rng.one_of(&[i64::MIN, -7, -1, 0, 1, 2, 1_000_000, i64::MAX]),
    }
}

fn exact(old: i128, command: &Command) -> Option<i128> {
    let operand = i128::from(command.operand);
    match command.operator {
        Add => Some(old + operand),
        Subtract => Some(old - operand),
        Multiply => Some(old * operand),
        Divide => old.checked_div(operand),
        Set => Some(operand),
    }
}
