//! A gate at which a test blocks the threads of a node.

use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use crate::in_memory::until;

/// Blocks all callers of [`Gate::pass`] while it is closed. A new gate is open. Clones share one gate.
#[derive(Clone, Default)]
pub struct Gate {
    state: Arc<Mutex<State>>,
    changed: Arc<Condvar>,
}

#[derive(Default)]
struct State {
    closed: bool,
    waiting: usize,
    arrivals: usize,
}

impl Gate {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn set_closed(&self, closed: bool) {
        self.state().closed = closed;
        self.changed.notify_all();
    }

    /// Closes the gate until the guard is dropped. So the blocked threads can end even if the test fails.
    #[must_use]
    pub fn close(&self) -> GateGuard {
        self.set_closed(true);
        GateGuard(self.clone())
    }

    /// Blocks while the gate is closed.
    pub fn pass(&self) {
        let mut state = self.state();
        state.arrivals += 1;
        state.waiting += 1;
        self.changed.wait_while(state, |state| state.closed).unwrap().waiting -= 1;
    }

    /// Number of calls of [`Gate::pass`] so far.
    pub fn arrivals(&self) -> usize {
        self.state().arrivals
    }

    /// Number of blocked threads.
    pub fn waiting(&self) -> usize {
        self.state().waiting
    }

    /// Waits until the gate blocks a thread.
    pub async fn until_blocking(&self) {
        until("a thread waits at the gate", || (self.waiting() > 0).then_some(())).await;
    }
}

/// Opens its gate when it is dropped.
pub struct GateGuard(Gate);

impl Drop for GateGuard {
    fn drop(&mut self) {
        self.0.set_closed(false);
    }
}
