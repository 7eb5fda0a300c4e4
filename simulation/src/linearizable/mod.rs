//! Checks whether a history of operations is linearizable. The check does not know the order of the operations, because it gets no log
//! indexes and no terms. It knows only the client, input, output, call time and return time of each operation.
//!
//! A history is *linearizable* (Herlihy and Wing, *Linearizability: a correctness condition for concurrent objects*, 1990) if all its
//! operations can be put into one order with two properties:
//!
//! - In this order, each operation gives the same answer as in the history.
//! - If operation A returned before operation B was called, A comes before B.
//!
//! [`check`] searches for such an order. It returns the order, or the point where no operation fits. [`replay`] checks whether a given
//! order explains a history.
//!
//! # The search
//!
//! Wing and Gong (*Testing and verifying concurrent objects*, 1993) build the order from its beginning. Not every remaining operation can
//! come next. If operation A returned before operation B was called, B cannot come before A. If no operation fits, the search goes back and
//! tries another order. Lowe (*Testing for linearizability*, 2017) makes this search faster. His search remembers each set of placed
//! operations, together with the state after them. If it reaches the same set and state again, it does not continue from there.
//!
//! Before the search, the history is split into independent objects, and each object is searched separately. The whole history is
//! linearizable if the history of each object is linearizable (Herlihy and Wing, section 3.2). Horn and Kroening (*Faster linearizability
//! checking via P-compositionality*, 2015) call this rule *P-compositionality*.
//!
//! A read with an answer is placed as soon as its answer matches the state. The read does not change the state, so all other operations can
//! still follow.
//!
//! A run with faults has many operations without an answer. Such an operation may take effect at any time after its call, or never. So each
//! such operation can double the search time. This module adds three rules for operations without an answer:
//!
//! - Such an operation is placed only where it changes the state. At any other point, it cannot affect any answer.
//! - If two such operations have the same input, they also have the same effect. So the search tries only one order of the two: the
//!   operation that was called first is placed first.
//! - The search may find two incomplete orders, A and B, that explain the same answers and lead to the same state. Both contain operations
//!   without an answer. If every such operation in A is also in B, the search drops B. Everything that can follow B can also follow A.
//!
//! The search always continues with the incomplete order that explains the most answers. If several orders explain the same number of
//! answers, the search takes the order with the fewest operations without an answer.
//!
//! The search is iterative. The search gives up after a fixed number of steps, not after a fixed time. So the result does not depend on the
//! speed of the machine.

mod search;
mod timeline;
mod bit_set;
pub mod models;

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::hash::Hash;

/// A good value for the parameter `steps_max` of [`check`]. Normal histories of thousands of operations need less than one percent of this
/// limit. A search that reaches the limit uses some hundreds of megabytes.
pub const STEPS_MAX: u64 = 5_000_000;

/// Maximum number of steps for each part in the first round. Each later round searches only the parts without a verdict, and allows ten
/// times as many steps. So the search finds an obvious violation in one part before it spends much time on difficult parts.
const STEPS_FIRST: u64 = 10_000;

/// The sequential specification of an object: the effect and the answer of each operation.
///
/// The checker calls the functions of a model many times for the same operation, in any order. So these functions must be pure. In each
/// state, an operation must have exactly one effect. If an operation has several possible effects, use the set of all possible states as
/// the state of the model.
pub trait Model {
    /// The state of an object. Equal states must give the same results for all later operations.
    type State: Clone + Eq + Hash;
    /// The input of an operation. Equal inputs must have the same effect.
    type Input: Eq;
    /// The answer to an operation.
    type Output;
    /// Identifies one of several independent objects. Each operation uses exactly one object. `()` if there is only one object.
    type Part: Ord;

    /// The object that an operation uses.
    fn part(&self, input: &Self::Input) -> Self::Part;

    /// The state of an object before its first operation.
    fn initial(&self, part: &Self::Part) -> Self::State;

