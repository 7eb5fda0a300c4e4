//! Records the answers that clients got, and checks whether they are consistent.

use porcupine_rs::{CheckResult, Model, Operation};
use std::time::Duration;

/// Time limit for the linearizability search.
const SEARCH: Duration = Duration::from_secs(120);

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpKind {
    /// Adds 1.
    Add,
    /// Reads the value. The answer must be at least as recent as every command and every read that was answered before this read began.
    Linearizable,
    /// Reads the value at this log index or at a later index.
    AtLeast(u64),
}

/// A request and its answer.
#[derive(Clone, Debug)]
pub struct Op {
    pub client: u32,
    pub kind: OpKind,
    pub variable: usize,
    /// Log index and value in the answer.
    pub index: u64,
    pub value: i64,
    /// The highest log index in any reply before this request began.
    pub acknowledged_index: u64,
    /// Times of the first attempt and of the answer, in nanoseconds.
    pub call_ns: i64,
    pub return_ns: i64,
}

/// Each variable's value at each log index.
pub struct History(Vec<Vec<i64>>);

impl History {
    /// Executes the commands of the log, such as `x+=1` and `x=6`.
    pub fn replay(texts: &[String], variables: &[&str]) -> History {
        let mut values = vec![0; variables.len()];
        let mut history = vec![values.clone()];
        for text in texts {
            let (name, operand) = text.split_once('=').unwrap();
            let adds = name.strip_suffix('+');
            let variable = variables.iter().position(|name_of| *name_of == adds.unwrap_or(name)).unwrap();
            let operand: i64 = operand.parse().unwrap();
            values[variable] = if adds.is_some() { values[variable] + operand } else { operand };
            history.push(values.clone());
        }
        History(history)
    }

    /// Compares an answer with the log. The log must have the same value at the answer's log index. This index must also be recent enough
    /// for the request.
    pub fn assert_matches(&self, op: &Op) {
        let value = self.0[op.index as usize][op.variable];
        assert_eq!(op.value, value, "wrong value at log index {}: {op:?}", op.index);
        match op.kind {
            OpKind::Add => {
                let before = self.0[op.index as usize - 1][op.variable];
                assert_eq!(before + 1, value, "a different command is at log index {}: {op:?}", op.index);
                assert!(
                    op.index > op.acknowledged_index,
                    "the command got an index from before it was sent: {op:?}"
                );
            }
            OpKind::Linearizable => {
                assert!(
                    op.index >= op.acknowledged_index,
                    "the read misses commands that were answered before: {op:?}"
                )
            }
            OpKind::AtLeast(index) => {
                assert!(op.index >= index, "the answer is older than the requested index: {op:?}")
            }
        }
    }
}

/// A counter as its users see it, without a log or indexes.
#[derive(Clone)]
struct Counter;

impl Model for Counter {
    type State = i64;
    /// A request and its answer. The first field says whether the request adds 1. The second field is the value in the answer.
    type Op = (bool, i64);
    type Metadata = ();

    fn init() -> i64 {
        0
    }

    fn step(state: &i64, (adds, value): &(bool, i64)) -> (bool, i64) {
        let after = state + i64::from(*adds);
        (after == *value, after)
    }
}

fn operations(ops: &[Op], variable: usize) -> Vec<Operation<Counter>> {
    let strong = |op: &&Op| op.variable == variable && !matches!(op.kind, OpKind::AtLeast(_));
    ops.iter()
        .filter(strong)
        .map(|op| Operation {
            client_id: Some(op.client),
            call_time: op.call_ns,
            return_time: op.return_ns,
            op: (op.kind == OpKind::Add, op.value),
            metadata: None,
        })
        .collect()
}

/// Checks the commands and linearizable reads of each variable separately. A history is linearizable if the history of each object is
/// linearizable (Herlihy and Wing 1990, section 3.2).
pub fn assert_linearizable(ops: &[Op]) {
    let variables = ops.iter().map(|op| op.variable).max().map_or(0, |last| last + 1);
    for variable in 0..variables {
        let mut history = operations(ops, variable);
        let result = porcupine_rs::check_operations_timeout::<Counter>(&history, SEARCH);
        assert_eq!(result, CheckResult::Ok, "the history of variable {variable} is not linearizable");
        // Tests the checker itself: gives one read an older value. The checker must reject this history.
        let answered = |read: &Operation<Counter>| {
            history.iter().any(|before| before.op.1 >= read.op.1 && before.return_time < read.call_time)
        };
        let lags = history.iter().rposition(|operation| !operation.op.0 && answered(operation));
        let lags = lags.expect("expected at least one read that began after its value was known");
        history[lags].op.1 -= 1;
        let result = porcupine_rs::check_operations_timeout::<Counter>(&history, SEARCH);
        assert_eq!(result, CheckResult::Illegal, "the checker accepts a stale read");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(client: u32, kind: OpKind, value: i64, call_ns: i64, return_ns: i64) -> Op {
        Op { client, kind, variable: 0, index: 0, value, acknowledged_index: 0, call_ns, return_ns }
    }

    /// Both reads return the new value while the command is still in flight. After the first read, the second read must not return the old
    /// value. An earlier version of `assert_linearizable` wrongly allowed this.
    #[test]
    fn a_read_that_lags_behind_another_read_is_found() {
        assert_linearizable(&[
            op(1, OpKind::Add, 1, 0, 90),
            op(2, OpKind::Linearizable, 1, 10, 20),
            op(3, OpKind::Linearizable, 1, 30, 40),
        ]);
    }

    #[test]
    #[should_panic(expected = "is not linearizable")]
    fn a_history_that_goes_back_is_found() {
        assert_linearizable(&[
            op(1, OpKind::Add, 1, 0, 5),
            op(2, OpKind::Linearizable, 1, 10, 20),
            op(3, OpKind::Linearizable, 0, 30, 40),
        ]);
    }
}
