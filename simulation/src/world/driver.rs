//! Executes one run.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lovebird_core::planted::Bug;
use lovebird_core::ports::runtime::{Instant, Simulation};

/// Creates the main task of a run, on the run's own thread.
pub(crate) type Story = Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>;

/// Plays a story, with `bug` planted in the library. Returns the simulated time that has passed, or the message of
/// a panic. Each run gets a new thread, because madsim seeds the order of hash tables only once for each thread.
///
/// # Panics
/// If the system cannot start a thread.
pub(crate) fn drive(seed: u64, bug: Option<Bug>, story: Story) -> Result<Duration, String> {
    assert!(bug.is_none() || cfg!(feature = "planted"), "this build cannot plant bugs");
    let run = move || {
        #[cfg(feature = "planted")]
        let _planted = lovebird_core::planted::plant(bug);
        let simulation = Simulation::new(seed);
        simulation.block_on(async move {
            let start = Instant::now();
            story().await;
            start.until(Instant::now())
        })
    };
    let thread = std::thread::Builder::new().name(format!("seed {seed}")).spawn(run);
    let thread = thread.unwrap_or_else(|error| panic!("cannot start a thread for the run: {error}"));
    thread.join().map_err(|panic| crate::panic_text(&*panic))
}