    /// Returns the state after the operation. Returns `None` if the operation cannot give this output in this state. If `output` is `None`,
    /// the output is unknown, and any output is possible.
    fn step(
        &self,
        state: &Self::State,
        input: &Self::Input,
        output: Option<&Self::Output>,
    ) -> Option<Self::State>;

    /// Returns `true` if an operation with this output never changes the state, like a read or a failed comparison. The result `true` makes
    /// the search much faster. But if the result is `true` for an operation that changes the state, the verdict may be wrong.
    fn is_read_only(&self, _input: &Self::Input, _output: Option<&Self::Output>) -> bool {
        false
    }
}

/// An operation as its client saw it. If an operation certainly had no effect, leave it out of the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<I, O> {
    /// The client. The check ignores this field, because a client may have several operations in flight.
    pub client: u64,
    /// Time of the call. All operations of the history must use the same clock.
    pub called: u64,
    /// The input.
    pub input: I,
    /// Time of the return, with the output. `None` if the client never got a result. If operation A returns and operation B is called at
    /// the same time, the two operations overlap.
    pub returned: Option<(u64, O)>,
}

/// A history of a model's operations, in any order.
pub type History<M> = [Operation<<M as Model>::Input, <M as Model>::Output>];

/// The result of a check. Operations are identified by their positions in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict<S> {
    /// This order explains the history. Only operations without an answer may be missing from this order. These operations had no visible
    /// effect.
    Linearizable(Vec<usize>),
    /// No order explains the history.
    Not(Contradiction<S>),
    /// The search has reached its maximum number of steps. It has not tried all orders, so the history may still be linearizable. This
    /// result is common if a history has a violation and also many different operations without an answer.
    GaveUp(Contradiction<S>),
}

/// The order that explains the most answers, and the operations that do not fit after this order. All these operations belong to the same
/// object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contradiction<S> {
    /// The order that explains the most answers. It also respects the call times and return times of its operations.
    pub prefix: Vec<usize>,
    /// The state after `prefix`.
    pub state: S,
    /// One of these operations must come next, but none of them fits. They are sorted by their return times.
    pub stuck: Vec<usize>,
    /// The operations in `stuck` that did not fit at any point of the search. Often this list contains only the operation with the wrong
    /// answer. If each operation in `stuck` fits into some order, but no order contains all of them, this list is empty.
    pub misfits: Vec<usize>,
}

impl<S> Contradiction<S> {
    /// Returns the operation that you should look at first.
    pub fn culprit(&self) -> Option<usize> {
        self.misfits.first().or(self.stuck.first()).copied()
    }

    /// Describes the contradiction.
    pub fn message<I: Debug, O: Debug>(&self, history: &[Operation<I, O>]) -> String
    where
        S: Debug,
    {
        let (placed, state) = (self.prefix.len(), &self.state);
        let list = |operations: &[usize]| {
            let texts: Vec<String> = operations.iter().map(|&at| history[at].to_string()).collect();
            texts.join("; ")
        };
        let last =
            self.prefix.last().map_or(String::new(), |&at| format!(", the last of them {}", history[at]));
        match self.misfits.len() {
            0 => format!(
                "No order explains all of these: {}. The longest order before them has {placed} operations{last}, and \
                 leaves the state {state:?}.",
                list(&self.stuck)
            ),
            _ => format!(
                "No order explains this: {}. The longest order before it has {placed} operations{last}, and \
                 leaves the state {state:?}.",
                list(&self.misfits)
            ),
        }
    }
}

/// Formats an operation like `client 3: Read -> 5 [10, 20]`, with the times of call and return.
impl<I: Debug, O: Debug> fmt::Display for Operation<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation { client, called, input, returned } = self;
        match returned {
            Some((at, output)) => write!(f, "client {client}: {input:?} -> {output:?} [{called}, {at}]"),
            None => write!(f, "client {client}: {input:?} -> unknown [{called}, …]"),
        }
    }
}

