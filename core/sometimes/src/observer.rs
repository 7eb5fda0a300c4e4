//! Tells the simulator about each point at the moment when it is reached, so that it can inject a fault there.
//!
//! A simulated run has a thread of its own. So each thread has its own observer, and runs do not see each other.

use std::cell::Cell;

use crate::Point;

type Observer = Box<dyn Fn(&Point)>;

thread_local! {
    static OBSERVER: Cell<Option<Observer>> = const { Cell::new(None) };
}

/// Replaces the observer of this thread.
pub fn set_observer(observer: Option<Observer>) {
    OBSERVER.set(observer);
}

/// Calls `code`, and hides its points from the observer. They are still counted. A check that runs the service's
/// code within the task of a node needs this, because that code is no part of the node.
pub fn unobserved<T>(code: impl FnOnce() -> T) -> T {
    let _suspended = Suspended::new();
    code()
}

/// Calls the observer. It does not see the points that it reaches itself.
pub(crate) fn notify(point: &Point) {
    if let Some(observer) = &Suspended::new().0 {
        observer(point);
    }
}

/// Holds the thread's observer, and puts it back when it is dropped, also during a panic.
struct Suspended(Option<Observer>);

impl Suspended {
    fn new() -> Self {
        // A destructor may reach a point while its thread ends.
        Suspended(OBSERVER.try_with(Cell::take).ok().flatten())
    }
}

impl Drop for Suspended {
    fn drop(&mut self) {
        if self.0.is_some() {
            OBSERVER.set(self.0.take());
        }
    }
}
