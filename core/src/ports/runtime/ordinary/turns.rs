//! Lets the groups of a node share what costs a system call: a write to a socket, or the wake of a thread.
//!
//! Such a call waits until the runtime has given the other ready tasks their turn, and then serves them too. No timer is involved.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

/// Calls `then` when this thread's ready tasks have had their turn. Outside of a runtime's task, and in virtual time, calls it at once.
///
/// A task that blocks this thread delays the call. So the caller needs a second way to get its work done.
pub fn after_turn(then: impl Fn() + Send + Sync + 'static) {
    struct Then<F>(F);
    impl<F: Fn()> Wake for Then<F> {
        fn wake(self: Arc<Self>) {
            (self.0)();
        }
    }
    if super::virtual_time::wall_clock().is_some() {
        return then();
    }
    // The first poll hands the waker to the scheduler.
    let waker = Waker::from(Arc::new(Then(then)));
    let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker));
}
