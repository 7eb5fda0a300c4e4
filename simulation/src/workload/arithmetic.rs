//! Variables that start at zero, with the operations `x+=5`, `x-=2`, `y*=2`, `y/=3`. In the state machine model, the log holds the
//! operations. In the primary-backup model, the log holds their results.

use std::collections::BTreeMap;

use lovebird_core::service::context::Context;
use lovebird_core::service::primary_backup::PrimaryBackup;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::plan::Rng;
use crate::workload::Workload;

/// Number of variables. There are only a few variables, so that clients often change the same variable.
const VARIABLES: u64 = 6;

/// Clients calculate with variables.
#[derive(Clone, Copy, Debug)]
pub struct Arithmetic;

/// An arithmetic operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operator {
    /// `x+=`
    Add,
    /// `x-=`
    Subtract,
    /// `x*=`
    Multiply,
    /// `x/=`
    Divide,
}

/// A client's request to change a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The variable.
    pub variable: u64,
    /// The operator.
    pub operator: Operator,
    /// The right operand.
    pub operand: i64,
}

/// A command in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// In the state machine model: the request itself.
    Change(Change),
    /// In the primary-backup model: the variable, and its new value or the reason for the refusal.
    Outcome(u64, Result<i64, Refusal>),
}

/// The reason why a variable does not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The operand is zero.
    DivisionByZero,
    /// The result is too large.
    Overflow,
}

/// The variables that are not zero.
#[derive(Clone, Debug, Default)]
pub struct Variables(BTreeMap<u64, i64>);

impl Variables {
    fn value(&self, variable: u64) -> i64 {
        self.0.get(&variable).copied().unwrap_or(0)
    }

    fn change(&self, change: Change) -> Result<i64, Refusal> {
        let (value, operand) = (self.value(change.variable), change.operand);
        let result = match change.operator {
            Operator::Add => value.checked_add(operand),
            Operator::Subtract => value.checked_sub(operand),
            Operator::Multiply => value.checked_mul(operand),
            Operator::Divide if operand == 0 => return Err(Refusal::DivisionByZero),
            Operator::Divide => value.checked_div(operand),
        };
        result.ok_or(Refusal::Overflow)
    }
}

impl StateMachine for Variables {
    type Command = Command;
    type Reply = Result<i64, Refusal>;
    type Query = u64;
    type Answer = i64;
    type Snapshot = BTreeMap<u64, i64>;

    fn apply(&mut self, _context: &Context, command: Command) -> Result<i64, Refusal> {
        let (variable, result) = match command {
            Command::Change(change) => (change.variable, self.change(change)),
            Command::Outcome(variable, result) => (variable, result),
        };
        let value = result?;
        self.0.insert(variable, value);
        Ok(value)
    }

    fn query(&self, _: &Context, variable: u64) -> i64 {
        self.value(variable)
    }

    fn snapshot(&self, _version: u32) -> BTreeMap<u64, i64> {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: BTreeMap<u64, i64>) {
        self.0 = snapshot;
    }
}

impl PrimaryBackup for Variables {
    type Request = Command;

    fn execute(&self, _context: &Context, request: Command) -> Command {
        match request {
            Command::Change(change) => Command::Outcome(change.variable, self.change(change)),
            outcome => outcome,
        }
    }
}

impl Workload for Arithmetic {
    type Machine = Variables;
    type Proposal = Command;
    type Notes = ();

    fn machine() -> Variables {
        Variables::default()
    }

    fn next(_client: u64, rng: &mut Rng) -> Command {
        let operator = *rng.one_of(&[
            Operator::Add,
            Operator::Add,
            Operator::Subtract,
            Operator::Multiply,
            Operator::Divide,
        ]);
        Command::Change(Change {
            variable: rng.below(VARIABLES),
            operator,
            operand: rng.between(0, 200) as i64 - 20,
        })
    }

    fn query(_client: u64, rng: &mut Rng) -> u64 {
        rng.below(VARIABLES)
    }
}
