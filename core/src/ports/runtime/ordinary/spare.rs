//! Gives timers and tasks to callers that have no tokio runtime: a plain thread, or another executor.

use std::sync::OnceLock;

use tokio::runtime::{Builder, Handle};

/// Calls `start` within a runtime: the caller's own, or else the spare one.
#[inline]
pub fn within_a_runtime<T>(start: impl FnOnce() -> T) -> T {
    let _entered = Handle::try_current().is_err().then(|| spare().enter());
    start()
}

/// The spare runtime, on one thread. It starts with the first caller that has no runtime, and lasts as long as the process.
#[cold]
fn spare() -> &'static Handle {
    static SPARE: OnceLock<Handle> = OnceLock::new();
    SPARE.get_or_init(|| {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("the system cannot create a runtime");
        let handle = runtime.handle().clone();
        super::start_thread("lovebird-spare", move || runtime.block_on(std::future::pending()))
            .expect("the system cannot start a thread");
        handle
    })
}
