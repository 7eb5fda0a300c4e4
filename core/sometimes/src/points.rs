//! List of all points in a simulated build.

use std::sync::atomic::{AtomicU64, Ordering};

use linkme::distributed_slice;

#[doc(hidden)]
pub use linkme;

/// All points of the program, in no particular order.
#[doc(hidden)]
#[distributed_slice]
pub static POINTS: [&'static Point];

/// A point that a simulation must reach now and then.
#[derive(Debug)]
pub struct Point {
    what: &'static str,
    file: &'static str,
    module: &'static str,
    reached: AtomicU64,
}

impl Point {
    /// Creates a point that has not been reached. `what` is a sentence without its full stop.
    #[doc(hidden)]
    pub const fn new(what: &'static str, file: &'static str, module: &'static str) -> Self {
        Point { what, file, module, reached: AtomicU64::new(0) }
    }

    /// Counts one visit, and tells the observer of this thread.
    #[doc(hidden)]
    pub fn reach(&self) {
        self.reached.fetch_add(1, Ordering::Relaxed);
        crate::observer::notify(self);
    }

    /// Sentence that describes the point.
    pub fn what(&self) -> &'static str {
        self.what
    }

    /// Source file of the point.
    pub fn file(&self) -> &'static str {
        self.file
    }

    /// Name of the crate that contains the point.
    #[doc(hidden)]
    pub fn crate_name(&self) -> &'static str {
        self.module.split_once("::").map_or(self.module, |(name, _)| name)
    }

    /// Number of times that this process has reached the point.
    pub fn reached(&self) -> u64 {
        self.reached.load(Ordering::Relaxed)
    }
}

/// All points, sorted by file and text.
pub fn points() -> Vec<&'static Point> {
    let mut points: Vec<&'static Point> = POINTS.iter().copied().collect();
    points.sort_by_key(|point| (point.file, point.what));
    points
}
