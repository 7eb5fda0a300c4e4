//! A gate at which a test blocks the threads of a node.

use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use lovebird_core::ports::runtime;
use tokio::sync::Notify;

use crate::in_memory::until;

/// Blocks all callers of [`Gate::pass`] while it is closed. A new gate is open. Clones share one gate.
#[derive(Clone, Default)]
pub struct Gate {
    state: Arc<Mutex<State>>,
    changed: Arc<Condvar>,
    /// Does the same as `changed`, in virtual time.
    opened: Arc<Notify>,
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
        self.opened.notify_waiters();
    }

    /// Closes the gate until the guard is dropped. So the blocked threads can end even if the test fails.
    #[must_use]
    pub fn close(&self) -> GateGuard {
        self.set_closed(true);
        GateGuard(self.clone())
    }

    /// Blocks while the gate is closed. In virtual time, only a service may wait here: a blocked disk would stop the clock.
    pub fn pass(&self) {
        let mut state = self.state();
        state.arrivals += 1;
        state.waiting += 1;
        if state.closed {
            drop(state);
            runtime::wait_in_job(self.clone().until_open());
            state = self.state();
        }
        self.changed.wait_while(state, |state| state.closed).unwrap().waiting -= 1;
    }

    async fn until_open(self) {
        loop {
            let opened = self.opened.notified();
            if !self.state().closed {
                return;
            }
            opened.await;
        }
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