/// Checks whether a history is linearizable. Takes at most `steps_max` steps of the model for each object; [`STEPS_MAX`] is a good limit.
/// If one object is not linearizable, the whole history is not linearizable. This also holds if the search gave up on other objects.
///
/// # Panics
///
/// If an operation returned before it was called.
pub fn check<M: Model>(model: &M, history: &History<M>, steps_max: u64) -> Verdict<M::State> {
    for operation in history {
        if let Some((at, _)) = operation.returned {
            let called = operation.called;
            assert!(
                called <= at,
                "an operation cannot have returned at {at}, before it was called at {called}"
            );
        }
    }
    let mut parts: BTreeMap<M::Part, Vec<usize>> = BTreeMap::new();
    for (at, operation) in history.iter().enumerate() {
        parts.entry(model.part(&operation.input)).or_default().push(at);
    }
    let mut open: Vec<(&M::Part, &Vec<usize>)> = parts.iter().collect();
    let (mut orders, mut steps) = (Vec::new(), steps_max.min(STEPS_FIRST));
    loop {
        let mut given_up = Vec::new();
        let mut suspicion = None;
        for (part, operations) in open {
            match search::search(model, model.initial(part), history, operations, steps) {
                Verdict::Linearizable(order) => orders.push(order),
                Verdict::GaveUp(at) => {
                    suspicion.get_or_insert(at);
                    given_up.push((part, operations));
                }
                not @ Verdict::Not(_) => return not,
            }
        }
        match suspicion {
            None => return Verdict::Linearizable(merge(history, &orders)),
            Some(suspicion) if steps >= steps_max => return Verdict::GaveUp(suspicion),
            Some(_) => steps = steps.saturating_mul(10).min(steps_max),
        }
        open = given_up;
    }
}

/// Merges the orders of all parts into one order. Gives each operation a time, and sorts all operations by this time. The time is the
/// operation's call time, but never earlier than the time of the previous operation in the same part. So the time is always between the
/// operation's call and return.
fn merge<I, O>(history: &[Operation<I, O>], orders: &[Vec<usize>]) -> Vec<usize> {
    let mut points = Vec::new();
    for order in orders {
        let mut point = 0;
        for &at in order {
            point = history[at].called.max(point);
            points.push((point, at));
        }
    }
    // The sort is stable, so operations with the same time keep the order of their part.
    points.sort_by_key(|(point, _)| *point);
    points.into_iter().map(|(_, at)| at).collect()
}

/// Checks whether an order explains a history, by executing the operations in this order. This function follows the definition of
/// linearizability, and shares no code with the search.
///
/// # Errors
///
/// A sentence that says why the order does not explain the history.
pub fn replay<M: Model>(model: &M, history: &History<M>, order: &[usize]) -> Result<(), String> {
    let mut placed = vec![false; history.len()];
    let mut states: BTreeMap<M::Part, M::State> = BTreeMap::new();
    let mut latest_call = 0;
    for &at in order {
        let operation = history.get(at).ok_or_else(|| format!("operation {at} does not exist"))?;
        if std::mem::replace(&mut placed[at], true) {
            return Err(format!("operation {at} is in the order twice"));
        }
        let output = match &operation.returned {
            Some((returned, _)) if *returned < latest_call => {
                return Err(format!("operation {at} comes after one that was called after its return"));
            }
            Some((_, output)) => Some(output),
            None => None,
        };
        latest_call = latest_call.max(operation.called);
        let part = model.part(&operation.input);
        let state = states.remove(&part).unwrap_or_else(|| model.initial(&part));
        let Some(next) = model.step(&state, &operation.input, output) else {
            return Err(format!("operation {at} cannot give its answer at this point of the order"));
        };
        states.insert(part, next);
    }
    match history.iter().zip(&placed).position(|(operation, placed)| operation.returned.is_some() && !placed)
    {
        Some(missing) => Err(format!("operation {missing} has an answer, but is not in the order")),
        None => Ok(()),
    }
}
