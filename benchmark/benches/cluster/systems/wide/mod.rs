//! The systems of the part `wide`. Each offers several kinds of work, and checks their results.

pub(crate) mod lockers;
pub(crate) mod logs;
pub(crate) mod sql;

use std::path::Path;

use lovebird_benchmark::Rng;

use crate::system::Outcome;

/// The number of keys in the state, for the small input.
pub(crate) const STATE: u64 = 1_000;

/// The number of items in a call, for the small input.
const ITEMS: u64 = 100;

/// A row of the table.
pub(crate) struct Work<T> {
    pub(crate) task: T,
    pub(crate) interface: &'static str,
    pub(crate) name: &'static str,
    /// The size of the small input.
    pub(crate) units: &'static str,
    /// Whether a store commits and syncs after the answer. That counts, too.
    pub(crate) writes_to_store: bool,
}

impl<T> Work<T> {
    const fn new(task: T, interface: &'static str, name: &'static str, units: &'static str) -> Work<T> {
        Work { task, interface, name, units, writes_to_store: false }
    }

    const fn writing_to_store(mut self) -> Work<T> {
        self.writes_to_store = true;
        self
    }
}

/// Three nodes with default settings.
pub(crate) trait WideSystem: Sized {
    type Task: Copy + 'static;

    const WORKS: &[Work<Self::Task>];

    async fn start(dir: &Path, shards: u32) -> Outcome<Self>;

    fn processes(&self) -> Vec<u32>;

    /// Lets the state grow to the first `keys` keys.
    async fn fill(&self, keys: u64) -> Outcome<()>;

    /// Does the work once, with `factor` times the small input. Returns the number of its units.
    async fn run(&self, task: Self::Task, factor: u64) -> Outcome<u64>;
}

/// The keys of consecutive numbers are in no order.
fn key(number: u64) -> String {
    format!("{:016x}", Rng::new(number).next_u64())
}

fn expect(what: &str, found: usize, expected: u64) -> Outcome<u64> {
    match found as u64 == expected {
        true => Ok(expected),
        false => Err(format!("there are {found} {what}, and not {expected}").into()),
    }
}
