//! One simulated run.

use std::fmt;
use std::future::Future;

use madsim::runtime::{Handle, Runtime};

use super::node::{self, Nodes};

/// One run. Its seed decides everything that happens.
///
/// [`Simulation::handle`] creates nodes (`create_node`), kills them and restarts them. Tasks belong to the node that spawned them. The
/// future given to [`Simulation::block_on`] runs on a node of its own, which is never killed.
///
/// In a fresh process, the same seed gives the same run. Within one process, give each run a fresh thread: madsim seeds the order of hash
/// tables once for each thread.
pub struct Simulation {
    runtime: Runtime,
}

impl Simulation {
    /// Creates a run with `seed`.
    pub fn new(seed: u64) -> Self {
        let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.add_simulator::<Nodes>();
        Simulation { runtime }
    }

    /// The handle that creates, kills and restarts nodes.
    pub fn handle(&self) -> &Handle {
        self.runtime.handle()
    }

    /// Runs until `future` is ready.
    ///
    /// # Panics
    /// Panics if a task panics, or if all tasks wait and no timer can wake any of them.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        node::clear_cache();
        self.runtime.block_on(future)
    }
}

impl fmt::Debug for Simulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").field("seed", &self.handle().seed()).finish_non_exhaustive()
    }
}
