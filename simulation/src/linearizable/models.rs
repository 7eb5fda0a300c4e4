//! Models of common objects.

use std::hash::Hash;
use std::marker::PhantomData;

use super::Model;

/// A register. It holds the value of the last write.
#[derive(Clone, Debug)]
pub struct Register<V> {
    /// The value before the first write.
    pub initial: V,
}

/// The operations of a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterInput<V> {
    /// Reads the value.
    Read,
    /// Sets the value.
    Write(V),
    /// Sets the value to `new`, if it is `expected`.
    CompareAndSet {
        /// The expected value.
        expected: V,
        /// The new value.
        new: V,
    },
}

/// The answers of a register. Each kind of operation has its own kind of answer. If an operation has an answer of another kind, the history
/// is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterOutput<V> {
    /// The value, for a read.
    Value(V),
    /// The write is done.
    Written,
    /// Whether a compare-and-set has set the value.
    Set(bool),
}

impl<V: Clone + Eq + Hash> Model for Register<V> {
    type State = V;
    type Input = RegisterInput<V>;
    type Output = RegisterOutput<V>;
    type Part = ();

    fn part(&self, _: &RegisterInput<V>) {}

    fn initial(&self, (): &()) -> V {
        self.initial.clone()
    }

    fn step(&self, state: &V, input: &RegisterInput<V>, output: Option<&RegisterOutput<V>>) -> Option<V> {
        let (fits, next) = match input {
            RegisterInput::Read => match output {
                None => (true, state),
                Some(RegisterOutput::Value(value)) => (value == state, state),
                Some(_) => (false, state),
            },
            RegisterInput::Write(value) => (matches!(output, None | Some(RegisterOutput::Written)), value),
            RegisterInput::CompareAndSet { expected, new } => {
                let sets = expected == state;
                let fits = match output {
                    None => true,
                    Some(RegisterOutput::Set(set)) => *set == sets,
                    Some(_) => false,
                };
                (fits, if sets { new } else { state })
            }
        };
        fits.then(|| next.clone())
    }

    fn is_read_only(&self, input: &RegisterInput<V>, output: Option<&RegisterOutput<V>>) -> bool {
        matches!((input, output), (RegisterInput::Read, _) | (_, Some(RegisterOutput::Set(false))))
    }
}

/// A counter. Each answer is the value after the operation. If an addition overflows, the value wraps around.
#[derive(Clone, Debug, Default)]
pub struct Counter {
    /// The value before the first addition.
    pub initial: i64,
}

/// The operations of a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterInput {
    /// Reads the value.
    Read,
    /// Adds a number.
    Add(i64),
}

impl Model for Counter {
    type State = i64;
    type Input = CounterInput;
    type Output = i64;
    type Part = ();

    fn part(&self, _: &CounterInput) {}

    fn initial(&self, (): &()) -> i64 {
        self.initial
    }

    fn step(&self, state: &i64, input: &CounterInput, output: Option<&i64>) -> Option<i64> {
        let after = match input {
            CounterInput::Read => *state,
            CounterInput::Add(amount) => state.wrapping_add(*amount),
        };
        output.is_none_or(|value| *value == after).then_some(after)
    }

    fn is_read_only(&self, input: &CounterInput, _: Option<&i64>) -> bool {
        *input == CounterInput::Read
    }
}

/// Many objects of the same model, such as the registers of a key-value store. Each object has its own key, and each operation names the
/// key of its object.
#[derive(Clone, Debug, Default)]
pub struct Keyed<K, M> {
    /// The model of each object.
    pub each: M,
    keys: PhantomData<K>,
}

impl<K, M> Keyed<K, M> {
    /// Creates a model with one object for each key.
    pub fn new(each: M) -> Self {
        Keyed { each, keys: PhantomData }
    }
}

impl<K: Clone + Ord, M: Model> Model for Keyed<K, M> {
    type State = M::State;
    type Input = (K, M::Input);
    type Output = M::Output;
    type Part = (K, M::Part);

    fn part(&self, (key, input): &(K, M::Input)) -> (K, M::Part) {
        (key.clone(), self.each.part(input))
    }

    fn initial(&self, (_, part): &(K, M::Part)) -> M::State {
        self.each.initial(part)
    }

    fn step(
        &self,
        state: &M::State,
        (_, input): &(K, M::Input),
        output: Option<&M::Output>,
    ) -> Option<M::State> {
        self.each.step(state, input, output)
    }

    fn is_read_only(&self, (_, input): &(K, M::Input), output: Option<&M::Output>) -> bool {
        self.each.is_read_only(input, output)
    }
}
