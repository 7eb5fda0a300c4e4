//! Tests the checker of histories in three ways: with examples from the literature, with the labelled histories of another checker
//! (porcupine), and with random histories for which both checkers must give the same result.
#![cfg(not(madsim))]

mod literature;
mod unknown;
mod random;
mod labelled;
mod size;

use std::fmt::Debug;

use lovebird_simulation::linearizable::{
    Contradiction, History, Model, Operation, STEPS_MAX, Verdict, check, replay,
};

/// An operation that returned.
fn completed<I, O>(client: u64, called: u64, returned: u64, input: I, output: O) -> Operation<I, O> {
    Operation { client, called, input, returned: Some((returned, output)) }
}

/// An operation whose outcome is unknown.
fn unknown<I, O>(client: u64, called: u64, input: I) -> Operation<I, O> {
    Operation { client, called, input, returned: None }
}

/// Expects that the history is linearizable. Checks the order that explains the history, and returns this order.
fn linearizable<M: Model>(model: &M, history: &History<M>) -> Vec<usize>
where
    M::State: Debug,
{
    match check(model, history, STEPS_MAX) {
        Verdict::Linearizable(order) => {
            replay(model, history, &order).unwrap();
            order
        }
        verdict => panic!("it is linearizable, and not {verdict:?}"),
    }
}

fn contradiction<M: Model>(model: &M, history: &History<M>) -> Contradiction<M::State>
where
    M::State: Debug,
{
    match check(model, history, STEPS_MAX) {
        Verdict::Not(contradiction) => contradiction,
        verdict => panic!("it is not linearizable, which is not {verdict:?}"),
    }
}
